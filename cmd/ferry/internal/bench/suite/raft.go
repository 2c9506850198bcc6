package suite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/raftalone"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

// raftGroup is three processes of package raftalone.
type raftGroup []*replica

type replica struct {
	*nodes.Process
	in       io.Closer // its end ends the process
	requests *json.Encoder
	answers  *json.Decoder
}

func startRaft(ctx context.Context, o Options) (g raftGroup, err error) {
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("raft alone: %w", err), g.stop())
		}
	}()
	peers := make([]string, 3)
	for i := range peers {
		if _, peers[i], err = ports.Free(); err != nil {
			return nil, err
		}
	}
	for i := range peers {
		r, err := startReplica(o, i, peers)
		if err != nil {
			return g, err
		}
		g = append(g, r)
	}
	for deadline := time.Now().Add(startMax); ; time.Sleep(pollTime) {
		if _, err = g.leader(); err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			return g, err
		}
	}
}

func startReplica(o Options, self int, peers []string) (*replica, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program, "raft-alone", "--self", fmt.Sprint(self),
		"--peers", strings.Join(peers, ","), "--data", o.Dir, "--log-store", o.LogStore)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p, err := nodes.Start(cmd, filepath.Join(o.Dir, fmt.Sprintf("raft-alone-%d.log", self)))
	if err != nil {
		return nil, err
	}
	return &replica{p, in, json.NewEncoder(in), json.NewDecoder(out)}, nil
}

func (r *replica) exchange(q raftalone.Request) (answer raftalone.Answer, err error) {
	if err := r.requests.Encode(q); err != nil {
		return answer, err
	}
	return answer, r.answers.Decode(&answer)
}

// pollTime is the time between two looks for a leader.
const pollTime = 50 * time.Millisecond

var errNoLeader = errors.New("no leader yet")

func (g raftGroup) leader() (*replica, error) {
	for _, r := range g {
		answer, err := r.exchange(raftalone.Request{Kind: "status"})
		if err != nil {
			return nil, err
		}
		if answer.Leader {
			return r, nil
		}
	}
	return nil, errNoLeader
}

// measure sends a request to the leader, which measures.
func (g raftGroup) measure(kind string, size, rate int, d time.Duration) (answer raftalone.Answer, err error) {
	leader, err := g.leader()
	if err == nil {
		answer, err = leader.exchange(raftalone.Request{Kind: kind, Size: size, Rate: rate, Duration: d})
	}
	if err == nil && answer.Error != "" {
		err = errors.New(answer.Error)
	}
	if err != nil {
		return answer, fmt.Errorf("raft alone, %s of %d bytes: %w", kind, size, err)
	}
	return answer, nil
}

func (g raftGroup) stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopMax)
	defer cancel()
	var errs []error
	for _, r := range g {
		errs = append(errs, r.in.Close(), r.Stop(ctx))
	}
	return errors.Join(errs...)
}
