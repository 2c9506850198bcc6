package broker

import (
	"errors"
	"fmt"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// recordCheck checks every record of an operation once, on arrival. Invalid records never
// reach the log. The state machine checks the rest.
type recordCheck struct {
	messages int // so far
	bytes    int // headers and bodies of those messages
}

// all checks the records for one queue. If one is invalid, it returns the refusal of the
// operation.
func (k *recordCheck) all(o *Options, records []byte, count uint32) error {
	switch {
	case count == 0:
		return refuse(api.CodeInvalid, "no message")
	case int(count) > o.MessagesMax-k.messages:
		return refuse(api.CodeTooLarge, "%d messages, at most %d", k.messages+int(count), o.MessagesMax)
	}
	err := transport.EachRecord(records, count, func(r []byte) error { return k.one(o, r) })
	if err == nil {
		return nil
	}
	code := api.CodeInvalid
	if errors.Is(err, record.ErrTooLarge) {
		code = api.CodeTooLarge
	}
	return refuse(code, "message %d: %v", k.messages, err)
}

func (k *recordCheck) one(o *Options, r []byte) error {
	v, err := record.Parse(r)
	if err != nil {
		return err
	}
	n := v.LogicalSize()
	if n > o.MessageMax {
		return fmt.Errorf("%w: %d bytes, at most %d", record.ErrTooLarge, n, o.MessageMax)
	}
	if k.bytes += n; k.bytes > api.MaxMessageBytes {
		return fmt.Errorf("%w: the messages of an operation have more than %d bytes", record.ErrTooLarge, api.MaxMessageBytes)
	}
	k.messages++
	return nil
}
