//go:build unix

package main

import (
	"os"
	"syscall"
)

// ignoredSignals would end the harness before it has cleaned up (Ctrl-C on
// `make shop | tee`), or suspend it (`make shop &`).
var ignoredSignals = []os.Signal{syscall.SIGPIPE, syscall.SIGTTIN}

func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
