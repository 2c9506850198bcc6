package httpapi

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/escape"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// partBytes is how much of a longer body is encoded at a time. Base64 needs a multiple of three.
const partBytes = 48 << 10

func isLarge(m *client.Message) bool { return m != nil && len(m.Body) > api.MaxMessageBytes }

func hasParts(m *client.Message) bool { return m != nil && len(m.Body) > partBytes }

// takenJSON returns the JSON of a message. It removes a body with several parts from both, and returns it.
func takenJSON(t *client.Taken) (v view.Taken, large []byte) {
	if !hasParts(&t.Message) {
		return view.TakenOf(t), nil
	}
	large, t.Body = t.Body, nil
	v = view.TakenOf(t)
	v.Body = nil
	return v, large
}

// browsedJSON is like takenJSON.
func browsedJSON(m *client.BrowsedMessage) (v view.Browsed, large []byte) {
	if !hasParts(m.Message) {
		return view.BrowsedOf(m), nil
	}
	large, m.Message.Body = m.Message.Body, nil
	v = view.BrowsedOf(m)
	v.Body = nil
	return v, large
}

// writeMessages sends {"messages":[…]} with rest before the last brace. It encodes one message at a
// time, because JSON can be six times as large as a body.
func writeMessages[M, V any](w http.ResponseWriter, all []M, convert func(*M) (v V, large []byte), rest string) error {
	enc := begin(w, http.StatusOK)
	_, err := io.WriteString(w, `{"messages":[`)
	for i := 0; i < len(all) && err == nil; i++ {
		if i > 0 {
			_, err = io.WriteString(w, ",")
		}
		if v, large := convert(&all[i]); large != nil {
			err = errors.Join(err, writeLarge(w, v, large))
		} else {
			err = errors.Join(err, enc.Encode(v))
		}
	}
	if err == nil {
		_, err = io.WriteString(w, "]"+rest+"}\n")
	}
	return err
}

// writeLarge writes an object with a body as its last member, which it encodes in parts.
func writeLarge(w io.Writer, object any, body []byte) error {
	out, err := json.Marshal(object)
	if err != nil {
		return err
	}
	name, encode := base64Body.name, base64.StdEncoding.AppendEncode
	isText := utf8.Valid(body)
	if isText {
		name, encode = textBody.name, escape.JSON.Append
	}
	buffer := transport.FrameBuffer(2 * partBytes) // enough for base64, and for most texts
	defer transport.FreeFrameBuffer(buffer)
	out = append(append(buffer, out[:len(out)-1]...), `,"`+name+`":"`...)
	for ; len(body) > 0 && err == nil; out = out[:0] {
		n := min(len(body), partBytes)
		if out, body = encode(out, body[:n]), body[n:]; len(body) == 0 {
			out = append(out, "\"}\n"...)
		}
		_, err = w.Write(out)
	}
	return err
}
