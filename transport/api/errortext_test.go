package api

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func FuzzShortErrorHasBothEnds(f *testing.F) {
	for _, piece := range []string{"", "a", "é", "a€", "😀.", "\n", "\x80", "  File \"worker.py\", line 7\n"} {
		f.Add(piece)
	}
	f.Fuzz(func(t *testing.T, piece string) {
		text := "Traceback:\n" + strings.Repeat(piece, MaxErrorBytes) + "\nKeyError: 'sku'"
		short := ShortenError(text)
		require.LessOrEqual(t, len(short), MaxErrorBytes)
		require.Regexp(t, "(?s)^Traceback:\n.*\nKeyError: 'sku'$", short)
		require.True(t, utf8.ValidString(short) || !utf8.ValidString(text))
	})
}
