package basic

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

// sentFrames notes what a publisher sends.
type sentFrames struct{ list []string }

func (s *sentFrames) link() *channel.Link {
	return &channel.Link{Connection: &channel.Connection{Vhost: vhost.Default, Inflow: channel.NewInflow(channel.Accounts{Small: budget.Unlimited()}, nil)}, Sender: s, Closer: s}
}

func (s *sentFrames) Send(methods ...frame.Method) {
	for _, m := range methods {
		s.list = append(s.list, fmt.Sprint(m.ID(), " ", m))
	}
}

func (s *sentFrames) SendContent(m frame.Method, _, _ []byte, _ *client.MessageID, _ func()) bool {
	s.list = append(s.list, m.ID().String())
	return true
}

func (s *sentFrames) TimeOut(string, string, time.Duration) {}

func (s *sentFrames) Fail(err error, _ frame.ID) { s.list = append(s.list, err.Error()) }

// answerBackwards gives a publisher the outcomes of its publishes, the last one first, as several shards
// may. It returns the publisher's frames, and how many publishes it reports as done.
func answerBackwards(t *testing.T, outcomes ...error) (frames []string, stored uint64) {
	synctest.Test(t, func(t *testing.T) {
		sent := &sentFrames{}
		p := newPublisher(sent.link(), func(n uint64) { stored = n })
		p.selectConfirms()
		var list []*publication
		for range outcomes {
			m, err := p.begin()
			require.NoError(t, err)
			m.exchange, m.mandatory = "x", true
			list = append(list, m)
		}
		for i, l := range slices.Backward(list) {
			require.Zero(t, stored)
			l.done(client.Receipt{}, outcomes[i])
			synctest.Wait()
		}
		frames = sent.list
	})
	return frames, stored
}

func TestConfirmsAreInOrderAndCoverRuns(t *testing.T) {
	frames, stored := answerBackwards(t, nil, client.ErrUnroutable, nil, client.ErrRefused, client.ErrRefused, nil)
	require.Equal(t, []string{"basic.return", "basic.ack &{3 true}", "basic.nack &{5 true false}", "basic.ack &{6 false}"}, frames)
	require.EqualValues(t, 6, stored)
}

func TestNothingBehindAFailedPublishCountsAsDone(t *testing.T) {
	frames, stored := answerBackwards(t, nil, client.ErrNotFound, nil)
	require.Equal(t, []string{"basic.ack &{1 false}", "NOT_FOUND - no exchange 'x' in vhost '/'"}, frames)
	require.EqualValues(t, 1, stored)
}

func TestUnknownOutcomeClosesTheConnectionWithoutANack(t *testing.T) {
	frames, _ := answerBackwards(t, client.ErrUnknownOutcome)
	require.Equal(t, []string{"CONNECTION_FORCED - outcome unknown"}, frames)
}

func TestPublishesBehindASlowShardKeepNoCopies(t *testing.T) {
	p := newPublisher(new(sentFrames).link(), func(uint64) {})
	_, err := p.begin()
	require.NoError(t, err)
	m, err := p.begin()
	require.NoError(t, err)
	m.mandatory, m.content = true, []byte("a copy for basic.return")
	m.done(client.Receipt{}, nil)
	require.Nil(t, m.content)
}

func TestComposingAnOrdinaryPublishAllocatesNothing(t *testing.T) {
	c := message.Composer{Sender: message.Sender{Vhost: "shop"}}
	p := table.Properties{ContentType: "application/json", DeliveryMode: 2, MessageID: "m-1", Headers: table.Append(nil, "a", table.Int(1))}
	properties, body := p.AppendTo(nil), []byte("{}")
	var route *client.Route
	require.Zero(t, testing.AllocsPerRun(100, func() { route, _ = c.Compose("", "jobs", properties, body) }))
	require.Equal(t, []string{"vhost.shop.jobs"}, route.Keys)
}
