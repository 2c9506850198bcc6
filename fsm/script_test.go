package fsm

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

var update = flag.Bool("update", false, "write what the scripts print into testdata")

// A script is a list of blocks, divided by empty lines: input, "----", output. The commands
// of a block are one entry. Lines that begin with ? print a part of the state after it.
// Operations are numbered automatically unless n= is set. These lines are no commands:
//
//	bounds         sets bounds that are too high for a script
//	at N           sets the lease clock and the steady clock, and the wall clock 1,000,000 above them
//	ahead N        sets the wall clock that much higher
//	leaderless N   from now on the lease clock is that much behind the others
//
// Each entry is also applied to a replica that is restored from a snapshot before every
// entry; both must have the same digest and hash.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scripts", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { runScript(t, file) })
	}
}

func runScript(t *testing.T, file string) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r := newScript(t)
	var out strings.Builder
	for i, block := range strings.Split(strings.TrimSpace(string(text)), "\n\n") {
		input, want, _ := strings.Cut(block, "----")
		if input = strings.Trim(input, "\n"); input == "" {
			continue
		}
		got := strings.TrimSpace(r.block(input))
		if want = strings.TrimSpace(want); got != want && !*update {
			t.Errorf("%s, block %d:\n%s\n---- got\n%s\n---- want\n%s", file, i+1, input, got, want)
		}
		fmt.Fprintf(&out, "%s\n\n", strings.TrimSpace(input+"\n----\n"+got))
	}
	if *update {
		if err := os.WriteFile(file, []byte(strings.TrimSpace(out.String())+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func newScript(t *testing.T) *script {
	r := &script{t: t, s: newState(7), replica: newState(7), numbers: map[string]uint64{}}
	r.s.SetTrace(func(e TraceEvent) { r.traced = append(r.traced, keepEvent(e)) })
	return r
}

type script struct {
	t       *testing.T
	s       *state
	replica *state
	numbers map[string]uint64
	lease   int64
	ahead   int64 // of the wall clock, see above
	without int64 // time without a leader, which the lease clock does not count
	traced  []TraceEvent
	out     strings.Builder

	sent    func(*state, []byte) // called with each entry before it is applied, if it is set
	shifted uint64               // number of entries before the first of the script
}

func (r *script) block(input string) string {
	r.out.Reset()
	var commands []byte
	var names, looks []string
	entry := false
	for line := range strings.Lines(input) {
		line = strings.TrimSpace(line)
		switch {
		case line == "" || line[0] == '#':
		case line[0] == '?':
			looks = append(looks, line)
		case strings.HasPrefix(line, "bounds "):
			r.s.SetBounds(withBounds(r.t, r.s.Bounds(), strings.Fields(line)[1:]))
		case strings.HasPrefix(line, "at "):
			n, err := strconv.ParseInt(line[3:], 10, 64)
			r.must(err)
			r.lease, entry = n, true
		case strings.HasPrefix(line, "ahead "):
			n, err := strconv.ParseInt(line[6:], 10, 64)
			r.must(err)
			r.ahead, entry = n, true
		case strings.HasPrefix(line, "leaderless "):
			n, err := strconv.ParseInt(line[11:], 10, 64)
			r.must(err)
			r.without += n
		default:
			commands = command.Append(commands, r.parse(line))
			names, entry = append(names, line), true
		}
	}
	if entry {
		r.apply(commands, names)
	}
	for _, l := range looks {
		r.look(strings.Fields(l[1:]))
	}
	return r.out.String()
}

// withBounds returns the bounds with some of them changed: "room=2 due=1".
func withBounds(t *testing.T, b Bounds, settings []string) Bounds {
	t.Helper()
	bounds := map[string]*int{
		"room": &b.Evictions, "tenants": &b.Tenants, "groups": &b.Groups, "lines": &b.Subqueues, "fanout": &b.FanOut,
		"held": &b.Held, "move": &b.Move, "due": &b.Due, "reclaim": &b.Collect, "words": &b.Words,
		"exchanges": &b.Exchanges, "bindings": &b.Bindings, "exchange-bytes": &b.ExchangeBytes, "unbinds": &b.Unbinds,
		"schedules": &b.Schedules, "schedule-bytes": &b.ScheduleBytes, "scheduled": &b.Scheduled,
		"suspects": &b.Suspects, "labels": &b.Labels, "takes": &b.Takes, "history": &b.History,
	}
	for _, x := range settings {
		name, value, _ := strings.Cut(x, "=")
		bound := bounds[name]
		if bound == nil {
			t.Fatalf("no bound %q", name)
		}
		n, err := strconv.Atoi(value)
		if err != nil {
			t.Fatal(err)
		}
		*bound = n
	}
	return b
}

func (r *script) must(err error) {
	if err != nil {
		r.t.Helper()
		r.t.Fatal(err)
	}
}

func (r *script) wall() int64 { return r.lease + r.without + 1_000_000 + r.ahead }

func (r *script) apply(commands []byte, names []string) {
	at := command.Clock{WallMillis: r.wall(), LeaseMillis: r.lease, SteadyMillis: r.lease + r.without}
	entry := append(command.AppendEntryHeader(nil, command.VersionCurrent, at, len(names)), commands...)
	if r.sent != nil {
		r.sent(r.s, entry)
	}
	r.replica = copyOf(r.t, r.replica)
	r.replica.SetBounds(r.s.Bounds())
	index, before := r.s.Index()+1, len(r.traced)
	var traced []TraceEvent
	if index%2 == 0 { // tracing must not change the state, so only some entries are traced
		r.replica.SetTrace(func(e TraceEvent) { traced = append(traced, keepEvent(e)) })
	}
	a, err := r.s.Apply(index, entry)
	r.must(err)
	_, err = r.replica.Apply(index, slices.Clone(entry))
	r.must(err)
	r.must(r.s.Check())
	r.must(r.replica.Check())
	if r.s.Digest() != r.replica.Digest() || r.s.Hash() != r.replica.Hash() {
		r.t.Fatalf("entry %d: the replica differs", index)
	}
	if index%2 == 0 && !slices.EqualFunc(traced, r.traced[before:], func(a, b TraceEvent) bool { return reflect.DeepEqual(a, b) }) {
		r.t.Fatalf("entry %d: the replica traced %+v, want %+v", index, traced, r.traced[before:])
	}
	for i := range a.Results {
		fmt.Fprintf(&r.out, "%s: %s\n", strings.Fields(names[i])[0], showResult(&a.Results[i]))
	}
	for i := range a.Effects {
		fmt.Fprintln(&r.out, r.showEffect(&a.Effects[i]))
	}
	if a.Checkpoint {
		fmt.Fprintln(&r.out, "checkpoint")
	}
}

func showResult(x *Result) string {
	s := codeNames[x.Code]
	if x.Cause != 0 {
		s += "{" + causeNames[x.Cause] + "}"
	}
	if x.RetryAfterMs != 0 {
		s += fmt.Sprintf(" retry=%d", x.RetryAfterMs)
	}
	s += fmt.Sprintf(" @%d-%d", x.Index, x.Position)
	if x.Value != 0 {
		s += fmt.Sprintf(" value=%d", x.Value)
	}
	if x.Detail != "" {
		s += fmt.Sprintf(" %q", x.Detail)
	}
	for _, v := range x.Items {
		s += " [" + codeNames[v.Code]
		if v.Cause != 0 {
			s += "{" + causeNames[v.Cause] + "}"
		}
		if v.FirstIndex != 0 {
			s += fmt.Sprintf(" %d-%d", v.FirstIndex, v.FirstPosition)
		}
		s += "]"
	}
	return s
}

func (r *script) showEffect(e *Effect) string {
	receiver := fmt.Sprintf("%s/%d@%s e%d", sessionName(e.Session), e.Consumer, e.Node, e.Epoch)
	if e.Kind == EffectClosed {
		return "closed " + receiver + " " + codeNames[e.Code]
	}
	if e.Kind == EffectAnswer {
		return r.showAnswer(e)
	}
	body, err := e.Body.Load()
	r.must(err)
	s := fmt.Sprintf("deliver %s sequence=%d-%d", receiver, e.Incarnation, e.Place)
	if e.Token != 0 {
		s += fmt.Sprintf(" token=%d lease=%d", e.Token, e.LeaseMillis)
	} else {
		s += fmt.Sprintf(" number=%d", e.Number)
	}
	s += fmt.Sprintf(" id=%d-%d-%d attempt=%d", e.ID.Group, e.ID.Index, e.ID.Position, e.Attempt)
	if e.Failures != 0 {
		s += fmt.Sprintf(" failures=%d", e.Failures)
	}
	view, err := record.Parse(body)
	r.must(err)
	if e.Request {
		s += " request"
	}
	if e.Moved {
		s += " moved"
	}
	return s + showDeath(e.Death) + fmt.Sprintf(" %.8q", view.Body())
}

func showDeath(d *api.Death) string {
	if d == nil {
		return ""
	}
	return fmt.Sprintf(" dead{%s %s attempts=%d failures=%d %q at=%d}", d.Queue, d.Reason, d.Attempts, d.Failures, d.Error, d.AtMs)
}

// showHistory prints the attempts of a dead letter.
func showHistory(w io.Writer, d *api.Death) {
	for _, a := range d.History {
		fmt.Fprintf(w, "  %s/%d token=%d %q at=%d\n", sessionName(a.Session), a.Consumer, a.Token, a.Error, a.AtMs)
	}
	if d.Forgotten > 0 {
		fmt.Fprintf(w, "  and %d before\n", d.Forgotten)
	}
}

func showTaker(w io.Writer, t api.Taker) {
	if t != (api.Taker{}) {
		fmt.Fprintf(w, " (%s)", t.Text())
	}
}

func showIf(w io.Writer, name string, v int64) {
	if v != 0 {
		fmt.Fprintf(w, " %s=%d", name, v)
	}
}

func (r *script) look(f []string) {
	switch f[0] {
	case "queue":
		q, ok := r.s.Queue(f[1])
		if !ok {
			fmt.Fprintln(&r.out, "no queue")
			return
		}
		fmt.Fprintf(&r.out, "%s: ready=%d leased=%d parked=%d bytes=%d consumers=%d published=%d acked=%d dead=%d purged=%d",
			q.Name, q.Ready, q.Leased, q.Parked, q.Bytes, q.Consumers, q.Published, q.Acked, q.Dead, q.Purged)
		r.some("groups", q.Groups)
		r.some("groups-parked", q.GroupsParked)
		r.some("overflowed", q.Overflowed)
		r.some("missed", q.Missed)
		r.some("duplicates", q.Duplicates)
		r.some("scheduled", q.Scheduled)
		r.some("retrying", q.Retrying)
		r.some("expired", q.Expired)
		r.some("ids", q.DedupIDs)
		r.some("jobs", q.UniqueIDs)
		r.some("replaced", q.Replaced)
		fmt.Fprintln(&r.out)
	case "schedules":
		r.lookSchedules()
	case "exchanges":
		r.lookExchanges()
	case "traffic":
		r.lookTraffic(f[1])
	case "options":
		r.lookOptions(f[1])
	case "messages":
		r.s.Messages(f[1], func(m MessageInfo) bool {
			fmt.Fprintf(&r.out, "%s sequence=%d id=%d-%d attempts=%d failures=%d%s", stateNames[m.State], m.Place, m.ID.Index,
				m.ID.Position, m.Attempts, m.Failures, showDeath(m.Death))
			showIf(&r.out, "at", m.ReadyMillis)
			showIf(&r.out, "expires", m.ExpiresMillis)
			r.order(&m)
			if m.Successor {
				fmt.Fprint(&r.out, " successor")
			}
			if m.Token != 0 {
				fmt.Fprintf(&r.out, " token=%d until=%d", m.Token, m.DeadlineMillis)
			}
			showTaker(&r.out, m.Taker)
			fmt.Fprintln(&r.out)
			return true
		})
	case "history": // of the dead letters of a queue
		r.s.Messages(f[1], func(m MessageInfo) bool {
			if m.Death != nil {
				fmt.Fprintf(&r.out, "sequence=%d\n", m.Place)
				showHistory(&r.out, m.Death)
			}
			return true
		})
	case "session":
		x, ok := r.s.Session(sessionID(f[1]))
		if !ok {
			fmt.Fprintln(&r.out, "no session")
			return
		}
		fmt.Fprintf(&r.out, "%s: epoch=%d node=%q judged=%d answered=%d ordered=%d kept=%d items=%d consumers=%d\n", f[1],
			x.Epoch, x.Node, x.LastNumber, x.AnsweredThrough, x.LastOrdered, x.StoredResults, x.StoredItems, len(x.Consumers))
	case "next":
		d, _ := r.s.NextDeadline()
		fmt.Fprint(&r.out, "next")
		showIf(&r.out, "lease", d.LeaseMillis)
		showIf(&r.out, "steady", d.SteadyMillis)
		showIf(&r.out, "wall", d.WallMillis)
		fmt.Fprintln(&r.out, " clock", r.s.NeedsClock())
	case "topic":
		r.lookTopic(f[1])
	case "tenants":
		page, _, _ := r.s.Tenants(f[1], "", api.MaxTenants)
		fmt.Fprintln(&r.out, "tenants", page)
	case "breaker":
		r.lookBreaker(f[1])
	case "explain":
		r.lookExplain(f[1])
	case "trace":
		r.lookTrace(f[1])
	case "bodies":
		fmt.Fprintln(&r.out, "bodies", r.s.Bodies().Len())
	default:
		r.t.Fatalf("unknown look %q", f)
	}
}

// keepEvent returns a copy of an event that stays valid.
func keepEvent(e TraceEvent) TraceEvent {
	if e.New != nil {
		e.New = new(*e.New)
	}
	return e
}

// lookTrace prints the trace of a message, which is index-position.
func (r *script) lookTrace(id string) {
	for _, e := range r.traced {
		if fmt.Sprintf("%d-%d", e.ID.Index, e.ID.Position) != id {
			continue
		}
		fmt.Fprintf(&r.out, "@%d %s", e.Index, e.Kind)
		if e.Queue != "" {
			fmt.Fprintf(&r.out, " %s", e.Queue)
		}
		switch {
		case e.Consumer != 0:
			fmt.Fprintf(&r.out, " %s/%d@%s", sessionName(e.Session), e.Consumer, e.Node)
		case e.Session != (api.SessionID{}):
			fmt.Fprintf(&r.out, " by %s@%s", sessionName(e.Session), e.Node)
		}
		showIf(&r.out, "token", int64(e.Token))
		showTaker(&r.out, e.Taker)
		if e.Detail != "" {
			fmt.Fprintf(&r.out, " %q", e.Detail)
		}
		if e.Exchange != "" {
			fmt.Fprintf(&r.out, " exchange=%s key=%q", e.Exchange, e.Key)
		}
		fmt.Fprintln(&r.out)
	}
}

// some prints a count unless it is 0.
func (r *script) some(name string, n uint64) {
	if n != 0 {
		fmt.Fprintf(&r.out, " %s=%d", name, n)
	}
}

// testRecords returns count records, each with a body of size bytes.
func testRecords(count, size int) []byte { return recordsOfKind(count, size, record.Message{}) }

// recordsOfKind returns the same with the attributes of a message.
func recordsOfKind(count, size int, m record.Message) []byte {
	var out []byte
	for i := range count {
		text := fmt.Sprintf("m%d ", i)
		text += strings.Repeat("x", max(0, size-len(text)))
		m.Body = []byte(text[:size])
		b, err := record.Append(nil, &m)
		if err != nil {
			panic(err)
		}
		out = wire.AppendBytes(out, b)
	}
	return out
}

func sessionID(name string) (id api.SessionID) {
	copy(id[:], name)
	return id
}

func sessionName(id api.SessionID) string { return string(bytes.TrimRight(id[:], "\x00")) }

var stateNames = map[api.MessageState]string{api.MessageReady: "ready", api.MessageLeased: "leased", api.MessageParked: "parked", api.MessageScheduled: "scheduled",
	api.MessageRetrying: "retrying"}

var retryNames = map[string]api.Retry{"": api.RetryExponential, "exponential": api.RetryExponential, "fixed": api.RetryFixed,
	"linear": api.RetryLinear, "immediate": api.RetryImmediate}

var codeNames = map[api.Code]string{api.CodeOK: "ok", api.CodeDuplicate: "duplicate", api.CodeDropped: "dropped", api.CodeAlreadyDone: "already_done",
	api.CodeLeaseLost: "lease_lost", api.CodeBusy: "busy", api.CodeConflict: "conflict", api.CodeNotFound: "not_found", api.CodeOvertaken: "overtaken",
	api.CodeOutOfOrder: "out_of_order", api.CodeSessionExpired: "session_expired", api.CodeFenced: "fenced", api.CodeTooLarge: "too_large",
	api.CodeInvalid: "invalid", api.CodeUnsupported: "unsupported", api.CodeDenied: "denied", api.CodeInUse: "in_use",
	api.CodeNoResponders: "no_responders", api.CodeResponderLost: "responder_lost", api.CodeExpired: "expired", api.CodeDeadLettered: "dead_lettered",
	api.CodeUnroutable: "unroutable", api.CodeRefused: "refused"}

var causeNames = map[api.Cause]string{api.CauseMessages: "messages", api.CauseBytes: "bytes", api.CauseWindow: "window",
	api.CauseSessions: "sessions", api.CauseDedup: "dedup", api.CauseExpired: "expired", api.CauseSettled: "settled", api.CauseSessionEnded: "session_ended",
	api.CauseQueueGone: "queue_gone", api.CauseNotHolder: "not_holder", api.CauseUnknownToken: "unknown_token",
	api.CauseSettings: "settings", api.CauseFilter: "filter", api.CauseOtherTopic: "other_topic", api.CausePlainQueue: "plain_queue",
	api.CauseRequeued: "requeued", api.CauseRequests: "requests",
	api.CauseTenants: "tenants", api.CauseGroups: "groups", api.CauseRoom: "room", api.CauseEntry: "entry",
	api.CauseLocked: "locked", api.CauseOwnerDetached: "owner_detached", api.CauseNoExchange: "no_exchange", api.CauseIDReused: "id_reused", api.CauseSNSTopic: "sns_topic",
	api.CauseSoleConsumer: "sole_consumer", api.CauseSoleDetached: "sole_detached", api.CauseIDTaken: "id_taken", api.CauseWaiting: "waiting",
	api.CauseOtherShard: "other_shard", api.CauseDurability: "durability", api.CauseLayout: "layout"}
