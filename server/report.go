package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/internal/sys/diskspace"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	requestReport = "warnings"             // answered with a report
	reportTimeout = 300 * time.Millisecond // a frozen node must not hold up the status
)

// report is what a node says about itself and the disks of its followers, for the status of the cluster.
type report struct {
	Warnings []api.NodeWarning `body:"required"`
	Usage    api.NodeUsage
}

// onReport answers requestReport.
func (n *node) onReport(context.Context, string, []byte) ([]byte, error) {
	return transport.Marshal(&report{append(n.warnings(), n.lowDiskWarnings()...), usageOf(n)}), nil
}

// usageOf measures a node. A value that the system does not report stays 0.
func usageOf(n *node) api.NodeUsage {
	live, _ := liveHeap()
	u := api.NodeUsage{
		Node: n.conf.Node, UptimeMs: uint64(time.Since(n.started).Milliseconds()),
		MemoryBytes: uint64(live), MemoryLimit: uint64(memoryLimit(n.conf)), OpenFilesLimit: uint64(openFilesMax()),
		DiskFull: n.disk.freeDisk().BeforeAlarm == 0, Zone: n.conf.Zone,
	}
	if free, total, err := diskspace.Of(n.conf.Data); err == nil {
		u.DiskFree, u.DiskTotal = free, total
	}
	if open, err := countOpenFiles(); err == nil {
		u.OpenFiles = uint64(open)
	}
	return u
}

// reportsOf returns the warnings and the usage of the nodes that answer in time.
func (a admin) reportsOf(ctx context.Context, nodes []string) (warnings []api.NodeWarning, usage []api.NodeUsage) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	reports := make([]report, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() {
			var r report
			if body, err := a.node.Peers().Request(ctx, node, requestReport, nil); err == nil && transport.Unmarshal(body, &r) == nil {
				reports[i] = r
			}
		})
	}
	asking.Wait()
	for _, r := range reports {
		warnings, usage = append(warnings, r.Warnings...), append(usage, r.Usage)
	}
	warnings = slices.DeleteFunc(warnings, func(w api.NodeWarning) bool { // a full disk is a problem of its own
		return w.Kind == warningLowOnDisk && slices.ContainsFunc(usage, func(u api.NodeUsage) bool { return u.Node == w.Node && u.DiskFull })
	})
	return withoutRepeats(warnings), slices.DeleteFunc(usage, func(u api.NodeUsage) bool { return u.Node == "" })
}
