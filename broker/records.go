package broker

import (
	"errors"
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// recordCheck checks every record of an operation once, on arrival. Invalid records never
// reach the log. The state machine checks the rest.
type recordCheck struct {
	in       *intake // has the handle of the operation
	routed   bool    // the records are behind addresses
	messages int     // so far
	bytes    int     // headers and bodies of those messages
}

// all checks the records for one queue. If one is invalid, it returns the refusal of the
// operation.
func (k *recordCheck) all(records []byte, count uint32) error {
	o := k.in.o
	switch {
	case count == 0:
		return refuse(api.CodeInvalid, "no message")
	case int(count) > o.MessagesMax-k.messages:
		return refuse(api.CodeTooLarge, "%d messages, at most %d", k.messages+int(count), o.MessagesMax)
	}
	err := transport.EachRecord(records, count, k.one)
	if err == nil {
		return nil
	}
	return refuse(recordCode(err), "message %d: %v", k.messages, err)
}

// recordCode returns the code for an error of package record.
func recordCode(err error) api.Code {
	if errors.Is(err, record.ErrTooLarge) {
		return api.CodeTooLarge
	}
	return api.CodeInvalid
}

func (k *recordCheck) one(r []byte) (err error) {
	if k.routed {
		if _, r, err = routed.Split(r); err != nil {
			return err
		}
	}
	if record.HasEnvelope(r) && k.in.require(command.VersionDoors, "an envelope") != nil {
		return record.RefuseEnvelope(r) // like a node of an older release
	}
	v, err := record.Parse(r)
	if err != nil {
		return err
	}
	n := v.LogicalSize()
	if n > k.in.o.MessageMax {
		return fmt.Errorf("%w: %d bytes, at most %d", record.ErrTooLarge, n, k.in.o.MessageMax)
	}
	if k.bytes += n; k.bytes > api.MaxMessageBytes {
		return fmt.Errorf("%w: the messages of an operation have more than %d bytes", record.ErrTooLarge, api.MaxMessageBytes)
	}
	k.messages++
	return nil
}
