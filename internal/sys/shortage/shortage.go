// Package shortage recognizes the errors of a system that has run out of something. Such an error
// says nothing about the data: the same call can succeed later.
package shortage

import (
	"errors"
	"syscall"
)

// Is reports whether err means a lack of disk space, open files or memory.
func Is(err error) bool {
	return OfSpace(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.ENOMEM)
}

// OfSpace reports whether err means that a disk or a quota is full.
func OfSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
