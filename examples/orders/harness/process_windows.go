package main

import (
	"os"
	"syscall"
)

var ignoredSignals = []os.Signal{syscall.SIGPIPE}

func ownGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}
