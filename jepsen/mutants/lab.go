package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// buildLimit bounds the build of a copy; the cache is shared with all others.
const buildLimit = 10 * time.Minute

// lab tries mutants, one after the other.
type lab struct {
	root  string // of the checkout
	limit time.Duration
	build bool
	keep  bool
	out   io.Writer
	known map[string]bool // whether a run is green on the unchanged tree

	shared string // directory of the copy for Go tests; "": none
}

// mutantResult is the result of a mutant.
type mutantResult struct {
	mutant
	fate  status
	kinds []string      // expected problems that were reported, or tests that failed
	seen  time.Duration // from the start of its run to the first report
	took  time.Duration // the whole run
	note  string        // why it was not caught
}

type status string

const (
	killed      status = "killed"
	built       status = "built"
	survived    status = "survived"
	unsound     status = "the run is red without it"
	otherwise   status = "failed otherwise"
	tooLong     status = "out of time"
	notApplied  status = "does not apply"
	notBuilt    status = "does not build"
	interrupted status = "interrupted"
)

func (e mutantResult) fine() bool { return e.fate == killed || e.fate == built }

func (e mutantResult) String() string {
	s := fmt.Sprintf("%s: %s", e.mutant, e.fate)
	if e.fate == killed {
		s += fmt.Sprintf(" by %s after %s, run of %s", strings.Join(e.kinds, ", "), seconds(e.seen), seconds(e.took))
	}
	if e.note != "" {
		s += "\n" + indent(e.note)
	}
	return s
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

func indent(s string) string {
	return "    " + strings.ReplaceAll(strings.TrimRight(s, "\n"), "\n", "\n    ")
}

// try makes a mutant and runs it. It removes all files, except those of a mutant
// that was not caught and is to be kept.
func (l *lab) try(ctx context.Context, m mutant) (e mutantResult) {
	if m.byTest() {
		return l.tryTest(ctx, m)
	}
	e = mutantResult{mutant: m}
	dir, err := os.MkdirTemp("", "ferry-mutant-")
	if err != nil {
		e.fate, e.note = notApplied, err.Error()
		return e
	}
	defer func() {
		if ctx.Err() != nil {
			e.fate = interrupted
		}
		if l.keep && !e.fine() {
			e.note += "\nkept in " + dir
			return
		}
		if err := os.RemoveAll(dir); err != nil {
			e.note += "\n" + err.Error()
		}
	}()
	tree := filepath.Join(dir, "tree")
	if e.fate, e.note = l.make(ctx, m, tree); e.fate != built || l.build {
		return e
	}
	fmt.Fprintf(l.out, "%s: %s\n", m, strings.Join(m.caughtBy, " "))
	l.run(ctx, &e, dir, tree)
	return e
}

// greenWithout makes the run of a mutant on the unchanged tree, once: if it is red there,
// it would seem to catch every mutant.
func (l *lab) greenWithout(ctx context.Context, m mutant) bool {
	run := strings.Join(m.caughtBy, " ")
	if m.byTest() {
		run += " " + strings.Join(m.expect, " ") // which must exist
	}
	green, known := l.known[run]
	if !known {
		e := l.try(ctx, mutant{number: "00", name: "none", caughtBy: m.caughtBy, expect: m.expect})
		green = e.fate == survived
		l.known[run] = green
		if green {
			fmt.Fprintf(l.out, "%s: green after %s\n", e.mutant, seconds(e.took))
		} else {
			fmt.Fprintf(l.out, "%s: RED\n%s\n", e.mutant, indent(e.String()))
		}
	}
	return green
}

// make copies the tree, applies the patch, if there is one, and builds the program.
func (l *lab) make(ctx context.Context, m mutant, tree string) (status, string) {
	fmt.Fprintf(l.out, "%s: building\n", m)
	if err := copyTree(ctx, l.root, tree); err != nil {
		return notApplied, err.Error()
	}
	if m.path != "" {
		if text, err := apply(ctx, tree, m.path); err != nil {
			return notApplied, text + err.Error()
		}
	}
	ctx, cancel := context.WithTimeout(ctx, buildLimit)
	defer cancel()
	// With -trimpath, unchanged packages come from the cache.
	cmd := command(ctx, tree, "go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", filepath.Join("bin", "ferry"), "./cmd/ferry")
	if text, err := cmd.CombinedOutput(); err != nil {
		return notBuilt, string(text) + err.Error()
	}
	return built, ""
}

// run runs the command that must catch the mutant, and checks the result.
func (l *lab) run(ctx context.Context, e *mutantResult, dir, tree string) {
	scratch := filepath.Join(dir, "tmp")
	if err := os.MkdirAll(scratch, 0o755); err != nil {
		e.fate, e.note = otherwise, err.Error()
		return
	}
	ctx, cancel := context.WithTimeout(ctx, l.limit)
	defer cancel()
	ferry := filepath.Join(tree, "bin", "ferry")
	report := filepath.Join(dir, "report")
	cmd := command(ctx, tree, ferry, append(slices.Clone(e.caughtBy[1:]), "--dir", report)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+scratch, "FERRY_BINARY="+ferry)
	w := newWatch(problems(e.expect))
	cmd.Stdout, cmd.Stderr = w, w
	err := cmd.Run()
	e.took = time.Since(w.began)
	if ctx.Err() != nil {
		reap(cmd)
	}
	l.evaluate(e, w, report, err, ctx.Err() != nil)
}

// evaluate sets the result of a run that has ended.
func (l *lab) evaluate(e *mutantResult, w *watch, report string, err error, late bool) {
	found, unread := verdicts(report)
	kinds, seen := w.end()
	if len(kinds) == 0 {
		seen = e.took // only verdicts count, and they come last
	}
	for _, kind := range e.expect {
		if found[kind] > 0 || slices.Contains(kinds, kind) {
			e.kinds = append(e.kinds, kind)
		}
	}
	switch {
	case late:
		e.fate = tooLong
	case err == nil:
		e.fate = survived
	case len(e.kinds) == 0:
		e.fate = otherwise
	default:
		e.fate, e.seen = killed, seen
		return
	}
	e.note = w.tail()
	if len(found) > 0 {
		e.note += fmt.Sprintf("\nverdicts: %v", found)
	}
	if err := errors.Join(err, unread); err != nil {
		e.note += "\n" + err.Error()
	}
}

// patience is how long a cancelled command may clean up before it is killed.
const patience = 30 * time.Second

// command runs in dir. When ctx ends it is interrupted with all its children, and
// killed if that does not help.
func command(ctx context.Context, dir, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	cmd.WaitDelay = patience
	group(cmd)
	return cmd
}

// copyTree copies the files of the checkout, except those that git ignores.
func copyTree(ctx context.Context, root, to string) error {
	list, err := command(ctx, root, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard").Output()
	if err != nil {
		return fmt.Errorf("list the tree: %w", err)
	}
	for name := range strings.SplitSeq(strings.TrimRight(string(list), "\x00"), "\x00") {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err := copyFile(filepath.Join(root, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

// copyFile skips deleted files and all that are not regular.
func copyFile(from, to string) error {
	info, err := os.Lstat(from)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && !info.Mode().IsRegular()) {
		return nil
	}
	if err != nil {
		return err
	}
	b, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, b, info.Mode().Perm())
}

// apply applies a patch to the tree in a directory. git must not use a repository
// around the directory: it would silently skip every file.
func apply(ctx context.Context, tree, patch string, options ...string) (text string, err error) {
	args := append([]string{"apply", "--verbose"}, options...)
	cmd := command(ctx, tree, "git", append(args, patch)...)
	cmd.Env = append(os.Environ(), "GIT_CEILING_DIRECTORIES="+filepath.Dir(tree))
	b, err := cmd.CombinedOutput()
	if err == nil && !bytes.Contains(b, []byte("Applied patch ")) {
		err = errors.New("git applied nothing")
	}
	return string(b), err
}
