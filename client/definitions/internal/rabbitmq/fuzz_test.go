package rabbitmq

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzStandardize(f *testing.F) {
	for _, text := range []string{`{"a":["\\",",]//'\""]}`, "[1,/*\n*/'\\'',] //", `"\`, "/*/"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		got := standardize(text)
		require.Equal(t, bytes.Count(text, []byte("\n")), bytes.Count(got, []byte("\n")))
		if json.Valid(text) {
			require.Equal(t, text, got)
		}
	})
}
