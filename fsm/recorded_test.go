package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/recorded"
	"github.com/ferrymq/ferrymq/transport/api"
)

func readLogs(t *testing.T, files ...string) (all []recorded.Log) {
	t.Helper()
	for _, name := range files {
		logs, err := recorded.Read(name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, logs...)
	}
	return all
}

// replayLogs replays each log from an empty state, and calls check with the state after its last
// entry. It returns the commands and outcomes of all logs together.
func replayLogs(t *testing.T, all []recorded.Log, check func(*testing.T, *state)) *coverage {
	seen := &coverage{missing: len(all), kinds: map[command.Kind]bool{}, codes: map[api.Code]bool{}, causes: map[api.Cause]bool{}}
	t.Run("logs", func(t *testing.T) {
		for _, l := range all {
			t.Run(l.Name, func(t *testing.T) {
				t.Parallel()
				s, err := replay(t, &l, newState(l.Group), 0, 10, seen)
				if err != nil { // the snapshot may have differed before
					if _, first := replay(t, &l, newState(l.Group), 0, 1, nil); first != nil {
						err = first
					}
					t.Fatal(err)
				}
				check(t, s)
				seen.addLog()
			})
		}
	})
	return seen
}

// replay applies the entries of a log to s, without the first done ones, and returns the state
// after the last. The error names the first entry whose outcome differs. Hashes of snapshots
// are compared once in every `interval` entries, as they take longer than everything else. Half
// way, a log without a recorded snapshot continues with a state that is restored from a new one.
func replay(t *testing.T, l *recorded.Log, s *state, done, interval int, seen *coverage) (*state, error) {
	t.Helper()
	hashed := done - 1
	for i := range l.Entries {
		want := &l.Entries[i]
		if want.Bounds != "" {
			s.SetBounds(withBounds(t, s.Bounds(), strings.Fields(want.Bounds)))
		}
		if i < done {
			continue
		}
		if i == len(l.Entries)/2 && len(l.Snapshot) == 0 {
			s = copyOf(t, s)
		}
		h, commands, err := command.DecodeEntry(want.Entry)
		if err != nil {
			return nil, fmt.Errorf("entry %d (index %d): %w", i+1, want.Index, err)
		}
		a, err := s.Apply(want.Index, bytes.Clone(want.Entry))
		if err == nil {
			var got recorded.Entry
			setOutcome(&got, s, &a)
			if len(want.Hash) > 0 && (i-hashed >= interval || i == len(l.Entries)-1) {
				hash := s.Hash()
				got.Hash, hashed = hash[:], i
			}
			err = difference(want, &got)
		}
		if err == nil && !bytes.Equal(entryAt(&h, commands), want.Entry) {
			err = errors.New("encoded commands")
		}
		if err != nil {
			return nil, fmt.Errorf("entry %d (index %d: %s) is the first that differs: %w", i+1, want.Index, namesOf(commands), err)
		}
		seen.add(commands, &a)
	}
	return s, nil
}

// entryAt encodes an entry again.
func entryAt(h *command.EntryHeader, commands []command.Command) []byte {
	b := command.AppendEntryHeader(nil, h.Version, h.Clock, len(commands))
	for _, c := range commands {
		b = command.Append(b, c)
	}
	return b
}

// namesOf lists the kinds of the commands, each once.
func namesOf(commands []command.Command) string {
	names := []string{}
	for _, c := range commands {
		if _, name, _ := strings.Cut(fmt.Sprintf("%T", c), "."); !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// difference compares the outcome of an entry with the recorded one, and names the first part
// that is not the same. The logs of version 1 have no texts.
func difference(want, got *recorded.Entry) error {
	if want.Deadline != "" {
		for _, x := range []struct{ part, got, want string }{
			{"results", got.Results, want.Results}, {"effects", got.Effects, want.Effects},
			{"next deadline", got.Deadline, want.Deadline},
		} {
			if x.got != x.want {
				return fmt.Errorf("%s\n%s", x.part, differentLines(x.got, x.want))
			}
		}
	}
	switch {
	case !bytes.HasPrefix(got.Digest, want.Digest):
		return errors.New("digest of the results and effects")
	case len(got.Hash) > 0 && !bytes.HasPrefix(got.Hash, want.Hash):
		return errors.New("snapshot, and no result or effect before")
	}
	return nil
}

// differentLines returns the first lines that differ.
func differentLines(got, want string) string {
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	for len(g) > 1 && len(w) > 1 && g[0] == w[0] {
		g, w = g[1:], w[1:]
	}
	return fmt.Sprintf("got  %s\nwant %s", g[0], w[0])
}

// textMax is the length after which no further line is added to a text. The digest covers the rest.
const textMax = 2000

// setOutcome sets the texts and the digest of an outcome.
func setOutcome(e *recorded.Entry, s *state, a *Applied) {
	var results, effects strings.Builder
	for i := 0; i < len(a.Results) && results.Len() < textMax; i++ {
		describeResult(&results, &a.Results[i])
	}
	for i := 0; i < len(a.Effects) && effects.Len() < textMax; i++ {
		describeEffect(&effects, &a.Effects[i])
	}
	e.Results, e.Effects = results.String(), effects.String()
	at, ok := s.NextDeadline()
	e.Deadline = fmt.Sprintf("%v lease=%d steady=%d wall=%d clock=%v checkpoint=%v", ok, at.LeaseMillis, at.SteadyMillis,
		at.WallMillis, s.NeedsClock(), a.Checkpoint)
	digest := s.Digest()
	e.Digest = digest[:]
}

func describeResult(b *strings.Builder, r *Result) {
	fmt.Fprintf(b, "%s{%s} retry=%d @%d-%d value=%d %q", codeNames[r.Code], causeNames[r.Cause], r.RetryAfterMs,
		r.Index, r.Position, r.Value, r.Detail)
	for _, v := range r.Items {
		fmt.Fprintf(b, " [%s{%s} %d %d-%d]", codeNames[v.Code], causeNames[v.Cause], v.RetryAfterMs, v.FirstIndex, v.FirstPosition)
	}
	b.WriteByte('\n')
}

func describeEffect(b *strings.Builder, e *Effect) {
	content, err := e.Body.Load()
	if err != nil {
		content = []byte(err.Error())
	}
	fmt.Fprintf(b, "kind=%d %s %x/%d@%s e%d c%d place=%d-%d token=%d number=%d id=%d-%d-%d attempt=%d failures=%d lease=%d enqueued=%d request=%v body=%08x",
		e.Kind, codeNames[e.Code], e.Session, e.Consumer, e.Node, e.Epoch, e.Connection, e.Incarnation, e.Place, e.Token, e.Number,
		e.ID.Group, e.ID.Index, e.ID.Position, e.Attempt, e.Failures, e.LeaseMillis, e.EnqueuedMillis, e.Request, crc32.ChecksumIEEE(content))
	if d := e.Death; d != nil {
		fmt.Fprintf(b, " death=%s %s %d %d %q at=%d", d.Queue, d.Reason, d.Attempts, d.Failures, d.Error, d.AtMs)
		for _, a := range d.History {
			fmt.Fprintf(b, " [%x/%d %d %q at=%d]", a.Session, a.Consumer, a.Token, a.Error, a.AtMs)
		}
		fmt.Fprintf(b, " and %d before", d.Forgotten)
	}
	b.WriteByte('\n')
}

// coverage counts the commands and outcomes of several logs.
type coverage struct {
	mu      sync.Mutex
	missing int // logs that were not counted yet
	kinds   map[command.Kind]bool
	codes   map[api.Code]bool
	causes  map[api.Cause]bool
}

func (c *coverage) addLog() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.missing--
}

func (c *coverage) add(commands []command.Command, a *Applied) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, x := range commands {
		c.kinds[x.Kind()] = true
	}
	for _, r := range a.Results {
		c.codes[r.Code], c.causes[r.Cause] = true, true
		for _, v := range r.Items {
			c.codes[v.Code], c.causes[v.Cause] = true, true
		}
	}
	for _, e := range a.Effects {
		c.codes[e.Code] = true
	}
}

// check reports each command, code and cause of a release that no log has. The machine never
// answers Unsupported.
func (c *coverage) check(t *testing.T, r release) {
	t.Helper()
	if c.missing > 0 {
		t.Logf("%d logs failed or were not replayed: commands and codes are not counted", c.missing)
		return
	}
	for k := command.KindLeader; k <= r.lastKind; k++ {
		if !c.kinds[k] {
			t.Errorf("no log has a command of kind %d", k)
		}
	}
	for code := api.CodeOK; code <= api.CodeDeadLettered; code++ {
		if !c.codes[code] && code != api.CodeUnsupported {
			t.Errorf("no log has the code %s", codeNames[code])
		}
	}
	for cause, name := range causeNames {
		if !c.causes[cause] && cause <= r.lastCause && !slices.Contains(r.without, cause) {
			t.Errorf("no log has the cause %s", name)
		}
	}
}
