package cli

import (
	"time"

	"github.com/schollz/progressbar/v3"
)

const progressEvery = 100 * time.Millisecond

// bar is a progress bar. The zero bar draws nothing.
type bar struct{ b *progressbar.ProgressBar }

// progress starts a progress bar in bytes (-1: unknown) if there is a terminal.
func (a *app) progress(total int64, what string) *bar {
	if !a.Terminal {
		return &bar{}
	}
	return &bar{progressbar.NewOptions64(total,
		progressbar.OptionSetWriter(a.raw.Err),
		progressbar.OptionSetDescription(what),
		progressbar.OptionShowBytes(true),
		progressbar.OptionShowCount(),
		progressbar.OptionThrottle(progressEvery),
		progressbar.OptionFullWidth(),
		progressbar.OptionClearOnFinish(),
	)}
}

// progressCount starts a progress bar in messages (0: unknown).
func (a *app) progressCount(total int64, what string) *bar {
	if !a.Terminal {
		return &bar{}
	}
	if total == 0 {
		total = -1
	}
	return &bar{progressbar.NewOptions64(total,
		progressbar.OptionSetWriter(a.raw.Err),
		progressbar.OptionSetDescription(what),
		progressbar.OptionShowIts(),
		progressbar.OptionSetItsString("messages"),
		progressbar.OptionShowCount(),
		progressbar.OptionClearOnFinish(),
	)}
}

// progressSteps starts a progress bar that counts steps.
func (a *app) progressSteps(total int, what string) bar {
	if !a.Terminal || total == 0 {
		return bar{}
	}
	return bar{progressbar.NewOptions(total,
		progressbar.OptionSetWriter(a.raw.Err),
		progressbar.OptionSetDescription(what),
		progressbar.OptionShowCount(),
		progressbar.OptionSetPredictTime(false),
		progressbar.OptionSetRenderBlankState(true),
		progressbar.OptionClearOnFinish(),
	)}
}

// Errors of a progress bar are ignored.

func (b *bar) add(n int) {
	if b.b != nil {
		_ = b.b.Add(n)
	}
}

func (b *bar) set(n uint64) {
	if b.b != nil {
		_ = b.b.Set64(int64(n))
	}
}

// clear erases the bar, so that a line can be printed. The next step draws it again.
func (b *bar) clear() {
	if b.b != nil {
		_ = b.b.Clear()
	}
}

func (b *bar) finish() {
	if b.b != nil {
		_ = b.b.Finish()
	}
}
