package lines

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

func linesOf(in io.Reader, raw bool) (lines []string, err error) {
	r := NewReader(context.Background(), in, raw)
	for {
		line, err := r.Next()
		if err == io.EOF {
			return lines, nil
		}
		if err != nil {
			return lines, err
		}
		lines = append(lines, string(line))
	}
}

// inUTF16 returns a text as Windows saves it.
func inUTF16(text string, bigEndian bool) string {
	var b bytes.Buffer
	for _, unit := range utf16.Encode([]rune("\uFEFF" + text)) {
		if bigEndian {
			unit = unit>>8 | unit<<8
		}
		b.Write([]byte{byte(unit), byte(unit >> 8)})
	}
	return b.String()
}

// TestLinesOfMarkedText: a byte-order mark is not part of the first line. It shows whether
// the text is UTF-16. All other bytes are unchanged.
func TestLinesOfMarkedText(t *testing.T) {
	text := "größe,\U0001F600\r\n\r\n\u010a\u0d0a\ufeffx\nlast"
	want := []string{"größe,\U0001F600", "", "\u010a\u0d0a\ufeffx", "last"}
	long := strings.Repeat("ü", readAhead)
	many := MaxBytes/len(long) + 2
	for _, c := range []struct {
		name, in string
		raw      bool
		want     []string
	}{
		{"plain", text, false, want},
		{"UTF-8 with a mark", "\uFEFF" + text, false, want},
		{"UTF-16 LE", inUTF16(text, false), false, want},
		{"UTF-16 BE", inUTF16(text, true), false, want},
		{"only a mark", inUTF16("", false), false, nil},
		{"longer than one read", inUTF16(long+"\n"+long, false), false, []string{long, long}},
		{"a mark that is kept", "\uFEFFa\nb", true, []string{"\uFEFFa", "b"}},
		{"UTF-16 that is kept", "\xff\xfea\x00\n\x00b\x00", true, []string{"\xff\xfea\x00", "\x00b\x00"}},
		{"no text", "\xfe\x00\xff\n\xef\xbb", false, []string{"\xfe\x00\xff", "\xef\xbb"}},
		{"UTF-32 that is kept", "\xff\xfe\x00\x00a\x00\x00\x00", true, []string{"\xff\xfe\x00\x00a\x00\x00\x00"}},
		{"broken UTF-16", "\xff\xfea\x00\n\x00b", false, []string{"a", "\ufffd"}},
		{"Windows-1252", "gr\xfc\xdfe\n", false, []string{"gr\xfc\xdfe"}},
		{"CR", "a\r\rb\rc", false, []string{"a", "", "b", "c"}},
		{"CR in UTF-16", inUTF16("a\rb\r", false), false, []string{"a", "b"}},
		{"CR in more than the longest line", strings.Repeat(long+"\r", many), false, slices.Repeat([]string{long}, many)},
		{"CR beside LF", "a\rb\nc\rd", false, []string{"a\rb", "c\rd"}},
		{"CR that is kept", "a\rb", true, []string{"a\rb"}},
		{"nothing", "", false, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := linesOf(strings.NewReader(c.in), c.raw)
			require.NoError(t, err)
			require.Equal(t, c.want, got)
			if len(c.in) < 100 {
				got, err = linesOf(iotest.OneByteReader(strings.NewReader(c.in)), c.raw)
				require.NoError(t, err)
				require.Equal(t, c.want, got, "a byte at a time")
			}
		})
	}
}

// TestReadingEndsWithItsContext: reading ends with its context, even if there is no input.
func TestReadingEndsWithItsContext(t *testing.T) {
	silent, w := io.Pipe()
	defer w.Close()
	ctx, cancel := context.WithCancel(t.Context())
	r := NewReader(ctx, silent, true)
	_, err := w.Write([]byte("one\ntw"))
	require.NoError(t, err)
	line, err := r.Next()
	require.NoError(t, err)
	require.Equal(t, "one", string(line))
	cancel()
	_, err = r.Next()
	require.ErrorIs(t, err, context.Canceled)
}
