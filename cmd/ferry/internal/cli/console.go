package cli

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// Limits of the HTTP server of `ferry console`.
const (
	consoleHeaderTimeout = 5 * time.Second
	consoleIdleTimeout   = 2 * time.Minute
	consoleStopTimeout   = time.Second
)

func (a *app) console() *cobra.Command {
	c := &cobra.Command{
		Use:   "console",
		Short: "Open the web console of a cluster elsewhere",
		Long: "Serve the web console of a cluster on this machine until it is interrupted, and print its\n" +
			"address. Only programs of this machine reach it, and only with the key in the address.\n" +
			"With credentials, the console has the rights of their user, and the address works only once.",
		Example: "  ferry console --url ferry://a.example:7700\n  ferry console --write",
	}
	port := c.Flags().Int("port", 0, "port on 127.0.0.1; 0: a free one")
	write := c.Flags().Bool("write", false, "allow changes")
	bodies := c.Flags().Bool("bodies", true, "show headers and bodies of messages")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := within("port", *port, 0, 65535); err != nil {
			return err
		}
		conn, err := a.connect(cmd.Context())
		if err != nil {
			return err
		}
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", *port))
		if err != nil {
			return errors.Join(fmt.Errorf("console: %w", err), conn.Close())
		}
		defer conn.Close()
		key := rand.Text()
		w := console.New(console.Options{
			Conn:  conn,
			Write: *write, HideBodies: !*bodies, Key: key,
			Logger: slog.New(slog.NewTextHandler(a.Err, nil)),
		})
		defer w.Close()
		var handler http.Handler = w
		if a.flags.credentials != "" {
			key, handler = singleUseKey(key, w)
		}
		address := fmt.Sprintf("http://%s%s?key=%s", l.Addr(), console.Path, key)
		if a.json() {
			err = printJSON(a.Out, view.Console{Address: address})
		} else {
			_, err = fmt.Fprintln(a.Out, address)
		}
		if err != nil {
			return errors.Join(err, l.Close())
		}
		return serveConsole(cmd.Context(), l, handler)
	}
	return a.remote(c)
}

// singleUseKey returns a key that the handler accepts once in place of the console's key. An address
// stays in logs, process lists and the browser's history, where it must not give a user's rights.
func singleUseKey(key string, next http.Handler) (string, http.Handler) {
	single := rand.Text()
	var used atomic.Bool
	return single, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.URL.Query().Get("key")), []byte(single)) == 1 {
			if used.Swap(true) {
				http.Error(w, "This address was used already. Start `ferry console` again for a new one.", http.StatusForbidden)
				return
			}
			r = r.Clone(r.Context())
			r.URL.RawQuery = "key=" + key
		}
		next.ServeHTTP(w, r)
	})
}

// serveConsole serves until ctx ends.
func serveConsole(ctx context.Context, l net.Listener, handler http.Handler) error {
	s := &http.Server{Handler: handler, ReadHeaderTimeout: consoleHeaderTimeout, IdleTimeout: consoleIdleTimeout}
	end := context.AfterFunc(ctx, func() {
		stop, cancel := context.WithTimeout(context.Background(), consoleStopTimeout)
		defer cancel()
		if s.Shutdown(stop) != nil {
			_ = s.Close() // a browser that reads slowly
		}
	})
	defer end()
	if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("console: %w", err)
	}
	return nil
}
