//go:build linux

package storage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// machine is a node with its disk. It is used from one goroutine.
type machine struct {
	*nodes.Node
	disk  disk
	meter meter
	use   history.NodeUse

	up       bool   // the run has started the process, and has not seen it end
	serverID string // when the cluster was whole last; "": the node may get a new one
}

// start starts the node unless it runs.
func (m *machine) start() error {
	if m.noteEnd(); m.Running() {
		return nil
	}
	m.up = true
	return m.Start()
}

// kill ends the node with SIGKILL.
func (m *machine) kill() error {
	m.noteEnd()
	m.up = false
	return m.Kill()
}

// stop ends the node cleanly.
func (m *machine) stop(ctx context.Context) {
	if m.noteEnd(); !m.up {
		return
	}
	m.up = false
	if err := m.Stop(ctx); err != nil {
		m.noteCrash(err)
	}
}

// crashesMax bounds the crashes that are recorded of a node.
const crashesMax = 5

// noteEnd records that the process has ended by itself. No fault excuses that.
func (m *machine) noteEnd() {
	if m.up && !m.Running() {
		m.up = false
		m.noteCrash(m.Process().Err())
	}
}

func (m *machine) noteCrash(err error) {
	if len(m.use.Crashes) < crashesMax {
		m.use.Crashes = append(m.use.Crashes, fmt.Sprintf("%v: %s", err, m.lastLine()))
	}
}

// reserve returns the bytes of the files with which the node holds space for a full disk.
func (m *machine) reserve() (bytes int64) {
	files, _ := os.ReadDir(filepath.Join(m.Data, "reserve")) // older programs have none
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

// lastLine returns the last line of the node's log, for the text of a problem.
func (m *machine) lastLine() []byte {
	tail := bytes.TrimSpace([]byte(m.Tail()))
	return tail[bytes.LastIndexByte(tail, '\n')+1:]
}

// wipe kills the node and gives it an empty disk.
func (m *machine) wipe() error {
	if err := m.kill(); err != nil {
		return err
	}
	m.serverID, m.use.Damaged = "", false
	return m.disk.replace()
}

// sawServer records the server ID that the node has in a whole cluster.
func (m *machine) sawServer(id string) {
	if m.serverID != "" && m.serverID != id {
		m.use.Rebuilt = append(m.use.Rebuilt, id)
	}
	m.serverID = id
}

// askWithin bounds a request to a node.
const askWithin = 2 * time.Second

// answers reports whether a page of the node's HTTP port has the status 200.
func (m *machine) answers(ctx context.Context, page string) bool {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.HTTP()+page, nil)
	if err != nil {
		return false
	}
	request.Close = true // an idle connection would count as an open file of the node
	response, err := http.DefaultClient.Do(request)
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// examine records the verdict of `ferry doctor` on the stopped node, and returns its output.
func (m *machine) examine(ctx context.Context, binary string) ([]byte, error) {
	out, failed := exec.CommandContext(ctx, binary, "doctor", "--data", m.Data, "-o", "json").Output() // fails if it finds damage
	var report struct{ Verdict string }
	if err := json.Unmarshal(out, &report); err != nil {
		return out, fmt.Errorf("ferry doctor on %s: %w", m.Name, errors.Join(failed, err))
	}
	m.use.Doctor = report.Verdict
	return out, nil
}

// meter has the peaks of the memory and the open files of a node's processes. It is safe for
// concurrent use.
type meter struct {
	mu            sync.Mutex
	memory, files int64
}

// meterEvery is the interval between two measurements of a process.
const meterEvery = 50 * time.Millisecond

// follow measures a process until it ends.
func (m *meter) follow(p *nodes.Process) {
	tick := time.NewTicker(meterEvery)
	defer tick.Stop()
	for {
		select {
		case <-p.Done():
			return
		case <-tick.C:
			m.measure(p.Pid())
		}
	}
}

// measure ignores errors: they mean that the process has ended.
func (m *meter) measure(pid int) {
	proc := "/proc/" + strconv.Itoa(pid)
	files, _ := os.ReadDir(proc + "/fd")
	status, _ := os.ReadFile(proc + "/status")
	var kib int64
	if _, rest, found := bytes.Cut(status, []byte("RssAnon:")); found {
		_, _ = fmt.Sscan(string(rest), &kib)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.memory, m.files = max(m.memory, kib<<10), max(m.files, int64(len(files)))
}

func (m *meter) peaks() (memory, files int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.memory, m.files
}
