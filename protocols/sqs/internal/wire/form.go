package wire

import (
	"net/http"
	"uuid"
)

// TargetHeader names the action of a request in the JSON form.
const TargetHeader = "X-Amz-Target"

// form is one of the two encodings.
type form interface {
	contentType() string
	action(h http.Header, body []byte) (string, error)
	decode(body []byte, into any) error
	answer(o *output, action, requestID string, result any)
	refuse(o *output, requestID string, e *Error)
}

// Form is the encoding of a request and of its answer.
type Form struct{ form form }

// FormOf returns the form of a request. Content-Type does not decide it, because a signature need not
// cover that header.
func FormOf(h http.Header) Form {
	if len(h[TargetHeader]) > 0 {
		return Form{jsonForm{}}
	}
	return Form{queryForm{}}
}

// Of returns the form of a request with this body. SNS has only the Query form, and is known by its Version.
func (f Form) Of(body []byte) Form {
	if f.form == (queryForm{}) && namesSNS(body) {
		return Form{queryForm{sns: true}}
	}
	return f
}

// IsSNS reports whether the request is one of SNS.
func (f Form) IsSNS() bool { return f.form == queryForm{sns: true} }

// Action returns the name of the action that a request asks for.
func (f Form) Action(h http.Header, body []byte) (string, error) { return f.form.action(h, body) }

// Decode stores the parameters of a request in the empty struct that into points to. The error is an *Error.
func (f Form) Decode(body []byte, into any) error {
	if err := f.form.decode(body, into); err != nil {
		return err
	}
	v, s := shapeOf(into)
	return s.check(v)
}

// Answer writes the result of an action: a pointer to a struct, or nil if the action has none. It returns
// an error if the answer could not be written.
func (f Form) Answer(w http.ResponseWriter, action string, result any) error {
	o, id := f.begin(w, http.StatusOK)
	f.form.answer(o, action, id, result)
	return o.close()
}

// Refuse writes an error.
func (f Form) Refuse(w http.ResponseWriter, e *Error) {
	o, id := f.begin(w, e.Code.Status)
	f.form.refuse(o, id, e)
	_ = o.close() // the caller has left
}

func (f Form) begin(w http.ResponseWriter, status int) (o *output, requestID string) {
	requestID = uuid.New().String()
	w.Header().Set("Content-Type", f.form.contentType())
	w.Header().Set("X-Amzn-Requestid", requestID)
	return newOutput(w, status), requestID
}

// fault returns the word for the side that has caused an error.
func fault(c Code) string {
	if c.Status < http.StatusInternalServerError {
		return "Sender"
	}
	return "Receiver"
}
