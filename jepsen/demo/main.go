// Command demo runs three nodes as separate processes, publishes a real file line by
// line, consumes it on all nodes, kills the leader on the way with SIGKILL, and accounts
// for every line.
//
// Package nodes runs the processes, package history records the operations of the
// clients, and package check accounts for them. Start reading at run in run.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

const (
	queue     = "demo"
	linesMin  = 200_000
	producers = 4
	consumers = 4
	// killAtPercent of the lines are confirmed when the leader is killed.
	killAtPercent = 40
	timeMax       = 10 * time.Minute
)

func main() {
	binary := flag.String("ferry", "bin/ferry", "the ferry program")
	lines := flag.Int("lines", linesMin, "number of lines to publish, at least")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(ctx, timeMax)
	err := start(ctx, *binary, *lines)
	cancel()
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

// start starts a cluster and runs the demo on it. It leaves no process and no file.
func start(ctx context.Context, binary string, lines int) (err error) {
	dir, err := os.MkdirTemp("", "ferry-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	file, err := makeFile(ctx, dir, lines)
	if err != nil {
		return err
	}
	fmt.Printf("a file of %d lines (%.1f MiB) from the Go standard library\n", len(file.lines), float64(file.bytes)/(1<<20))

	cluster, err := nodes.NewCluster(nodes.Options{Binary: binary, Dir: dir})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	if err := cluster.Start(ctx); err != nil {
		return err
	}
	for _, n := range cluster.Nodes() {
		fmt.Printf("node %s, process %d, %s\n", n.Name, n.Pid(), n.Addr)
	}
	admin, err := client.Dial(ctx, cluster.URL(0))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, admin.Close()) }()
	if err := admin.CreateQueue(ctx, queue, client.QueueSettings{}); err != nil {
		return err
	}
	d := &demo{file: file, cluster: cluster, admin: admin, rec: history.NewRecorder()}
	return d.run(ctx)
}

// totals are the results of the accounting.
type totals struct {
	published, confirmed, consumed, redelivered int64
	lost, duplicated                            int64
}

// account checks that every line was consumed once, and that the counters of the queue
// agree with its clients.
func account(run *history.Run, lines int64) (t totals, err error) {
	verdicts := check.All(run, []check.Checker{
		check.Accounting{Workload: queue, Floors: check.AccountingFloors{Confirmed: lines, Delivered: lines, Settled: lines}},
		check.Conservation{Workload: queue, Floors: check.ConservationFloors{Replicas: 1, Queues: 1, Published: lines}},
	})
	for _, v := range verdicts {
		if v.Result != check.Valid {
			err = errors.Join(err, errors.New(v.String()))
		}
	}
	messages := verdicts[0]
	seen := map[string]int64{}
	for _, c := range messages.Checked {
		seen[c.Name] = c.Seen
	}
	t = totals{
		published: messages.Notes["attempted"], confirmed: seen["confirmed"], consumed: seen["delivered"],
		redelivered: seen["redelivered"], lost: messages.Found[check.KindLost],
	}
	for _, kind := range []string{check.KindDuplicated, check.KindRepeated, check.KindShared, check.KindFlag, check.KindAfterAck} {
		t.duplicated += messages.Found[kind]
	}
	return t, err
}

// report prints the totals. The last line is for programs.
func (d *demo) report(run *history.Run, info client.QueueInfo, gap time.Duration) error {
	run.Replicas = []history.Replica{{Node: "the leader", Queues: []history.Queue{workload.QueueOf(info)}}}
	run.Ops, run.Ended = d.rec.Ops(), d.rec.Now()
	t, err := account(run, int64(len(d.file.lines)))
	result := "ok"
	if err != nil {
		result = "FAILED"
	}
	fmt.Printf("demo: published=%d confirmed=%d consumed=%d redelivered=%d lost=%d duplicated=%d gap_ms=%d %s\n",
		t.published, t.confirmed, t.consumed, t.redelivered, t.lost, t.duplicated, gap.Milliseconds(), result)
	return err
}
