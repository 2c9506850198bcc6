// Command health is the health check of the image. It runs every two seconds, and starting a program
// as large as ferry so often costs more than an idle node does. It only recognizes a ready node, and leaves
// every other case to `ferry health`. It is no script, because the base image may have no shell.
package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

const timeout = 5 * time.Second

func main() {
	if ready(os.Getenv("FERRY_HTTP")) {
		fmt.Println("ready")
		return
	}
	err := syscall.Exec("/ferry", []string{"/ferry", "health"}, os.Environ())
	fmt.Fprintln(os.Stderr, "run /ferry health:", err)
	os.Exit(1)
}

// ready reports whether the node that listens on addr is ready. Package net/http would slow down the start.
func ready(addr string) bool {
	c, err := net.DialTimeout("tcp", addr, timeout) // 0.0.0.0 means this machine
	if err != nil {
		return false
	}
	defer c.Close()
	if c.SetDeadline(time.Now().Add(timeout)) != nil {
		return false
	}
	if _, err := io.WriteString(c, "GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n"); err != nil {
		return false
	}

	answer, err := io.ReadAll(io.LimitReader(c, 4<<10))
	return err == nil && bytes.HasPrefix(answer, []byte("HTTP/1.0 200 "))
}
