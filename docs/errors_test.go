package docs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestEveryErrorOfTheClientIsExplained checks that errors.md names exactly the exported errors
// of package client.
func TestEveryErrorOfTheClientIsExplained(t *testing.T) {
	exported, named := map[string]bool{}, map[string]bool{}
	for name := range declared(t, "../client") {
		if regexp.MustCompile(`^Err[A-Z]\w*$`).MatchString(name) {
			exported[name] = true
		}
	}
	for _, name := range regexp.MustCompile(`\bErr[A-Z]\w*`).FindAllString(read(t, "reference/errors.md"), -1) {
		named[name] = true
	}
	require.Greater(t, len(exported), 40, "errors were not found")
	assert.Equal(t, exported, named)
}

// TestEveryErrorTextCanBeFound checks that errors.md has the text of each code and cause, as
// client.Error prints it.
func TestEveryErrorTextCanBeFound(t *testing.T) {
	page, texts := read(t, "reference/errors.md"), 0
	for code := range api.Code(1 << 10) {
		if text := strings.TrimPrefix((&client.Error{Code: code}).Error(), "ferry: "); !strings.HasPrefix(text, "code ") {
			texts++
			assert.True(t, strings.Contains(page, "`"+text), "errors.md lacks %q", text)
		}
	}
	for cause := api.CauseNone + 1; cause != api.CauseNone; cause++ {
		_, text, _ := strings.Cut((&client.Error{Code: api.CodeBusy, Cause: cause}).Error(), "busy ")
		if !strings.HasPrefix(text, "(cause ") {
			texts++
			assert.True(t, strings.Contains(page, text), "errors.md lacks %q", text)
		}
	}
	require.Greater(t, texts, 40, "texts were not found")
}
