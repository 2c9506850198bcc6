package rabbitmq

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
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

func FuzzTranslate(f *testing.F) {
	f.Add(`^(a|b[12])\..*|c$`, "b1.x")
	f.Add(`^a_b\.|^amq\.(gen.*|default)$`, "a:b.c")
	f.Fuzz(func(t *testing.T, expression, name string) {
		g := translate(expression, vhost.Default, "u")
		for _, pattern := range g.patterns {
			require.NoError(t, access.CheckPattern(pattern))
		}
		if u := (access.User{Consume: g.patterns}); name != "" && !strings.ContainsAny(name, "\r\n") && u.May(access.Consume, vhost.Default.Map(name)) {
			require.Regexp(t, regexp.MustCompile(expression), name)
		}
		if g.toDefault {
			require.Regexp(t, regexp.MustCompile(expression), defaultExchange)
		}
	})
}
