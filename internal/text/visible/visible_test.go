package visible

import (
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func TestTextOfAnyLanguageAndEmojiStay(t *testing.T) {
	for name, text := range map[string]string{
		"Persian":             "می\u200cخواهم",
		"Persian with vowel":  "بِ\u200cه",
		"Sinhala":             "ශ්\u200dරී",
		"end of Malayalam":    "അവന്\u200d",
		"Japanese space":      "山田\u3000太郎",
		"family":              "👨\u200d👩\u200d👧",
		"skin tone":           "👩🏽\u200d⚕\ufe0f",
		"rainbow flag":        "🏳\ufe0f\u200d🌈",
		"Scotland":            flags[1],
		"keycap":              "1\ufe0f\u20e3",
		"emoji of Unicode 16": "\U0001fae9",
		"quotes":              `"a\b"`,
	} {
		require.Equal(t, text, Lines(text), name)
		require.Equal(t, text, Line(text), name)
	}
}

func TestWhatCouldDeceiveIsEscaped(t *testing.T) {
	for text, want := range map[string]string{
		"a\u202egpj.exe":        `a\u202egpj.exe`,
		"\u2066a\u2069\u200f":   `\u2066a\u2069\u200f`,
		"ad\u200cmin":           `ad\u200cmin`,
		"ad\u200d\u200bmin":     `ad\u200d\u200bmin`,
		"ی\u200c\u200cخ":        "ی\u200c" + `\u200cخ`,
		"👨\u200d":               `👨\u200d`,
		"a\u3164\ufe0f\ufe0f":   `a\u3164` + "\ufe0f" + `\ufe0f`,
		"🏴\U000e0068\U000e007f": `🏴\U000e0068\U000e007f`,
		"\x1b[2J\r\x7f\u009b":   `\x1b[2J\x0d\x7f\u009b`,
		"\xff\xe2\x80":          `\xff\xe2\x80`,
		"a\n\tb\u2028":          "a\n\tb" + `\u2028`,
	} {
		require.Equal(t, want, Lines(text))
	}
	require.Equal(t, `"a\n\"👨`+"\u200d"+`👩\u202e"`, Line("a\n\"👨\u200d👩\u202e"))
}

func FuzzLine(f *testing.F) {
	f.Add("a\n\"👨\u200d👩\u202e\xff" + flags[0])
	f.Fuzz(func(t *testing.T, text string) {
		line := Line(text)
		require.True(t, utf8.ValidString(line))
		require.False(t, strings.ContainsFunc(line, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control) }))
		if line != text {
			back, err := strconv.Unquote(line)
			require.NoError(t, err)
			require.Equal(t, text, back)
		}
	})
}
