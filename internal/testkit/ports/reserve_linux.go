package ports

import (
	"fmt"
	"net"
)

// reserve reserves a port among processes, by an abstract socket name. The kernel frees the name when
// this process ends. Like a port, it belongs to the network namespace.
func reserve(port int) (release func(), err error) {
	l, err := net.Listen("unix", fmt.Sprintf("@ferrymq/port/%d", port))
	return func() { _ = l.Close() }, err
}
