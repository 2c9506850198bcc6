//go:build !linux

package ports

// reserve has no effect on this system.
func reserve(int) error { return nil }
