// Package doctor checks the data directory of a stopped node. For each fault it explains whether
// messages are at risk, how the next start of the node handles it, and how the operator should.
//
// It never changes a file. The checks themselves are in packages cluster/store, fsm and fsm/body,
// which also make them when a node starts. Start reading at Check. shards.go decides which directories
// are checked, group.go checks one, and explain.go has the sentences.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/server"
)

// Options select a data directory.
type Options struct {
	Data string

	// Disk returns the free disk space, and the limit below which a node refuses publishes.
	// nil: it is not checked.
	Disk func() (free, low uint64, err error)

	// Progress is called with the number of bytes that were read since its last call.
	Progress func(bytes int)
}

// ErrNoData means that the directory is not the data directory of a node.
var ErrNoData = errors.New("no data directory of a node")

// check is a running check.
type check struct {
	Options
	ctx    context.Context
	id     cluster.Identity
	known  bool // id could be read
	layout *layout.Layout
	report *Report
}

// Check checks a data directory. It returns ErrNoData, store.ErrLocked if a node uses the directory, and
// the error of the context.
func Check(ctx context.Context, o Options) (*Report, error) {
	groups, err := findGroups(o.Data)
	if err != nil {
		return nil, err
	}
	c := &check{Options: o, ctx: ctx, layout: layout.None(), report: &Report{Data: o.Data, Findings: []Finding{}}}
	var faults map[string]error
	c.id, c.known, faults = server.Identity(o.Data).Inspect()
	reasons := errors.Join(slices.Collect(maps.Values(faults))...)
	switch {
	case errors.Is(reasons, fs.ErrPermission):
		return nil, reasons
	case !c.known && len(groups) == 0 && !errors.Is(reasons, cluster.ErrIdentity):
		return nil, fmt.Errorf("%w: %s has neither identity.json nor group-0", ErrNoData, o.Data)
	}
	c.report.Node, c.report.ServerID = c.id.Name, c.id.ServerID
	lock, err := store.LockShared(o.Data)
	if errors.Is(err, store.ErrLocked) {
		return nil, c.inUse(err)
	}
	if err != nil {
		return nil, err
	}
	err = c.all(groups, faults)
	return c.report, errors.Join(err, lock.Close())
}

func (c *check) inUse(err error) error {
	node := "a node"
	if c.known {
		node = "node " + c.id.Name
	}
	return fmt.Errorf("%s is running: stop it first, or check a copy of the directory: %w", node, err)
}

// all makes all checks.
func (c *check) all(groups []uint32, identityFaults map[string]error) error {
	c.catalog()
	c.identity(identityFaults)
	for text := range strings.FieldsSeq(c.id.Stored) {
		if n, err := strconv.ParseUint(text, 10, 32); err == nil {
			groups = append(groups, uint32(n))
		}
	}
	slices.Sort(groups)
	for _, n := range slices.Compact(groups) {
		if err := c.directories(n); err != nil {
			return err
		}
	}
	deleted, _ := store.UnfinishedDeletions(c.Data) // findGroups has read the directory
	for _, path := range deleted {
		c.report.add(Finding{Kind: "incomplete", File: c.relative(path), Bytes: store.Size(path), Problem: "A crash has interrupted the deletion of this directory.", Effect: removedAtStart})
	}
	c.disk()
	c.report.conclude()
	return nil
}

// findGroups returns the groups that have a directory of any kind.
func findGroups(data string) (groups []uint32, err error) {
	entries, err := os.ReadDir(data)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, fmt.Errorf("%w: %w", ErrNoData, err)
	}
	for _, e := range entries {
		number, ok := strings.CutPrefix(e.Name(), "group-")
		number, _, _ = strings.Cut(number, ".")
		if n, err := strconv.ParseUint(number, 10, 32); ok && err == nil && e.IsDir() && !slices.Contains(groups, uint32(n)) {
			groups = append(groups, uint32(n))
		}
	}
	return groups, err
}

func (c *check) identity(faults map[string]error) {
	problem, effect := "One of the two copies of the node's identity is missing or damaged.", oneCopy
	if !c.known {
		c.report.next = fails
		problem, effect = "Both copies of the node's identity are missing or damaged.", c.noIdentity()
	}
	for _, path := range slices.Sorted(maps.Keys(faults)) {
		c.report.add(Finding{Kind: "identity", Damage: true, File: c.relative(path), Problem: problem, Detail: c.text(faults[path]), Effect: effect})
	}
	if c.id.Removed {
		c.report.next = removed
		c.report.add(Finding{Kind: "removed", File: "identity.json", Problem: "The node was removed from its cluster.", Effect: wasRemoved})
	}
}

func (c *check) disk() {
	if c.Disk == nil {
		return
	}
	free, low, err := c.Disk()
	if err != nil || free >= low {
		return
	}
	f := Finding{Kind: "disk", File: ".", Bytes: free, Problem: "Little disk space is free.", Effect: littleSpace}
	if c.report.full = free+store.ReservedForLog(c.Data) < logSpaceMin; c.report.full {
		f.Problem, f.Effect = "The disk is full, and the node has no reserve for its log.", noSpace
	}
	c.report.add(f)
}

// logSpaceMin is the space without which a node may be unable to write its log.
const logSpaceMin = 1 << 20

// relative returns a path within the data directory.
func (c *check) relative(path string) string {
	if short, err := filepath.Rel(c.Data, path); err == nil && filepath.IsLocal(short) {
		return short
	}
	return path
}

// read counts bytes, and returns an error if the check was interrupted.
func (c *check) read(bytes int) error {
	if c.Progress != nil {
		c.Progress(bytes)
	}
	return c.ctx.Err()
}

// Size returns the size of the files that Check reads.
func Size(data string) (bytes int64) {
	groups, _ := findGroups(data)
	for _, n := range groups {
		dir := server.GroupDir(data, n)
		bytes += int64(store.Size(dir) + store.Size(store.SourceDir(dir)))
	}
	return bytes
}

// isSystem reports whether a file could not be read, in contrast to damaged or missing data.
func isSystem(err error) bool {
	var path *fs.PathError
	return errors.As(err, &path) && !errors.Is(err, fs.ErrNotExist)
}

// text returns the technical reason of a finding on one line.
func (c *check) text(err error) string {
	if err == nil {
		return ""
	}
	line := strings.NewReplacer("\n", "; ", filepath.Clean(c.Data)+string(filepath.Separator), "").Replace(err.Error())
	return strings.TrimPrefix(line, store.ErrDataLost.Error()+": ")
}
