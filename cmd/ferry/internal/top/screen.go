package top

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/admin/view"
)

const (
	// lookEvery is how often the size of the terminal is read. Not every system signals a change.
	lookEvery = 200 * time.Millisecond
	// patience is how long a sample may be late before the screen says so.
	patience = 2 * time.Second
)

// Control sequences of terminals.
const (
	enterScreen = "\x1b[?1049h\x1b[?25l\x1b[?7l" // second screen, no cursor, no wrapping
	leaveScreen = "\x1b[?7h\x1b[?25h\x1b[?1049l"
	home        = "\x1b[H"
	bold        = "\x1b[1m"
	reverse     = "\x1b[7m"
	plain       = "\x1b[m"
)

// Terminal is what Show needs of a terminal.
type Terminal interface {
	io.Writer
	Size() (width, height int)
	// Keys has the pressed keys. It is closed when the terminal is gone.
	Keys() <-chan string
	// Restore gives the terminal the settings that it had before.
	Restore() error
}

// Show redraws a terminal until its user quits or ctx ends, and then restores it.
func Show(ctx context.Context, t Terminal, o Options) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	readings := make(chan reading)
	var refused error
	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer stop()
		refused = watch(ctx, o, func(r reading) bool {
			select {
			case readings <- r:
			case <-ctx.Done():
			}
			return true
		})
	})
	err := redraw(ctx, t, &screen{order: o.Sort, due: time.Now(), interval: o.Interval}, readings)
	stop()
	watcher.Wait()
	return errors.Join(refused, err)
}

func redraw(ctx context.Context, t Terminal, s *screen, readings <-chan reading) (err error) {
	defer func() {
		_, left := io.WriteString(t, leaveScreen)
		if restored := errors.Join(left, t.Restore()); ctx.Err() == nil { // after SIGHUP there is no terminal
			err = errors.Join(err, restored)
		}
	}()
	if _, err := io.WriteString(t, enterScreen); err != nil {
		return err
	}
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	for drawn := ""; ; {
		width, height := t.Size()
		if picture := s.picture(time.Now(), max(1, width), max(1, height)); picture != drawn {
			if _, err := io.WriteString(t, picture); err != nil {
				return err
			}
			drawn = picture
		}
		select {
		case <-ctx.Done():
			return nil
		case <-look.C:
		case r := <-readings:
			s.take(r.Top)
		case typed, open := <-t.Keys():
			if !open || s.press(typed) {
				return nil
			}
		}
	}
}

// screen is the state of what a terminal shows.
type screen struct {
	interval time.Duration
	due      time.Time // of the next frame
	frame    view.Top  // the last one with an answer
	failure  []string  // the problems of a later one without
	order    string
	first    int // the queue in the top row
	page     int // rows for queues in the last picture
}

func (s *screen) take(f view.Top) {
	if !f.Answered {
		s.failure = f.Problems
		return
	}
	s.frame, s.failure, s.due = f, nil, f.Time.Add(s.interval)
	sortQueues(s.frame.Queues, s.order)
}

// keys has the actions of the keys, by the bytes that terminals send for them. One without an action quits.
var keys = []struct {
	codes []string
	act   func(*screen)
}{
	{[]string{"q", "Q", "\x03", "\x1c"}, nil}, // also Ctrl-C and Ctrl-\
	{[]string{"s", "\x1b[C", "\x1bOC"}, func(s *screen) { s.nextOrder(1) }},
	{[]string{"S", "\x1b[D", "\x1bOD"}, func(s *screen) { s.nextOrder(-1) }},
	{[]string{"j", "\x1b[B", "\x1bOB"}, func(s *screen) { s.first++ }},
	{[]string{"k", "\x1b[A", "\x1bOA"}, func(s *screen) { s.first-- }},
	{[]string{" ", "\x1b[6~"}, func(s *screen) { s.first += s.page }},
	{[]string{"b", "\x1b[5~"}, func(s *screen) { s.first -= s.page }},
	{[]string{"\x1bOQ", "\x1bOS"}, func(*screen) {}}, // F2 and F4 are neither Q nor S
}

// press performs the keys in a text, and reports whether one of them quits.
func (s *screen) press(typed string) (quit bool) {
	for typed != "" {
		length := 1
		for _, key := range keys {
			i := slices.IndexFunc(key.codes, func(code string) bool { return strings.HasPrefix(typed, code) })
			if i < 0 {
				continue
			}
			if key.act == nil {
				return true
			}
			key.act(s)
			length = len(key.codes[i])
		}
		typed = typed[length:]
	}
	return false
}

func (s *screen) nextOrder(step int) {
	all := Orders()
	s.order, s.first = all[(slices.Index(all, s.order)+step+len(all))%len(all)], 0
	sortQueues(s.frame.Queues, s.order)
}

// picture returns the text that overwrites each cell of a terminal.
func (s *screen) picture(now time.Time, width, height int) string {
	var lines []string
	add := func(style string, texts ...string) {
		for _, text := range texts {
			lines = append(lines, fmt.Sprintf("%s%-*.*s%s", style, width, width, text, plain))
		}
	}
	if s.frame.Answered {
		add("", printable(summary(&s.frame)))
	}
	var problems []string
	for _, p := range s.problems(now) {
		problems = append(problems, Wrap(printable(p), width)...)
	}
	add(bold, problems[:min(len(problems), max(1, height/3))]...)
	footer := "q: quit"
	if s.frame.Answered {
		queues := s.frame.Queues
		s.page = max(0, height-len(lines)-3) // the head, the total and the footer
		s.first = max(0, min(s.first, len(queues)-s.page))
		visible := queues[s.first:min(len(queues), s.first+s.page)]
		rows := table(s.frame.Total, visible, width, s.order)
		add(reverse, rows[0])
		add(bold, rows[1])
		add("", rows[2:]...)
		footer += "  s: sort (by " + s.order + ")"
		if len(visible) < len(queues) {
			footer += fmt.Sprintf("  up, down: scroll (%d-%d of %d)", s.first+1, s.first+len(visible), len(queues))
		}
	}
	add("", make([]string, max(0, height-len(lines)-1))...)
	add("", footer)
	return home + strings.Join(lines[:height], "\r\n")
}

// problems returns the sentences above the table. The first says if the figures are old.
func (s *screen) problems(now time.Time) []string {
	late := s.failure != nil || now.Sub(s.due) > patience
	switch {
	case late && s.frame.Answered:
		age := now.Sub(s.frame.Time).Truncate(time.Second)
		return append([]string{fmt.Sprintf("No answer from the cluster: these figures are %v old. Still trying.", age)}, s.failure...)
	case late:
		return append([]string{"No answer from the cluster yet. Still trying."}, s.failure...)
	case !s.frame.Answered:
		return []string{"Connecting."}
	}
	return s.frame.Problems
}
