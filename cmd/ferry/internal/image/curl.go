package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

// This file has the part of curl that health checks use. See programs.go.

// curlCall is a command line of curl.
type curlCall struct {
	url, method, user, output, writeOut string
	headers, data                       []string
	fail, head, include, follow         bool
	seconds                             float64
}

const curlStatus = "%{http_code}" // the only variable of --write-out

func parseCurl(args []string) (c curlCall, _ error) {
	f := programFlags("silent", "verbose")
	f.BoolP("show-error", "S", false, "")
	f.Float64("connect-timeout", 0, "") // the limit of the whole call covers it
	f.Float64VarP(&c.seconds, "max-time", "m", 0, "")
	f.BoolVarP(&c.fail, "fail", "f", false, "")
	f.BoolVarP(&c.head, "head", "I", false, "")
	f.BoolVarP(&c.include, "include", "i", false, "")
	f.BoolVarP(&c.follow, "location", "L", false, "")
	f.StringVarP(&c.method, "request", "X", "", "")
	f.StringVarP(&c.user, "user", "u", "", "")
	f.StringVarP(&c.output, "output", "o", "-", "")
	f.StringVarP(&c.writeOut, "write-out", "w", "", "")
	f.StringArrayVarP(&c.headers, "header", "H", nil, "")
	f.StringArrayVarP(&c.data, "data", "d", nil, "")
	switch err := f.Parse(args); {
	case err != nil:
		return c, err
	case f.NArg() != 1:
		return c, errors.New("want one URL (&& and | need CMD-SHELL)")
	case c.output != "-" && c.output != os.DevNull:
		return c, errors.New("--output takes only - and " + os.DevNull)
	case strings.Contains(strings.ReplaceAll(c.writeOut, curlStatus, ""), "%"):
		return c, errors.New("--write-out knows only " + curlStatus)
	case strings.Contains("&"+strings.Join(c.data, "&"), "&@"):
		return c, errors.New("--data reads no file")
	}
	if c.url = f.Arg(0); !strings.Contains(c.url, "://") {
		c.url = "http://" + c.url
	}
	return c, nil
}

func (c curlCall) send(ctx context.Context) (*http.Response, error) {
	method, header := http.MethodGet, http.Header{}
	if c.head {
		method = http.MethodHead
	} else if len(c.data) > 0 {
		method = http.MethodPost
		header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	for _, line := range c.headers {
		name, value, _ := strings.Cut(line, ":")
		header.Set(name, strings.TrimSpace(value))
	}
	r, err := http.NewRequestWithContext(ctx, cmp.Or(c.method, method), c.url, strings.NewReader(strings.Join(c.data, "&")))
	if err != nil {
		return nil, err
	}
	r.Header, r.Host = header, header.Get("Host")
	if name, password, _ := strings.Cut(c.user, ":"); c.user != "" {
		r.SetBasicAuth(name, password)
	}
	var web http.Client
	if !c.follow {
		web.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	}
	return web.Do(r)
}

func (c curlCall) print(out io.Writer, r *http.Response) error {
	var head strings.Builder
	if c.head || c.include {
		fmt.Fprintf(&head, "%s %s\r\n", r.Proto, r.Status)
		_ = r.Header.Write(&head) // to memory
		head.WriteString("\r\n")
	}
	if c.output == "-" {
		if _, err := io.Copy(out, io.MultiReader(strings.NewReader(head.String()), r.Body)); err != nil {
			return err
		}
	}
	_, err := strings.NewReplacer(curlStatus, strconv.Itoa(r.StatusCode), `\n`, "\n").WriteString(out, c.writeOut)
	return err
}

// curl differs from the real one without --fail: an error page still fails if the container's node is not ready.
// ElasticMQ answers / with 400, so its health checks often accept any answer.
func (p Process) curl(ctx context.Context, args []string) error {
	c, err := parseCurl(args)
	if err != nil {
		return usagef("curl: %v: this image has only the part of curl that health checks use; try wget", err)
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(time.Duration(c.seconds*float64(time.Second)), checkLimit))
	defer cancel()
	r, err := c.send(ctx)
	if err != nil {
		return errors.New(err.Error()) // for the exit code 1
	}
	defer func() { _ = r.Body.Close() }() // it is only read
	if u := r.Request.URL; r.StatusCode >= http.StatusBadRequest {
		if err := p.checkPort(ctx, u.Hostname(), cmp.Or(u.Port(), u.Scheme)); err != nil {
			return err
		} else if c.fail {
			return fmt.Errorf("curl: the server answered with status %d", r.StatusCode)
		}
	}
	return c.print(p.Out, r)
}
