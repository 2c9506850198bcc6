package errtext

import (
	"errors"
	"testing"
)

func TestThePrefixGoesOnlyAtTheStartOfAnError(t *testing.T) {
	for text, want := range map[string]string{
		"ferry: busy":                            "busy",
		"queue q: ferry: timed out: ferry: busy": "queue q: timed out: busy",
		"ferry: busy\nferry: closed":             "busy; closed",
		"not read (ferry: denied)":               "not read (denied)",
		"open /data/ferry: permission denied":    "open /data/ferry: permission denied",
	} {
		if got := Line(errors.New(text)); got != want {
			t.Errorf("%q gives %q, want %q", text, got, want)
		}
	}
}
