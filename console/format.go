package console

import (
	"fmt"
	"html/template"
	"net/url"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/bytesize"
	"github.com/ferrymq/ferrymq/internal/remedy"
	"github.com/ferrymq/ferrymq/internal/visible"
)

var functions = template.FuncMap{
	"count":   count[uint64],
	"number":  count[int],
	"rate":    rateText,
	"bytes":   func(n uint64) string { return bytesize.Bytes(n).Rounded() },
	"ago":     func(t time.Time) string { return agoText(time.Since(t)) },
	"time":    func(t time.Time) string { return t.Format("2006-01-02 15:04:05 MST") },
	"iso":     func(t time.Time) string { return t.UTC().Format(time.RFC3339) },
	"about":   design.About,
	"shown":   shown,
	"path":    url.PathEscape,
	"percent": func(f float64) string { return fmt.Sprintf("%.0f %%", 100*f) },
	"plural":  plural[uint64],
	"uint":    func(n int) uint64 { return uint64(n) },
	"behind":  less,
	"newest":  newest,
	"ferry":   remedy.Ferry,
	"answers": answers,
	"message": messagePath,
	"reason":  reason,
	"nav":     func(path, text, here string) navLink { return navLink{path, text, path == here} },
	"allowed": anyAllowed,
}

// navLink is a link of the navigation.
type navLink struct {
	Path, Text string
	Here       bool
}

// count returns a number with separators, or a short one if it is long.
func count[N ~int | ~uint64](n N) string {
	if n >= 10_000_000 {
		return fmt.Sprintf("%.1f M", float64(n)/1e6)
	}
	return design.Number(float64(n))
}

func plural[N ~int | ~uint64](n N, one string) string {
	if n == 1 {
		return "1 " + one
	}
	return count(n) + " " + one + "s"
}

func rateText(perSecond float32) string {
	switch {
	case perSecond == 0:
		return "0"
	case perSecond < 10:
		return fmt.Sprintf("%.1f", perSecond)
	}
	return count(int(perSecond + 0.5))
}

// newest returns the last index of the member with the longest log. All members are asked at the
// same time, and the commit index is read later.
func newest(members []client.MemberInfo) (last uint64) {
	for _, m := range members {
		last = max(last, m.LastIndex)
	}
	return last
}

func agoText(d time.Duration) string {
	if d < time.Second {
		return "just now"
	}
	return design.About(d) + " ago"
}

// shown escapes what could hide or reorder text. Names, errors and bodies come from programs.
func shown(s string) string { return visible.Lines(s) }
