package escape_test

import (
	"encoding/json/jsontext"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/text/escape"
)

func FuzzJSONIsThatOfTheStandardLibrary(f *testing.F) {
	var ascii []byte
	for c := range byte(128) {
		ascii = append(ascii, c)
	}
	f.Add(string(ascii)+"ä\u2028€😀", uint8(0))
	f.Add(strings.Repeat("\x01\"", 100), uint8(3))
	f.Add("", uint8(0))
	f.Fuzz(func(t *testing.T, text string, room uint8) {
		text = strings.ToValidUTF8(text, "?")
		quoted, err := jsontext.AppendQuote(nil, text)
		require.NoError(t, err)
		want := string(quoted[1 : len(quoted)-1])
		require.Equal(t, "x"+want, string(escape.JSON.Append([]byte("x"), []byte(text))))
		require.Equal(t, len(want), escape.JSON.Size([]byte(text)))

		var joined, part []byte
		for rest := []byte(text); len(rest) > 0; joined = append(joined, part...) {
			part, rest = escape.JSON.Fill(make([]byte, 0, 8+int(room)), rest)
			require.NotEmpty(t, part)
		}
		require.Equal(t, want, string(joined))
	})
}
