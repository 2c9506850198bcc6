package visible

import (
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// written returns the output for a text that is written in two parts.
func written(t *testing.T, text string, at int, colors bool) string {
	var out strings.Builder
	w := NewWriter(&out)
	if colors {
		w.AllowColors()
	}
	for _, part := range []string{text[:at], text[at:]} {
		n, err := w.Write([]byte(part))
		require.NoError(t, err)
		require.Len(t, part, n)
	}
	require.NoError(t, w.Flush())
	return out.String()
}

func TestAWriterEscapesTheSameWhereverItsTextIsSplit(t *testing.T) {
	for text, want := range map[string]string{
		"a\tb\r\n👨\u200d👩\n":      "a\tb\r\n👨\u200d👩\n",
		"\x1b[31mred\x1b[0m":      "\x1b[31mred\x1b[0m",
		"\x1b]52;c;aGk=\a\x1b[2J": `\x1b]52;c;aGk=\x07\x1b[2J`,
		"\x7f\u009b\u202e\u2066":  `\u007f\u009b\u202e\u2066`,
		"a\rb\x9b\r":              `a\x0db\x9b\x0d`,
		"\xe2\x80":                `\xe2\x80`,
		"\x1b[3":                  `\x1b[3`,

		"\x1b[01;34ma\x1b[m":               "\x1b[01;34ma\x1b[m",
		"\x1b[38;5;208;48;2;255;255;255mb": "\x1b[38;5;208;48;2;255;255;255mb",

		"\x1b[8m\x1b[1;8m\x1b[11m\x1b[>4;2m": `\x1b[8m\x1b[1;8m\x1b[11m\x1b[>4;2m`, // hidden text, another font, other keys

		"\x1b[" + strings.Repeat("1;", 200) + "m": `\x1b[` + strings.Repeat("1;", 200) + "m",
	} {
		for at := range len(text) {
			require.Equal(t, want, written(t, text, at, true))
		}
	}
	require.Equal(t, `\x1b[31m`, written(t, "\x1b[31m", 0, false))
}

func TestAnAllowedReturnIsWrittenAtOnce(t *testing.T) {
	var out strings.Builder
	w := NewWriter(&out)
	w.AllowReturns()
	_, err := w.Write([]byte("10%\r\b\x1b[K50%\r"))
	require.NoError(t, err)
	require.Equal(t, "10%\r"+`\x08\x1b[K`+"50%\r", out.String())
}

func FuzzWriter(f *testing.F) {
	f.Add("\x1b[1m\r\n\u202e\xff", uint(3))
	f.Fuzz(func(t *testing.T, text string, at uint) {
		out := written(t, text, int(at%uint(len(text)+1)), false)
		require.True(t, utf8.ValidString(out))
		out = strings.NewReplacer("\r\n", "", "\n", "", "\t", "").Replace(out)
		require.False(t, strings.ContainsFunc(out, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control) }))
	})
}
