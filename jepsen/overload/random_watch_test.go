//go:build e2e && long && linux

package overload

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// watch records what an operator sees of a random overload: the status, the metrics and the processes.
type watch struct {
	*service
	began   time.Time
	stalled time.Duration // of the machine, before that

	mu       sync.Mutex
	seen     sights
	timeline []string

	answered time.Time // the last status; only lookAtStatus uses it
}

type sights struct {
	held, paced, alarm time.Time // when each was first seen
	alarmSince         time.Time // zero while there is no alarm
	longestAlarm       time.Duration
	mostHeld           int // queues
	mostPaced          int
	cpu                time.Duration // of all nodes
	peakMiB, liveMiB   int           // of the fullest node
}

const rowEvery = 4 * time.Second

// startWatch watches until dismissClients. The end of a node ends the clients.
func startWatch(v *service) *watch {
	w := &watch{service: v, began: time.Now(), answered: time.Now(), stalled: stalledTime()}
	every := func(pause time.Duration, look func()) {
		v.background(func() error {
			for ctx := v.ctx; sleep(ctx, pause); {
				look()
			}
			return nil
		})
	}
	every(100*time.Millisecond, w.lookAtProcesses)
	every(time.Second, w.lookAtStatus)
	every(rowEvery, w.addRow)
	return w
}

func (w *watch) sights() sights {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen
}

func (w *watch) update(change func(*sights)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change(&w.seen)
}

func noteFirst(first *time.Time, seen bool) {
	if seen && first.IsZero() {
		*first = time.Now()
	}
}

func (w *watch) lookAtProcesses() {
	for _, n := range w.cluster.Nodes() {
		mib := anonMiB(n)
		w.update(func(s *sights) { s.peakMiB = max(s.peakMiB, mib) })
		if !n.Running() {
			w.cancel(nodes.ErrExited)
		}
	}
}

// lookAtStatus fails the load if the status has no answer for so long that it could hide a lasting alarm.
func (w *watch) lookAtStatus() {
	ctx, cancel := context.WithTimeout(w.ctx, lastingAlarm)
	defer cancel()
	info, err := w.admin.Cluster(ctx)
	if err != nil {
		if time.Since(w.answered) >= lastingAlarm {
			w.cancel(fmt.Errorf("no status for %v: %w", lastingAlarm, err))
		}
		return
	}
	w.answered = time.Now()
	g := info.Groups[0]
	w.update(func(s *sights) {
		noteFirst(&s.held, len(g.Held) > 0)
		noteFirst(&s.alarm, len(g.Alarms) > 0)
		if noteFirst(&s.alarmSince, true); len(g.Alarms) == 0 {
			s.alarmSince = time.Time{}
		} else {
			s.longestAlarm = max(s.longestAlarm, time.Since(s.alarmSince))
		}
	})
}

var alarmMetric = regexp.MustCompile(`\nferry_broker_alarm\{alarm="(\w+)".*\} 1`)

func (w *watch) addRow() {
	var live, anon []int
	var alarms []string
	var held, paced, faults int
	var cpu time.Duration
	for _, n := range w.cluster.Nodes() {
		ctx, cancel := context.WithTimeout(w.ctx, rowEvery)
		l := newWebLink(addresses{api: n.HTTP()}, dial)
		answer, _ := l.call(ctx, http.MethodGet, "/metrics", http.Header{}, nil) // the row then has zeros
		l.close()
		cancel()
		text := string(answer)
		used, missed := usageOf(n)
		cpu, faults = cpu+used, faults+missed
		live, anon = append(live, int(numberAfter(text, "\nferry_server_memory_live_bytes "))>>20), append(anon, anonMiB(n))
		held, paced = max(held, strings.Count(text, "\nferry_queue_held{")), max(paced, strings.Count(text, "\nferry_queue_paced{"))
		for _, match := range alarmMetric.FindAllStringSubmatch(text, -1) {
			alarms = append(alarms, n.Name+":"+match[1])
		}
	}
	w.update(func(s *sights) {
		noteFirst(&s.paced, paced > 0)
		s.cpu = max(s.cpu, cpu)
		s.mostHeld, s.mostPaced, s.liveMiB = max(s.mostHeld, held), max(s.mostPaced, paced), max(s.liveMiB, slices.Max(live))
	})
	w.mark(fmt.Sprintf("live %3v anon %3v MiB, held %3d, paced %3d, jobs %6d, failed %7d, done %6d, CPU %2.0f s, page faults %d, alarms %v",
		live, anon, held, paced, w.jobs.confirmed.Load(), w.failed.Load(), w.jobs.done.Load(), cpu.Seconds(), faults, alarms))
}

// usageOf returns the processor time of a node, and how many pages it had to read again. They tell a node that
// is busy or short of memory from one that waits for a busy machine.
func usageOf(n *nodes.Node) (cpu time.Duration, majorFaults int) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.Pid())) // none if it has ended
	if f := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:])); len(f) > 12 {
		number := func(i int) int { return int(numberAfter(f[i], "")) }
		return time.Duration(number(11)+number(12)) * 10 * time.Millisecond, number(9)
	}
	return 0, 0
}

// stalledTime returns for how long any process of the machine has waited for a core, or 0 if the kernel does not say.
func stalledTime() time.Duration {
	text, _ := os.ReadFile("/proc/pressure/cpu")
	return time.Duration(numberAfter(string(text), "total=")) * time.Microsecond
}

// busy returns the percentage of the time so far in which a process has waited for a core.
func (w *watch) busy() int { return int(100 * (stalledTime() - w.stalled) / time.Since(w.began)) }

// mark adds a line to the timeline.
func (w *watch) mark(line string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timeline = append(w.timeline, fmt.Sprintf("%s %3.0f s  %s", time.Now().Format(time.TimeOnly), time.Since(w.began).Seconds(), line))
}

var alarmLine = regexp.MustCompile(` alarm".*on=true`)

// loggedAlarms also counts short alarms, and those of followers.
func (w *watch) loggedAlarms() (count int) {
	for _, n := range w.cluster.Nodes() {
		text, _ := os.ReadFile(n.Log)
		count += len(alarmLine.FindAll(text, -1))
	}
	return count
}
