package server

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/config"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
	"github.com/ferrymq/ferrymq/internal/sys/wholefile"
	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	setupPause = 500 * time.Millisecond // between two attempts
	// setupRefusalsMax equal refusals in a row fail the start. Fewer may come from another node that applies
	// the same file, or from a new cluster that is raising its machine version.
	setupRefusalsMax = 5
	// setupAgainLimit bounds the time for a file that the node has applied before.
	setupAgainLimit = 15 * time.Second
)

var errSettingUp = errors.New("this node is applying its definitions")

// setup creates what a node must have before it is ready: the definitions of --definitions, and the first
// users (setupusers.go). It is a client with the rights of the built-in administrator. Every step can be
// repeated, also by several nodes at once.
type setup struct {
	conf   *config.Config
	log    *slog.Logger
	file   *definitions.Document // empty without --definitions
	digest [sha256.Size]byte     // of the file
	closes bool                  // it has users for a cluster that may still be open to all

	done   chan struct{} // closed after a success, or if there is nothing to do
	failed chan error    // gets one value otherwise
}

// newSetup reads the file of definitions, and returns the mistakes that need no cluster.
func newSetup(c *config.Config, log *slog.Logger) (*setup, error) {
	s := &setup{conf: c, log: log, file: &definitions.Document{}, done: make(chan struct{}), failed: make(chan error, 1)}
	if c.Definitions != "" {
		if err := s.read(); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrDefinitions, err)
		}
	} else if c.Dev.Credentials == "" {
		close(s.done)
	}
	s.closes = s.hasUsers() && !hasUsersMark(c)
	return s, nil
}

func (s *setup) read() error {
	path := s.conf.Definitions
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return fmt.Errorf("%s is a folder, not a file; Docker mounts a new folder if the file is missing on the host", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	data, err := io.ReadAll(io.LimitReader(f, definitions.MaxBytes+1))
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	s.digest = sha256.Sum256(data)
	if s.file, err = definitions.Read(path, data); err != nil || len(s.file.LeftOut) == 0 {
		return err
	}
	first := s.file.LeftOut[0]
	return fmt.Errorf("%s:%d: %s (%d left out: see ferry apply --strict --dry-run)", path, first.Line, first.Text, len(s.file.LeftOut))
}

func (s *setup) pending() bool {
	select {
	case <-s.done:
		return false
	default:
		return true
	}
}

// keepsOut reports whether native clients and the console must wait like the doors, because they would be
// administrators until the users exist. Otherwise an operator can look at a node whose setup waits.
func (s *setup) keepsOut() bool { return s.closes && s.pending() }

// run reports its result on done or failed, unless ctx ends. It waits while the cluster is unavailable.
func (s *setup) run(ctx context.Context, node httpAccess, ready func() error) {
	if !s.pending() {
		return
	}
	for last, repeats := "", 0; awaitSuccess(ctx, ready) == nil; sleep(ctx, setupPause) {
		err := s.attempt(ctx, node)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			close(s.done)
			return
		case err.Error() != last:
			last, repeats = err.Error(), 0
		}
		if repeats++; isUnavailable(err) && repeats == 1 {
			s.log.Warn("the definitions wait for the cluster", "error", err)
		} else if !isUnavailable(err) && repeats == setupRefusalsMax {
			s.failed <- fmt.Errorf("%w: %w", ErrDefinitions, err)
			return
		}
	}
}

func isUnavailable(err error) bool {
	return slices.ContainsFunc([]error{client.ErrNoLeader, client.ErrBusy, client.ErrTimeout, client.ErrShuttingDown,
		client.ErrUnknownOutcome, context.DeadlineExceeded}, func(cause error) bool { return errors.Is(err, cause) })
}

func (s *setup) attempt(ctx context.Context, node httpAccess) error {
	conn, err := node.connect(ctx, access.Principal{User: access.AdminUser}, broker.DoorTCP, s.conf.Advertise, client.WithName("setup of "+s.conf.Node))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // it has no unfinished operation
	if err := s.applyFile(ctx, conn); err != nil {
		return err
	}
	return s.setUsers(ctx, conn, node.Rules)
}

// applyFile creates what the cluster lacks. A file that the node has applied before never prevents its
// start: one shard without a leader, or a full disk, would keep the programs from all other queues.
func (s *setup) applyFile(ctx context.Context, conn *client.Conn) error {
	if s.conf.Definitions == "" {
		return nil
	}
	mark := filepath.Join(s.conf.Data, "definitions-applied")
	if applied, _ := os.ReadFile(mark); !bytes.Equal(applied, s.digest[:]) {
		if err := s.createMissing(ctx, conn); err != nil {
			return err
		}
		if err := wholefile.Write(mark, s.digest[:], 0o600); !shortage.OfSpace(err) {
			return err
		}
		return nil // the next start applies the file again
	}
	ctx, cancel := context.WithTimeout(ctx, setupAgainLimit)
	defer cancel()
	if err := s.createMissing(ctx, conn); err != nil {
		s.log.Warn("the definitions were applied at an earlier start, but not at this one: see ferry apply --dry-run", "error", err)
	}
	return nil
}

func (s *setup) createMissing(ctx context.Context, conn *client.Conn) error {
	// This gives a new cluster time to raise its version. Apply reports what an older one cannot do.
	_ = conn.RequireMachineVersion(ctx, int(command.VersionCurrent))
	result, err := definitions.Apply(ctx, conn, s.file, definitions.Options{OnlyMissing: true})
	if err != nil {
		return err
	}
	s.logNotes(result.Notes)
	s.log.Info("definitions applied", "file", s.conf.Definitions, "created", len(result.Changes))
	return nil
}

func (s *setup) logNotes(notes []string) {
	for _, note := range notes {
		s.log.Warn("a note on the definitions", "note", note)
	}
}
