package restore

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// versionEnvelopes is the first machine version that stores envelopes.
const versionEnvelopes = 3

// envelopes fits the messages of AMQP publishers to the cluster. The zero value keeps them as they are.
type envelopes struct {
	refused bool // by the cluster
	noted   bool
}

// ask finds out whether the cluster takes envelopes, if the backup can have any.
func (e *envelopes) ask(ctx context.Context, conn *client.Conn, backupVersion int) error {
	if backupVersion < versionEnvelopes {
		return nil
	}
	err := conn.RequireMachineVersion(ctx, versionEnvelopes)
	if e.refused = errors.Is(err, client.ErrUnsupported); e.refused {
		return nil
	}
	return err
}

// fit returns a record that the cluster can store.
func (e *envelopes) fit(b []byte, note func(format string, args ...any)) []byte {
	if !e.refused || !record.HasEnvelope(b) {
		return b
	}
	if !e.noted {
		e.noted = true
		note("Left out: the envelopes of messages from AMQP, which need machine version %d. Body, content type and correlation ID stay, and headers become text.", versionEnvelopes)
	}
	return record.Plain(b, api.MaxMessageBytes)
}
