//go:build !linux && !darwin && !freebsd

// Package diskspace returns how much space a file system has.
package diskspace

import "errors"

// Known reports whether Of works on this system.
const Known = false

// Of returns an error.
func Of(string) (free, total uint64, err error) { return 0, 0, errors.ErrUnsupported }
