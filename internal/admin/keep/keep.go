// Package keep proposes sizes for histories, parses the ranges of replays, and describes both. The command line, the
// console, the HTTP door and definitions files use it.
//
// It changes nothing in a cluster.
package keep

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// sampleTime is how long Suggest watches the traffic of a source.
	sampleTime = time.Second
	// assumedBytes is the size of a message if the source has none to measure.
	assumedBytes = 1024
	// roomPart is the part of the free room that Suggest proposes without traffic, so that further histories fit.
	roomPart = 4
)

// The most that Suggest proposes without traffic, for nodes without limits.
const (
	idleBytesMax  = 64 << 30
	idleMemoryMax = 1 << 30
)

// IsExchange reports whether a source is an exchange, and no queue or topic has its name.
func IsExchange(ctx context.Context, conn *client.Conn, source string) bool {
	_, queue := conn.Queue(ctx, source)
	_, topic := conn.Topic(ctx, source)
	_, exchange := conn.Exchange(ctx, source)
	return errors.Is(queue, client.ErrNotFound) && errors.Is(topic, client.ErrNotFound) && exchange == nil
}

// Need returns the disk space and the memory of a history with so many messages of a size.
func Need(messages, bytes float64) (disk, memory uint64) {
	const most = 1 << 50
	return uint64(min(most, messages*(bytes+api.KeptDiskBytes))), uint64(min(most, messages*api.KeptMemoryBytes))
}

// Suggest fills in the limits that the settings of a new history lack. They fit the nodes, and if possible twice the
// traffic that the source has now. note says if that does not fit, or is "". It fails for a source that can have no
// history.
func Suggest(ctx context.Context, conn *client.Conn, source string, s client.HistorySettings) (_ client.HistorySettings, note string, _ error) {
	if why := sourceFault(ctx, conn, source, s.Exchange); why != "" {
		return s, "", refusal(api.CodeInvalid, source, why)
	}
	freeBytes, freeMemory, err := conn.HistoryRoom(ctx, source)
	if err != nil {
		return s, "", err
	}
	perSecond, size, err := traffic(ctx, conn, source, s.Exchange)
	if err != nil {
		return s, "", err
	}
	disk, memory := Need(perSecond*s.For.Seconds(), size)
	fit := func(given *uint64, need, free, idleMax uint64) {
		if *given == 0 {
			*given = rounded(min(free-free/16, max(2*need, min(free/roomPart, idleMax)))) // the free disk space varies
		}
	}
	fit(&s.MaxBytes, disk, freeBytes, idleBytesMax)
	fit(&s.MaxMemory, memory, freeMemory, idleMemoryMax)
	if s.MaxBytes == 0 || s.MaxMemory == 0 {
		return s, "", refusal(api.CodeTooLarge, source, "the other histories have a third of a node's disk or of its memory for messages: lower their limits first")
	}
	if part := min(float64(s.MaxBytes)/float64(max(1, disk)), float64(s.MaxMemory)/float64(max(1, memory))); part < 1 {
		note = fmt.Sprintf("at the %.0f messages a second that it has now, these sizes last about %s", perSecond, Age(time.Duration(float64(s.For)*part)))
	}
	return s, note, nil
}

// refusal returns an error like that of the cluster. HTTP takes its status from the code.
func refusal(code api.Code, source, why string) error {
	return &client.Error{Code: code, Op: "keep the history of", Resource: source, Detail: why}
}

// sourceFault returns why the cluster would refuse a new history whatever its limits are, or "". A read that fails
// finds no fault: the cluster decides.
func sourceFault(ctx context.Context, conn *client.Conn, source string, isExchange bool) string {
	if queue, ok := strings.CutSuffix(source, api.DeadLetterSuffix); ok {
		return "a dead-letter queue can have none: the history of " + queue + " also keeps the messages that die there"
	}
	if len(source) > api.MaxHistorySourceBytes {
		return (&api.HistorySettings{Source: source}).Fault()
	}
	var durability client.Durability
	if isExchange {
		e, _ := conn.Exchange(ctx, source)
		durability = e.Durability
	} else if q, err := conn.Queue(ctx, source); err != nil {
		t, _ := conn.Topic(ctx, source)
		durability = t.Durability
	} else if q.History != nil {
		return "this is a history: name its source, " + q.History.Source
	} else {
		durability = q.Settings.Durability
	}
	if durability != client.DurabilityDisk {
		return "it is kept in memory, and a history needs a source on disk"
	}
	name := client.HistoryName(source)
	q, queue := conn.Queue(ctx, name)
	_, topic := conn.Topic(ctx, name)
	if (queue == nil && q.History == nil) || topic == nil {
		return "a queue or topic has the name " + name + ", which the history needs"
	}
	return ""
}

// rounded rounds a size down to whole MiB, or to GiB if there are many.
func rounded(size uint64) uint64 {
	if size >= 8<<30 {
		return size &^ (1<<30 - 1)
	}
	return size &^ (1<<20 - 1)
}

// traffic measures the messages per second of a source, and their size.
func traffic(ctx context.Context, conn *client.Conn, source string, isExchange bool) (perSecond, size float64, _ error) {
	size = assumedBytes
	published := func() (uint64, error) {
		if isExchange {
			e, err := conn.Exchange(ctx, source)
			return e.PublishedIn, err
		}
		q, err := conn.Queue(ctx, source)
		if errors.Is(err, client.ErrNotFound) {
			if t, err := conn.Topic(ctx, source); err == nil {
				return t.Published, nil
			}
		}
		if n := q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked; n > 0 {
			size = float64(q.Bytes) / float64(n)
		}
		return q.Published, err
	}
	before, err := published()
	if err != nil {
		return 0, 0, err
	}
	select {
	case <-time.After(sampleTime):
	case <-ctx.Done():
	}
	after, err := published()
	return float64(after-min(after, before)) / sampleTime.Seconds(), size, err
}

// Losses returns a sentence for each limit of new settings that deletes messages of a history at once.
func Losses(h client.HistoryInfo, next client.HistorySettings, now time.Time) (all []string) {
	if h.Messages > 0 && next.For < h.Settings.For && now.Sub(h.Oldest) > next.For {
		all = append(all, fmt.Sprintf("%s reaches back %s, and permanently deletes the messages that are older than %s", h.Name, Age(now.Sub(h.Oldest)), duration.Format(next.For)))
	}
	exceeds := func(used, limit uint64, where string) {
		if used > limit && !next.Shared {
			all = append(all, fmt.Sprintf("%s has %s %s, and permanently deletes its oldest messages until it has %v", h.Name, bytesize.Bytes(used).Rounded(), where, bytesize.Bytes(limit)))
		}
	}
	exceeds(h.Bytes, next.MaxBytes, "on disk")
	exceeds(h.Memory, next.MaxMemory, "in memory")
	return all
}

// Command returns the command that gives a history its settings.
func Command(source string, s client.HistorySettings) *remedy.Command {
	c := remedy.Ferry("keep", source)
	if s.Exchange {
		c = c.Flag("--exchange")
	}
	return c.Flag("--for", duration.Format(s.For)).Flag("--max-bytes", bytesize.Bytes(s.MaxBytes).String()).Flag("--max-memory", bytesize.Bytes(s.MaxMemory).String())
}

// Age returns a duration with no more precision than a reader needs.
func Age(d time.Duration) string {
	switch {
	case d >= 48*time.Hour:
		d = d.Round(time.Hour)
	case d >= time.Hour:
		d = d.Round(time.Minute)
	}
	return duration.Format(max(0, d).Round(time.Second))
}

// State returns what a reader must know about a history in a few words.
func State(h client.HistoryInfo) string {
	switch {
	case h.Stopped:
		return "stopped: its owner " + h.Owner + " lacks a right on the source"
	case h.NoSource:
		return "its source does not exist"
	case h.NearsLimit:
		return fmt.Sprintf("keeps about %s of %s: a limit of size comes first", Age(h.Reach), duration.Format(h.Settings.For))
	}
	return "keeping"
}

// UntilSubscribed is the end of a range for client.ReplayOptions.UntilSubscribed.
const UntilSubscribed = "subscribed"

// Range returns the texts for SetRange.
func Range(o *client.ReplayOptions) (since, until, id string) {
	if until = o.Until.String(); o.UntilSubscribed && until == "" {
		until = UntilSubscribed
	}
	if o.Message != (client.MessageID{}) {
		id = o.Message.String()
	}
	return o.Since.String(), until, id
}

// SetRange reads the range of a replay as users write it. Its errors begin with "since", "until" or "id".
func SetRange(o *client.ReplayOptions, since, until, id string) (err error) {
	if o.Since, err = client.ParseMoment(since); err != nil {
		return fmt.Errorf("since: %w", err)
	}
	if o.UntilSubscribed = until == UntilSubscribed; !o.UntilSubscribed {
		if o.Until, err = client.ParseMoment(until); err != nil {
			return fmt.Errorf("until: %w, nor the word %s", err, UntilSubscribed)
		}
	}
	if id != "" {
		if o.Message, err = client.ParseMessageID(id); err != nil {
			return fmt.Errorf("id: %w", err)
		}
	}
	return nil
}

// ReplayCommand returns the command that continues a replay.
func ReplayCommand(r client.ReplayInfo) *remedy.Command {
	v := r.Options
	c := remedy.Ferry("replay", r.Source)
	if v.As == v.To {
		v.As = ""
	}
	since, until, id := Range(&v)
	for _, flag := range [][2]string{{"--to", v.To}, {"--as", v.As}, {"--since", since}, {"--until", until}, {"--id", id}} {
		if flag[1] != "" {
			c = c.Flag(flag[0], flag[1])
		}
	}
	if v.All {
		c = c.Flag("--all")
	}
	if v.Rate > 0 {
		c = c.Flag("--rate", fmt.Sprint(v.Rate))
	}
	return c
}

// Progress describes a replay in a line.
func Progress(r client.ReplayInfo) string {
	parts := []string{fmt.Sprintf("%v: published %s of %s to %s", r.State, api.Count(r.Published, "message"), client.HistoryName(r.Source), r.Options.To)}
	if r.Handled < r.Total {
		parts = append(parts, fmt.Sprintf("%d%% of the range", r.Handled*100/r.Total))
	}
	if r.Skipped > 0 {
		parts = append(parts, "skipped "+api.Count(r.Skipped, "unique job")+" that the queue had")
	}
	return strings.Join(append(parts, lacks(r.Missing, r.Cut)...), "; ")
}

// Count describes the result of a dry run in a line.
func Count(n client.ReplayCount, source, to string) string {
	parts := []string{fmt.Sprintf("would publish %s of %s to %s", api.Count(n.Messages, "message"), client.HistoryName(source), to)}
	if n.Repeats > 0 {
		parts = append(parts, fmt.Sprintf("it got %d of them when they were published", n.Repeats))
	}
	return strings.Join(append(parts, lacks(n.Missing, n.Cut)...), "; ")
}

func lacks(missing uint64, cut time.Time) (parts []string) {
	if !cut.IsZero() {
		parts = append(parts, "the history has nothing from before "+client.At(cut).String())
	}
	if missing > 0 {
		parts = append(parts, api.Count(missing, "message")+" missing")
	}
	return parts
}
