package httpapi

import (
	"context"
	"errors"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	isExchange = boolean("exchange")
	keptFor    = number("for_ms", 1000, api.TenYearsMillis)
	keptBytes  = number("max_bytes", 1, math.MaxInt64)
	keptMemory = number("max_memory", 1, math.MaxInt64)

	historyBody = body{fields: fields{isExchange, keptFor, keptBytes, keptMemory}}
)

type historyList struct {
	Histories []view.History `json:"histories"`
	More      bool           `json:"more"`
}

func listHistories(c *call) error {
	all, more, err := page(c, c.conn.Histories(c.Context(), c.text(namePrefix), client.After(c.text(afterName))), view.HistoryOf)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, historyList{all, more})
}

func showHistory(c *call) error {
	h, err := c.conn.History(c.Context(), c.source)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.HistoryOf(h))
}

// withLimits returns settings with the limits that the request gives.
func (c *call) withLimits(s client.HistorySettings) client.HistorySettings {
	if c.has(keptFor) {
		s.For = c.duration(keptFor)
	}
	if c.has(keptBytes) {
		s.MaxBytes, s.Shared = uint64(get[int64](c.values, keptBytes)), false
	}
	if c.has(keptMemory) {
		s.MaxMemory, s.Shared = uint64(get[int64](c.values, keptMemory)), false
	}
	return s
}

func keepHistory(c *call) error {
	if !c.has(keptFor) && !c.has(keptBytes) && !c.has(keptMemory) {
		return door.Invalid("the body: it names no limit; a new history needs for_ms, max_bytes and max_memory")
	}
	h, err := c.conn.History(c.Context(), c.source)
	if errors.Is(err, client.ErrNotFound) {
		return createHistory(c)
	} else if err != nil {
		return err
	}
	next := c.withLimits(h.Settings)
	if c.has(isExchange) {
		next.Exchange = c.is(isExchange) // the cluster refuses a change
	}
	losses := keep.Losses(h, next, time.Now())
	if len(losses) > 0 && !c.is(force) {
		return door.Problemf(api.CodeInUse, "%s; force=true accepts that", strings.Join(losses, "; "))
	}
	if err := c.conn.Keep(c.Context(), c.source, next); err != nil {
		return err
	}
	return c.answer(http.StatusOK, outcome{Name: h.Name, Done: "updated", Notes: losses})
}

// keepFailure is the JSON of an error of keepHistory.
type keepFailure struct {
	failure
	Fits *historySettings `json:"fits,omitempty"` // a body that would be accepted
}

type historySettings struct {
	Exchange  bool   `json:"exchange"`
	ForMillis int64  `json:"for_ms"`
	MaxBytes  uint64 `json:"max_bytes"`
	MaxMemory uint64 `json:"max_memory"`
}

func createHistory(c *call) error {
	s := c.withLimits(client.HistorySettings{Exchange: c.is(isExchange)})
	if s.For == 0 {
		return door.Invalid("the body: a new history needs for_ms")
	}
	if !c.has(isExchange) {
		s.Exchange = keep.IsExchange(c.Context(), c.conn, c.source)
	}
	if s.MaxBytes == 0 || s.MaxMemory == 0 {
		return suggestSizes(c, s)
	}
	if err := c.conn.Keep(c.Context(), c.source, s); err != nil {
		return err
	}
	return c.created(client.HistoryName(c.source), client.Created)
}

// suggestSizes refuses a new history that lacks a size, and names sizes that fit.
func suggestSizes(c *call, s client.HistorySettings) error {
	s, note, err := keep.Suggest(c.Context(), c.conn, c.source, s)
	if err != nil {
		return err
	}
	p := door.Invalid("the body: a new history needs max_bytes and max_memory; %d and %d fit", s.MaxBytes, s.MaxMemory)
	if note != "" {
		p.Message += "; " + note
	}
	return c.answer(p.Status, keepFailure{failureOf(p), &historySettings{s.Exchange, s.For.Milliseconds(), s.MaxBytes, s.MaxMemory}})
}

func deleteHistory(c *call) error {
	h, err := c.conn.History(c.Context(), c.source) // an ordinary queue may have the name
	if err == nil {
		err = c.conn.DeleteQueue(c.Context(), h.Name, c.deleteOptions()...)
	}
	if err != nil {
		return err
	}
	return c.noContent()
}

// countTime limits the dry run of a replay, which reads the whole range.
const countTime = 2 * time.Minute

var (
	replayTo    = checked(text("to"), client.CheckName)
	replayAs    = checked(text("as"), client.CheckName)
	replayAll   = boolean("all")
	replaySince = checked(text("since"), notEmpty)
	replayUntil = checked(text("until"), notEmpty)
	replayID    = checked(text("id"), notEmpty)
	replayRate  = number("rate", 0, math.MaxInt32)
	partial     = boolean("partial")

	replayParams = fields{replayTo, replayAs, replayAll, replaySince, replayUntil, replayID, replayRate, partial, dryRun}
)

// notEmpty refuses an empty text: a variable that is not set must not select the whole history.
func notEmpty(s string) error {
	if s == "" {
		return errors.New("it is empty")
	}
	return nil
}

func startReplay(c *call) error {
	o := client.ReplayOptions{To: c.text(replayTo), As: c.text(replayAs), All: c.is(replayAll), Rate: c.number(replayRate), Partial: c.is(partial)}
	if err := keep.SetRange(&o, c.text(replaySince), c.text(replayUntil), c.text(replayID)); err != nil {
		return door.Invalid("%v", err)
	}
	if c.is(dryRun) {
		return countReplay(c, o)
	}
	r, err := c.conn.StartReplay(c.Context(), c.source, o)
	if err != nil {
		return replayProblem(err)
	}
	c.w.Header().Set("Location", prefix+"queues/"+r.Options.To+"/replay")
	return c.answer(http.StatusAccepted, view.ReplayOf(r))
}

func countReplay(c *call, o client.ReplayOptions) error {
	ctx, cancel := context.WithTimeout(c.HTTP.Context(), countTime)
	defer cancel()
	n, err := c.conn.CountReplay(ctx, c.source, o)
	if err != nil {
		return replayProblem(err)
	}
	return c.answer(http.StatusOK, view.ReplayCountOf(n))
}

func replayProblem(err error) error {
	if errors.Is(err, client.ErrIncomplete) {
		return door.Problemf(api.CodeConflict, "%v; partial=true replays the rest", err)
	}
	return err
}

func showReplay(c *call) error {
	q, err := c.conn.Queue(c.Context(), c.queue)
	if err != nil {
		return err
	}
	if q.Replay == nil {
		return door.Problemf(api.CodeNotFound, "the queue %s has had no replay", c.queue)
	}
	return c.answer(http.StatusOK, view.ReplayOf(*q.Replay))
}

func cancelReplay(c *call) error {
	r, err := c.conn.CancelReplay(c.Context(), c.queue)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.ReplayOf(r))
}
