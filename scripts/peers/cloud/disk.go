package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ferrymq/ferrymq/jepsen/lab"
)

const (
	slowLink = lab.Dir + "/slow"
	slowSync = 50 * time.Millisecond // of the process that slowLink names
)

// A disk delays system calls with seccomp_unotify(2), and then lets the kernel run them. That works
// for Go and Erlang alike. The fault suite's FUSE file system would also slow down every write.
type disk struct{ sync, read time.Duration }

// call is the kernel's struct seccomp_notif.
type call struct {
	id        uint64
	thread, _ uint32
	number, _ uint32
	_         uint64
	args      [6]uint64
}

// answer is the kernel's struct seccomp_notif_resp.
type answer struct {
	id, _    uint64
	_, flags uint32
}

// install delays the calls of this thread, and of all processes that it starts.
func (d disk) install() error {
	var numbers []uint32
	if d.sync > 0 {
		numbers = append(numbers, unix.SYS_FSYNC, unix.SYS_FDATASYNC)
	}
	if d.read > 0 {
		numbers = append(numbers, unix.SYS_PREAD64, unix.SYS_PREADV)
	}
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the call's number
	for _, n := range numbers {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: n, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without the second flag, each signal would start the delay again.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install a seccomp filter, which needs Linux 5.19: %w", errno)
	}
	go d.serve(listener) // runs until the exit
	return nil
}

func (d disk) serve(listener uintptr) {
	for {
		var c call
		if !ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&c)) {
			continue
		}
		resume := func() {
			ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer{id: c.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}))
		}
		delay := d.delay(c)
		if delay == 0 {
			resume()
			continue
		}
		go func() { // one for each waiting thread
			left := unix.NsecToTimespec(int64(delay)) // time.Sleep can be a millisecond late
			for errors.Is(unix.Nanosleep(&left, &left), unix.EINTR) {
			}
			resume()
		}()
	}
}

// ioctl returns false if the thread that made the call no longer waits.
func ioctl(listener, request uintptr, arg unsafe.Pointer) bool {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, request, uintptr(arg)); errno {
		case 0, unix.ENOENT:
			return errno == 0
		case unix.EINTR:
		default:
			log.Fatalf("seccomp listener: %v", errno)
		}
	}
}

func (d disk) delay(c call) time.Duration {
	switch {
	case c.number == unix.SYS_PREAD64 || c.number == unix.SYS_PREADV:
		if missesCache(c) {
			return d.read
		}
		return 0
	case unix.Access(fmt.Sprintf("%s/%d", slowLink, c.thread), unix.F_OK) == nil:
		return slowSync
	default:
		return d.sync
	}
}

// missesCache reports whether the page cache lacks the first page of a read.
func missesCache(c call) bool {
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/fd/%d", c.thread, c.args[0]), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false // the read fails too
	}
	defer unix.Close(fd)
	var pages unix.Cachestat_t
	err = unix.Cachestat(uint(fd), &unix.CachestatRange{Off: c.args[3], Len: 1}, &pages, 0)
	check(os.NewSyscallError("cachestat, which needs Linux 6.5", err))
	return pages.Cache == 0
}
