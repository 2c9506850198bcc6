// Package webhost checks the Host header of requests without TLS. A foreign website can point its own
// name at this machine (DNS rebinding), and a browser then lets it read the answers.
package webhost

import (
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Known reports whether host, with or without a port, is an IP address, one of names, or a name without a
// dot, such as localhost or a service of Docker Compose. No website can register such a name.
func Known(host string, names []string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return true
	}
	return !strings.Contains(host, ".") ||
		slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, host) })
}
