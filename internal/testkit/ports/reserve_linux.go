package ports

import (
	"fmt"
	"net"
)

// reserved are abstract socket names, one for each port. The kernel frees them when this
// process ends. Like ports, they belong to the network namespace.
var reserved []net.Listener

// reserve reserves a port among processes. The caller holds mu.
func reserve(port int) error {
	l, err := net.Listen("unix", fmt.Sprintf("@ferrymq/port/%d", port))
	if err == nil {
		reserved = append(reserved, l)
	}
	return err
}
