package permission

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

func FuzzTranslate(f *testing.F) {
	f.Add(`^(a|b[12])\..*|c$`, "b1.x")
	f.Add(`^a_b\.|^amq\.(gen.*|default)$`, "a:b.c")
	f.Fuzz(func(t *testing.T, expression, name string) {
		g := Translate(expression, vhost.Default, "u", true)
		for _, pattern := range g.Patterns {
			require.NoError(t, access.CheckPattern(pattern))
		}
		if u := (access.User{Consume: g.Patterns}); name != "" && !strings.ContainsAny(name, "\r\n") && u.May(access.Consume, vhost.Default.Map(name)) {
			require.Regexp(t, regexp.MustCompile(expression), name)
		}
		if g.ToDefault {
			require.Regexp(t, regexp.MustCompile(expression), defaultExchange)
		}
	})
}
