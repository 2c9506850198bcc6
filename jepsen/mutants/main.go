// Command mutants tests the suite itself. Each NN-name.patch is a deliberate bug.
// It is applied to a copy of the tree, where the run or the tests that the patch
// names must fail with one of the expected problems. A bug that nothing finds means
// that the suite is too weak. Before that, every run and test must be green on the
// unchanged tree.
//
//	go run ./jepsen/mutants           # all of them
//	go run ./jepsen/mutants 03 12     # some
//	go run ./jepsen/mutants -tests    # those for Go tests
//	go run ./jepsen/mutants -seed 7   # with other faults
//
// It reads the results of a run from its output.
//
// A patch is a diff with fields before it:
//
//	Bug: one sentence
//	Caught-by: ferry jepsen run --nemesis kill-all --seed 1
//	Expect: lost, after_ack
//
// The program is ferry, built from the copy. Expect lists kinds of problems
// (package check names them), of which one must be reported. Or
//
//	Caught-by: go test ./fsm -run TestScripts/commits
//	Expect: TestScripts/commits
//
// Then all listed tests must fail. A failed build, a test that takes too long, or
// another failing test proves nothing. Such a patch changes one line, with as
// little context as identifies it.
//
// Start reading in main.go, then mutant.go; lab.go has the runs, suite.go the
// tests.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/check"
)

// options of a session.
type options struct {
	only  []string      // numbers; nil: all mutants
	tests bool          // only those for Go tests
	build bool          // only build
	trust bool          // skip the runs on the unchanged tree
	keep  bool          // keep the copies of those that are not caught
	limit time.Duration // of one run
	seed  uint64        // of the runs on clusters; 0: that of each patch
}

func main() {
	var o options
	flag.BoolVar(&o.tests, "tests", false, "only those that Go tests are to catch")
	flag.BoolVar(&o.build, "build", false, "apply and build only")
	flag.BoolVar(&o.trust, "trust", false, "do not make each run without its mutant first")
	flag.BoolVar(&o.keep, "keep", false, "leave the tree and the report of each mutant that is not killed")
	flag.DurationVar(&o.limit, "limit", 5*time.Minute, "bound of one run")
	flag.Uint64Var(&o.seed, "seed", 0, "seed of the runs on clusters (default: that of each patch)")
	flag.Parse()
	o.only = flag.Args()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := work(ctx, o, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// work runs the session. It removes all its files before it returns, except those
// that the options keep.
func work(ctx context.Context, o options, out io.Writer) error {
	root, err := rootOf(ctx)
	if err != nil {
		return err
	}
	list, err := load(filepath.Join(root, "jepsen", "mutants"))
	if err != nil {
		return err
	}
	if list, err = pick(list, o.only, o.tests); err != nil {
		return err
	}
	l := lab{root: root, limit: o.limit, build: o.build, keep: o.keep, out: out, known: map[string]bool{}}
	defer l.close()
	var ends []mutantResult
	for _, m := range list {
		if i := slices.Index(m.caughtBy[:len(m.caughtBy)-1], "--seed"); i >= 0 && o.seed != 0 {
			m.caughtBy[i+1] = fmt.Sprint(o.seed)
		}
		e := mutantResult{mutant: m, fate: unsound}
		if o.build || o.trust || l.greenWithout(ctx, m) {
			e = l.try(ctx, m)
		}
		ends = append(ends, e)
		fmt.Fprintln(out, e)
		if ctx.Err() != nil {
			return fmt.Errorf("interrupted after %d of %d", len(ends)-1, len(list))
		}
	}
	return conclude(ends, o.build, out)
}

// conclude prints the table and the last line.
func conclude(ends []mutantResult, build bool, out io.Writer) error {
	fine := 0
	for _, e := range ends {
		if e.fine() {
			fine++
		}
	}
	verb := "killed"
	if build {
		verb = "built"
	} else {
		fmt.Fprintf(out, "\n%s\n", table(ends))
	}
	line := fmt.Sprintf("mutants: %s=%d of %d", verb, fine, len(ends))
	if fine < len(ends) {
		fmt.Fprintln(out, line, "FAILED")
		return errors.New("not every mutant was caught")
	}
	fmt.Fprintln(out, line, "ok")
	return nil
}

func rootOf(ctx context.Context) (string, error) {
	b, err := exec.CommandContext(ctx, "git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		return "", fmt.Errorf("this is no checkout: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// table returns the caught mutants in Markdown, for tests without the time, which
// is mostly that of compiling.
func table(ends []mutantResult) string {
	var b strings.Builder
	b.WriteString("| mutant | bug | caught by | reported as | after |\n| --- | --- | --- | --- | --- |\n")
	for _, e := range ends {
		reported, after := "**"+string(e.fate)+"**", ""
		if e.fate == killed {
			reported = "`" + strings.Join(e.kinds, "`, `") + "`"
		}
		if e.fate == killed && !e.byTest() {
			after = seconds(e.seen)
		}
		fmt.Fprintf(&b, "| %s | %s | `%s` | %s | %s |\n", e.mutant, e.bug, strings.Join(e.caughtBy, " "), reported, after)
	}
	return b.String()
}

// verdicts counts the problems in a report, by kind: it has a directory for each
// run, with the checkers' verdicts.
func verdicts(report string) (found map[string]int64, err error) {
	files, err := filepath.Glob(filepath.Join(report, "*", "verdicts.json"))
	found = map[string]int64{}
	for _, path := range files {
		var list []check.Verdict
		b, unread := os.ReadFile(path)
		if unread == nil {
			unread = json.Unmarshal(b, &list)
		}
		if unread != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", path, unread))
		}
		for _, v := range list {
			for kind, n := range v.Found {
				found[kind] += n
			}
		}
	}
	return found, err
}
