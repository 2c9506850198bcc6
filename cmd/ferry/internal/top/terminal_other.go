//go:build !windows

package top

import "os"

// enableSequences has nothing to do: only the console of Windows must be asked.
func enableSequences(*os.File) (undo func() error, ok bool) { return func() error { return nil }, true }
