package server

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
	"github.com/ferrymq/ferrymq/internal/sys/wholefile"
)

// A new queue may get its weights, labels or dead-letter target in a second step, but a start changes no queue
// that exists. So the node records which queues it is about to create, and completes them after an interruption.

func (s *setup) creatingMark() string { return filepath.Join(s.conf.Data, "definitions-creating") }

// recordNewQueues records the missing queues that may need several steps. It returns those of interrupted attempts.
func (s *setup) recordNewQueues(ctx context.Context, conn *client.Conn) (begun []string, _ error) {
	mark, _ := os.ReadFile(s.creatingMark())
	begun = strings.Fields(string(mark))
	missing := map[string]bool{}
	for _, q := range s.file.Queues {
		if len(q.Tenants) > 0 || q.Topic != "" || q.Options.DeadLetterTarget != "" || q.Options.DeadLetterRoute != nil {
			missing[q.Name] = true
		}
	}
	if len(missing) == 0 {
		return begun, nil
	}
	for q, err := range conn.Queues(ctx, s.file.Prefix) {
		if err != nil {
			return nil, err
		}
		delete(missing, q.Name)
	}
	for _, name := range begun {
		delete(missing, name)
	}
	if len(missing) == 0 {
		return begun, nil
	}
	all := append(slices.Collect(maps.Keys(missing)), begun...)
	if err := wholefile.Write(s.creatingMark(), []byte(strings.Join(all, "\n")), 0o600); !shortage.OfSpace(err) {
		return begun, err
	}
	return begun, nil
}

// completeQueues makes the later steps of the begun queues. It leaves out a queue that differs from the file in
// more, because an operator has changed it, and deletes no message. warnOfDifferences reports the rest.
func (s *setup) completeQueues(ctx context.Context, conn *client.Conn, begun []string) error {
	plan, err := s.applyQueues(ctx, conn, begun, definitions.Options{DryRun: true})
	var incomplete []string
	for _, c := range plan.Changes {
		if !slices.ContainsFunc(c.Differences, func(d definitions.Difference) bool { return !isLaterStep(d) }) {
			incomplete = append(incomplete, c.Name)
		}
	}
	if err == nil {
		plan, err = s.applyQueues(ctx, conn, incomplete, definitions.Options{DryRun: true})
	}
	if err == nil && len(plan.Losses) == 0 {
		_, err = s.applyQueues(ctx, conn, incomplete, definitions.Options{})
	}
	if _, isMistake := errors.AsType[*definitions.Error](err); err != nil && !isMistake {
		return err
	}
	return os.RemoveAll(s.creatingMark())
}

// isLaterStep reports whether a difference only adds a weight, a label or a dead-letter target.
func isLaterStep(d definitions.Difference) bool {
	key, _, _ := strings.Cut(d.Key, ".")
	return d.From == "" && (key == "tenants" || key == "labels" || strings.HasPrefix(key, "dead-letter-"))
}

// applyQueues applies only the named queues of the file.
func (s *setup) applyQueues(ctx context.Context, conn *client.Conn, names []string, o definitions.Options) (definitions.Result, error) {
	if len(names) == 0 {
		return definitions.Result{}, nil
	}
	slices.Sort(names)
	d := *s.file
	d.Shards, d.Topics, d.Exchanges, d.Bindings, d.Schedules, d.Vhosts, d.Policies = nil, nil, nil, nil, nil, nil, nil
	d.Histories = nil
	d.Queues = slices.DeleteFunc(slices.Clone(d.Queues), func(q definitions.Queue) bool {
		_, named := slices.BinarySearch(names, q.Name)
		return !named
	})
	return definitions.Apply(ctx, conn, &d, o)
}
