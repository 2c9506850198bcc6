// Command cloud runs a command in a lab that has the network and the disks of a cloud:
//
//	cloud -rtt 2ms -sync 4ms COMMAND [ARGUMENT]...
//
// It is a process of its own, so that the goroutines of the load do not delay its packets.
// The command gets these variables:
//
//	BENCH_ZONES   with -rtt, the addresses of three zones
//	BENCH_NETNS   with -rtt, a directory with the network namespace of each zone, named by its address
//	BENCH_SLOW    with -sync, a path: while it is a link to /proc/PID/task, that process has a slow disk
package main

import (
	"errors"
	"flag"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ferrymq/ferrymq/jepsen/lab"
	"github.com/ferrymq/ferrymq/jepsen/lab/wire"
)

func main() {
	var d disk
	rtt := flag.Duration("rtt", 0, "round trip between zones")
	flag.DurationVar(&d.sync, "sync", 0, "time added to each fsync and fdatasync")
	flag.DurationVar(&d.read, "read", 0, "time added to each pread and preadv that misses the page cache")
	flag.Parse()
	if flag.NArg() == 0 || min(*rtt, d.sync, d.read) < 0 {
		log.Fatal("cloud needs a command, and times that are not negative")
	}
	check(lab.Enter())
	runtime.GOMAXPROCS(32) // a goroutine keeps its P for a while when it sleeps in the kernel
	cmd := exec.Command(flag.Arg(0), flag.Args()[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, os.Environ()
	if *rtt > 0 {
		addresses, err := makeZones(*rtt)
		check(err)
		cmd.Env = append(cmd.Env, "BENCH_ZONES="+strings.Join(addresses, " "), "BENCH_NETNS="+lab.Dir)
	}
	if d.sync > 0 {
		cmd.Env = append(cmd.Env, "BENCH_SLOW="+slowLink)
	}
	done := make(chan error)
	wire.OwnThread(func() {
		check(d.install())
		done <- cmd.Run()
	})
	check(<-done)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// makeZones connects three hosts, and returns their addresses. They end with the lab.
func makeZones(rtt time.Duration) (addresses []string, err error) {
	l, err := lab.New(0)
	if err != nil {
		return nil, err
	}
	names, delay := []string{"a", "b", "c"}, wire.Rule{Delay: rtt / 2}
	for i, name := range names {
		h, err := l.AddHost(name)
		if err != nil {
			return nil, err
		}
		path := filepath.Join(lab.Dir, h.IP.String())
		err = errors.Join(os.WriteFile(path, nil, 0o600),
			h.Do(func() error { return unix.Mount("/proc/thread-self/ns/net", path, "", unix.MS_BIND, "") }))
		for _, other := range names[:i] {
			err = errors.Join(err, l.Net.Set(name, other, delay), l.Net.Set(other, name, delay))
		}
		if err != nil {
			return nil, err
		}
		addresses = append(addresses, h.IP.String())
	}
	return addresses, nil
}
