// Package usage measures what the nodes of a run use, and records what becomes of them: their
// memory, open files and disk space, their crashes and rebuilds, and the state of their directories.
//
// It starts and stops no node, and only records: check.Resources judges. Start reading at Node,
// then Cluster.
package usage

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

// Node is a node that is measured. One goroutine at a time may use it.
type Node struct {
	*nodes.Node
	Record history.NodeUse

	diskUsed  func() int64
	meter     meter
	following sync.WaitGroup
	servers   map[uint32]string // by group, when the cluster was whole last
}

// NewNode returns a node whose disk has diskUsed bytes in use.
func NewNode(n *nodes.Node, diskUsed func() int64) *Node {
	return &Node{Node: n, Record: history.NodeUse{Node: n.Name}, diskUsed: diskUsed}
}

// Follow measures a process of the node until it ends.
func (n *Node) Follow(p *nodes.Process) { n.following.Go(func() { n.meter.follow(p) }) }

// Wait waits until the processes that are followed have ended.
func (n *Node) Wait() { n.following.Wait() }

// sawServers records the server IDs that the node has in a whole cluster, by group.
func (n *Node) sawServers(servers map[uint32]string) {
	for group, id := range servers {
		if was := n.servers[group]; was != "" && was != id {
			n.Record.Rebuilt = append(n.Record.Rebuilt, id)
		}
	}
	n.servers = servers
}

// AllowRebuild lets the node have new server IDs when the cluster is whole again.
func (n *Node) AllowRebuild() { n.servers = nil }

// crashesMax bounds the crashes that are recorded of a node.
const crashesMax = 5

// NoteCrash records that the process has ended without a cause.
func (n *Node) NoteCrash(err error) {
	if len(n.Record.Crashes) < crashesMax {
		n.Record.Crashes = append(n.Record.Crashes, fmt.Sprintf("%v: %s", err, n.lastLine()))
	}
}

// Reserve returns the bytes of the files with which the node holds space for a full disk.
func (n *Node) Reserve() (bytes int64) {
	files, _ := os.ReadDir(filepath.Join(n.Data, "reserve")) // a node may have none
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

// lastLine returns the last line of the node's log, for the text of a problem.
func (n *Node) lastLine() []byte {
	tail := bytes.TrimSpace([]byte(n.Tail()))
	return tail[bytes.LastIndexByte(tail, '\n')+1:]
}

// askWithin bounds a request to a node.
const askWithin = 2 * time.Second

// Answers reports whether a page of the node's HTTP port has the status 200.
func (n *Node) Answers(ctx context.Context, page string) bool {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.HTTP()+page, nil)
	if err != nil {
		return false
	}
	request.Close = true // an idle connection would count as an open file of the node
	response, err := http.DefaultClient.Do(request)
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// examine records the verdict of `ferry doctor` on the stopped node, and returns its output.
func (n *Node) examine(ctx context.Context, binary string) ([]byte, error) {
	out, failed := exec.CommandContext(ctx, binary, "doctor", "--data", n.Data, "-o", "json").Output() // fails if it finds damage
	var report struct{ Verdict string }
	if err := json.Unmarshal(out, &report); err != nil {
		return out, fmt.Errorf("ferry doctor on %s: %w", n.Name, errors.Join(failed, err))
	}
	n.Record.Doctor = report.Verdict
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
