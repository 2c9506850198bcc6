package top

import (
	"os"

	"golang.org/x/sys/windows"
)

// enableSequences makes a console obey control sequences. Those before Windows 10 cannot.
func enableSequences(out *os.File) (undo func() error, ok bool) {
	console := windows.Handle(out.Fd())
	var before uint32
	if windows.GetConsoleMode(console, &before) != nil ||
		windows.SetConsoleMode(console, before|windows.ENABLE_PROCESSED_OUTPUT|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING) != nil {
		return nil, false
	}
	return func() error { return windows.SetConsoleMode(console, before) }, true
}
