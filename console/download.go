package console

import (
	"context"
	"fmt"
	"net/http"

	"github.com/ferrymq/ferrymq/client"
)

var errHiddenBodies = &Refusal{Status: http.StatusForbidden, Reason: "This console does not show the bodies of messages."}

// download sends the exact body of a message as a file. Whatever its content type is, a browser must
// never show it as a page, where its scripts would have the user's rights.
func download(c *caller, w http.ResponseWriter, r *http.Request) {
	m, err := downloaded(c, r)
	if err != nil {
		c.show(w, r, view{}, err)
		return
	}
	h := w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", fmt.Sprintf(`attachment; filename="message-%v.bin"`, m.ID))
	h.Set("Content-Security-Policy", "default-src 'none'; sandbox")
	_, _ = w.Write(m.Message.Body) // the browser may be gone
}

func downloaded(c *caller, r *http.Request) (*client.BrowsedMessage, error) {
	if c.console.o.HideBodies {
		return nil, errHiddenBodies
	}
	id, err := client.ParseMessageID(r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	conn, err := c.connected(r.Context())
	if err != nil {
		return nil, err
	}
	return findContent(r.Context(), conn, r.URL.Query().Get("queue"), id)
}

// findContent returns a message with its headers and body, or an error.
func findContent(ctx context.Context, conn *client.Conn, queue string, id client.MessageID) (*client.BrowsedMessage, error) {
	m, err := find1(ctx, conn, queue, id, true)
	switch {
	case err != nil:
		return nil, err
	case m == nil:
		return nil, &Refusal{Status: http.StatusNotFound, Reason: "the message is no longer in " + shown(queue)}
	}
	return m, m.Err
}
