package console

import (
	"bytes"
	"cmp"
	"errors"
	"html/template"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/errtext"
	"github.com/ferrymq/ferrymq/transport/access"
)

// view is a page before it is written.
type view struct {
	Page     string // name of its template
	Title    string
	Live     bool // the browser reads it again every few seconds
	Data     any
	Nav      string
	Node     string
	Leader   string
	Sharded  bool
	User     string // "" if the console has no login
	Person   string // who acts as User, after single sign-on
	Login    bool   // the user can log in
	Logout   bool
	Offers   []offer // the buttons beside the title
	ReadOnly bool    // the console changes nothing, for any user
	Done     report  // of the last action
	Status   int     // 0: OK
	Failure  string
	Old      string // why the values are old
	LeftOut  uint64 // queues for which the node has no memory

	functions template.FuncMap // of its user
}

var errNoPage = errors.New("there is no such page")

// show writes a page, or an error in place of its content.
func (c *caller) show(w http.ResponseWriter, r *http.Request, v view, err error) {
	status := cmp.Or(v.Status, http.StatusOK)
	if err != nil {
		status, v = statusOf(err), failureView(r, err)
	}
	o := &c.console.o
	v.ReadOnly, v.Old, v.functions = !o.Write, c.sampler.old(), c.nameFunctions()
	if s := c.sampler.last(); s != nil {
		v.LeftOut = s.counts.leftOut
	}
	v.Done = c.console.reports.get(c.principal.User, r.URL.Query().Get(reportParameter))
	v.Node, v.Leader, v.Sharded = c.sampler.nodes()
	if c.principal.User == access.AnonymousUser {
		v.Login = o.Users.Rules().HasUsers()
	} else {
		v.User, v.Logout = c.principal.User, !loginOf(r).IsZero()
		v.Person = cmp.Or(c.principal.Identity.Name, c.principal.Identity.Subject)
	}
	c.console.write(w, r, status, v)
}

func failureView(r *http.Request, err error) view {
	// A refused page is not read again, because each refusal goes into the audit log.
	live := r.Method == http.MethodGet && statusOf(err) != http.StatusForbidden
	return view{Page: "failure", Title: "This page cannot be shown", Failure: withoutQuotes(err), Live: live}
}

// withMistake returns the page with the error at its search form, if the user can repair it there.
func (v view) withMistake(at *string, err error) (view, error) {
	if v.Status = statusOf(err); v.Status != http.StatusBadRequest && v.Status != http.StatusNotFound {
		return view{}, err
	}
	*at = withoutQuotes(err)
	return v, nil
}

var quoted = regexp.MustCompile(`"(\\.|[^"\\])*"`)

// withoutQuotes returns the text of an error about an address. Anyone can write a link, so of all that
// the error quotes, only single characters and short names stay.
func withoutQuotes(err error) string {
	const longestName = 64
	return reason(quoted.ReplaceAllStringFunc(err.Error(), func(q string) string {
		if text := q[1 : len(q)-1]; utf8.RuneCountInString(text) <= 1 || (len(text) <= longestName && client.CheckName(text) == nil) {
			return q
		}
		return `"…"`
	}))
}

// reason returns the text of an error as a page shows it.
func reason(text string) string { return shown(errtext.Plain(text)) }

func (c *Console) write(w http.ResponseWriter, r *http.Request, status int, v view) {
	if v.Nav = nav(r.URL.Path); v.Nav == "messages" || v.Nav == "histories" {
		v.Nav = "queues"
	}
	var b bytes.Buffer
	if err := parsePage(v.Page).Funcs(v.functions).ExecuteTemplate(&b, "layout.html", v); err != nil {
		c.o.Logger.Error("console", "page", r.URL.Path, "err", err)
		http.Error(w, "The page could not be written. The log of the node says why.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = b.WriteTo(w) // the browser may be gone
}

func nav(path string) string {
	first, _, _ := strings.Cut(strings.TrimPrefix(path, Path), "/")
	return first
}

func queuePath(queue string) string { return Path + "queues/" + words.Path(queue) }
func messagePath(queue, id string) string {
	return Path + "messages/" + id + "?queue=" + url.QueryEscape(queue)
}
