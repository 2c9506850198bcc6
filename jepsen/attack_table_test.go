//go:build linux

package jepsen

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Attacks are kinds of bad input for a cluster. Each has an expected result: a typed
// error, or a connection that the server closes at its deadline; the cluster must
// continue to work. The attacks write and read bytes according to the specification,
// without the broker's codec, so that a mistake in the codec cannot hide. To add an
// attack, add a row to Table; attack_raw_test.go has the helpers for a row.

// Target is the cluster under attack.
type Target struct {
	Addr string // of one node
	URL  string // of the cluster
}

// Attack is one kind of bad input. Run returns nil if the cluster reacted as
// expected; its context ends at the deadline for the reaction.
type Attack struct {
	Name     string
	Deadline time.Duration
	Run      func(ctx context.Context, t Target) error
}

// Deadlines of the server (5 s for Hello, then three silent heartbeats), with a
// margin for a busy machine.
const (
	answerWithin = 5 * time.Second
	helloWithin  = 12 * time.Second
)

// Table lists every attack.
func Table() []Attack {
	return []Attack{
		{"an unknown queue", answerWithin, unknownQueue},
		{"a bad name of a queue", answerWithin, badName},
		{"too large a message", answerWithin, tooLargeMessage},
		{"too large a frame", answerWithin, afterHello(frame(opPublish, 1, nil, 64<<20), codeTooLarge)},
		{"too large a Hello", answerWithin, insteadOfHello(frame(opHello, 0, make([]byte, 64<<10), -1), codeTooLarge)},
		{"a wrong version in the preface", answerWithin, opening(preface(9, 0), codeVersion)},
		{"a wrong version in Hello", answerWithin, greeting(hello{versionMin: 90, versionMax: 99}, codeVersion)},
		{"another cluster's id", answerWithin, opening(append(preface(1, 77), frame(opHello, 0,
			hello{versionMin: 1, versionMax: 1}.payload(), -1)...), codeHandshake)},
		{"TLS", answerWithin, greeting(hello{versionMin: 1, versionMax: 1, tls: true}, codeUnsupported)},
		{"authentication", answerWithin, greeting(hello{versionMin: 1, versionMax: 1, auth: "plain"}, codeUnsupported)},
		{"compression", answerWithin, greeting(hello{versionMin: 1, versionMax: 1, compression: "zstd"}, codeUnsupported)},
		{"an operation before Hello", answerWithin, insteadOfHello(frame(opPublish, 1, []byte{0x90}, -1), codeHandshake)},
		{"HTTP", answerWithin, opening([]byte("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"), anyCode)},
		{"garbage instead of a preface", answerWithin, opening(garbage(4096), anyCode)},
		{"garbage instead of Hello", answerWithin, insteadOfHello(garbage(4096), anyCode)},
		{"garbage after Hello", answerWithin, afterHello(garbage(4096), anyCode)},
		{"a wrong checksum", answerWithin, afterHello(flipped(frame(opPublish, 1, []byte{0x90}, -1)), codeMalformed)},
		{"a payload that is no array", answerWithin, afterHello(frame(opPublish, 1, []byte{0xc1}, -1), codeMalformed)},
		{"an array of four billion", answerWithin, afterHello(frame(opPublish, 1, []byte{0xdd, 255, 255, 255, 255}, -1), codeMalformed)},
		{"an unknown op", answerWithin, afterHello(frame(999, 1, []byte{0x90}, -1), anyCode)},
		{"a second Hello", answerWithin, afterHello(frame(opHello, 0, hello{versionMin: 1, versionMax: 1}.payload(), -1), anyCode)},
		{"half a preface, then silence", helloWithin, opening(preface(1, 0)[:prefaceSize/2], anyCode)},
		{"half a Hello, then silence", helloWithin, insteadOfHello(half(frame(opHello, 0,
			hello{versionMin: 1, versionMax: 1}.payload(), -1)), anyCode)},
		{"half a frame, then silence", helloWithin, afterHello(half(frame(opPublish, 1, make([]byte, 4096), -1)), anyCode)},
		{"one byte at a time", helloWithin, dripping},
		{"1,000 idle connections", 2 * helloWithin, idle(1000)},
	}
}

// HealthQueue must exist in a cluster under attack; Healthy uses it.
const HealthQueue = "health"

// Healthy publishes a message and consumes one, like a normal client. Calls may run
// concurrently, because each consumes as many messages as it publishes.
func Healthy(ctx context.Context, t Target) error {
	err := honest(ctx, t, func(c *client.Conn) error {
		if _, err := c.Publish(ctx, HealthQueue, client.Message{Body: []byte("well?")}); err != nil {
			return err
		}
		for d, err := range c.Messages(ctx, HealthQueue, client.WithPrefetch(1)) {
			if err != nil {
				return err
			}
			return d.Ack(ctx)
		}
		return errors.New("the consumer ended")
	})
	if err != nil {
		return fmt.Errorf("the cluster does not go on: %w", err)
	}
	return nil
}

// honest connects a correct client and calls f with it.
func honest(ctx context.Context, t Target, f func(c *client.Conn) error) error {
	c, err := client.Dial(ctx, t.URL)
	if err != nil {
		return err
	}
	return errors.Join(f(c), c.Close())
}

// refused checks that a publish is refused with the sentinel.
func refused(ctx context.Context, t Target, queue string, body []byte, want error) error {
	return honest(ctx, t, func(c *client.Conn) error {
		_, err := c.Publish(ctx, queue, client.Message{Body: body})
		var typed *client.Error
		switch {
		case err == nil:
			return errors.New("the publish was confirmed")
		case !errors.Is(err, want) || !errors.As(err, &typed):
			return fmt.Errorf("want %q: %w", want, err)
		}
		return nil
	})
}

func unknownQueue(ctx context.Context, t Target) error {
	return refused(ctx, t, "nowhere", nil, client.ErrNotFound)
}

// tooLargeMessage sends one byte more than the largest body and its headers may have together.
func tooLargeMessage(ctx context.Context, t Target) error {
	return refused(ctx, t, HealthQueue, bytes.Repeat([]byte{'x'}, 16<<20+128<<10+1), client.ErrTooLarge)
}

// badName tries queue names that users may not create.
func badName(ctx context.Context, t Target) error {
	return honest(ctx, t, func(c *client.Conn) error {
		for _, name := range []string{"", "$system", "work.dlq", "a b", "ä", "a/b", string(bytes.Repeat([]byte{'n'}, 197))} {
			if err := c.CreateQueue(ctx, name, client.QueueSettings{}); !errors.Is(err, client.ErrInvalid) {
				return fmt.Errorf("queue %q: want %q, got %w", name, client.ErrInvalid, err)
			}
		}
		return nil
	})
}
