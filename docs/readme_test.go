package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestReadmeFigures checks that each figure of README.md is in the right row and column of the
// first tables of performance.md.
func TestReadmeFigures(t *testing.T) {
	readme := read(t, "../README.md")
	table, _, _ := strings.Cut(read(t, "reference/performance.md"), "\n## HTTP and SQS")
	for sentence, row := range map[string]string{
		`get (\S+) a second from Go`:               `ordinary programs[^|]*\| N a second`,
		`and (\S+) through AMQP`:                   `\| 64 publishers[^|]*\| N a second`,
		`where RabbitMQ has (\S+)\.`:               `\| 64 publishers[^|]*\|[^|]*\| N a second`,
		`confirms (\S+) publishes a second`:        `confirmed publishes, 8 connections \| N a second`,
		`(\S+) messages a second from publish`:     `published, delivered and acked \| N a second`,
		`is confirmed in (\S+) ms`:                 `one at a time, median \| N ms`,
		`confirmed again after (\S+) ms`:           `is killed, median \| N ms`,
		`five million waiting messages in (\S+) M`: `five million waiting messages \| N MiB`,
		`delayed messages arrive (\S+) ms late`:    `million delayed messages, median[^|]*\| N and \d+ ms`,
	} {
		if figure := regexp.MustCompile(sentence).FindStringSubmatch(readme); assert.NotNil(t, figure, sentence) {
			assert.Regexp(t, strings.Replace(row, "N", regexp.QuoteMeta(figure[1]), 1), table)
		}
	}
}

func TestReadmeNamesTheModuleAndItsGoVersion(t *testing.T) {
	mod := regexp.MustCompile(`(?s)^module (\S+).*?\ngo (\S+)`).FindStringSubmatch(read(t, "../go.mod"))
	require.NotNil(t, mod)
	readme := read(t, "../README.md")
	assert.Contains(t, readme, `import "`+mod[1]+`/client"`)
	assert.Contains(t, readme, "Go "+mod[2]+" or later")
	assert.Contains(t, read(t, "guides/install.md"), "Go "+mod[2]+" or later")
	assert.Contains(t, read(t, "../Dockerfile"), "GO_IMAGE=golang:"+mod[2]+"-")
}

// make compose-test runs the first block of compose.md.
func TestReadmeHasTheTestedComposeCommands(t *testing.T) {
	block := regexp.MustCompile("(?s)```sh\n.*?```").FindString(read(t, "operations/compose.md"))
	require.Contains(t, block, "docker compose up")
	assert.Contains(t, read(t, "../README.md"), block)
}

func TestReadmeLeadsToEveryPage(t *testing.T) {
	assert.Contains(t, read(t, "../README.md"), "](docs/README.md)")
	index := read(t, "README.md")
	for _, dir := range []string{"guides", "operations", "reference"} {
		pages, err := filepath.Glob(dir + "/*.md")
		require.NoError(t, err)
		require.NotEmpty(t, pages)
		for _, page := range pages {
			assert.Contains(t, index, "]("+page+")")
		}
	}
}
