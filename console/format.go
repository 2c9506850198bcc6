package console

import (
	"fmt"
	"html/template"
	"time"

	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
)

var functions = template.FuncMap{
	"count":   count[uint64],
	"number":  count[int],
	"rate":    words.Rate,
	"bytes":   func(n uint64) string { return bytesize.Bytes(n).Rounded() },
	"ago":     func(t time.Time) string { return words.Ago(time.Since(t)) },
	"time":    func(t time.Time) string { return t.Format("2006-01-02 15:04:05 MST") },
	"iso":     func(t time.Time) string { return t.UTC().Format(time.RFC3339) },
	"about":   words.About,
	"shown":   shown,
	"path":    words.Path,
	"percent": func(f float64) string { return fmt.Sprintf("%.0f %%", 100*f) },
	"plural":  plural[uint64],
	"uint":    func(n int) uint64 { return uint64(n) },
	"name":    words.Name,
	"quote":   words.Quote,
	"vhost":   func(native string) string { return words.Name(string(vhost.Of(native))) },
	"ferry":   remedy.Ferry,
	"message": messagePath,
	"reason":  reason,
	"death":   deathText,
	"nav":     func(path, text, here string) navLink { return navLink{path, text, path == here} },
	"summary": letters.Summary,
	"allowed": anyAllowed,
}

// navLink is a link of the navigation.
type navLink struct {
	Path, Text string
	Here       bool
}

func count[N ~int | ~uint64](n N) string { return words.Count(n) }

func plural[N ~int | ~uint64](n N, one string) string { return words.Plural(n, one) }

// shown escapes what could hide or reorder text. Names, errors and bodies come from programs.
func shown(s string) string { return visible.Lines(s) }
