package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestReadmeFigures checks that each figure of README.md is in the right row and column of performance.md.
func TestReadmeFigures(t *testing.T) {
	readme, table := read(t, "../README.md"), read(t, "reference/performance.md")
	assert.Regexp(t, `FerryMQ, Go \| FerryMQ, AMQP \| RabbitMQ [\d.]+ \| NATS [\d.]+ that syncs \|`, readme)
	assert.Contains(t, table, "| FerryMQ, Go | FerryMQ, AMQP | RabbitMQ | NATS that syncs |")
	for sentence, row := range map[string]string{
		`wait for each confirm (\|.*)`:            `64 consumers, one in flight each N\n`,
		`publish to delivery, in ms (\|.*)`:       `percentile from publish to delivery, in ms N\n`,
		`3 publishers with 256 in flight (\|.*)`:  `at each node, 256 in flight each N\n`,
		`a single confirm, in ms (\|.*)`:          `publish at a time, median, in ms N\n`,
		`send each other (\S+) bytes`:             `\n\| FerryMQ, AMQP \| N \|`,
		`byte of JSON, and (\S+) with`:            `#compress-the-traffic-between-zones\) \| N \|`,
		`process is killed, in ms (\|.*)`:         `process is killed, in ms N\n`,
		`two million waiting messages in (\S+) M`: `two million waiting messages \| N MiB`,
	} {
		if figure := regexp.MustCompile(sentence).FindStringSubmatch(readme); assert.NotNil(t, figure, sentence) {
			assert.Regexp(t, strings.Replace(row, "N", regexp.QuoteMeta(figure[1]), 1), table)
		}
	}
}

func TestReadmeNamesTheModuleAndItsGoVersion(t *testing.T) {
	mod := regexp.MustCompile(`(?s)^module (\S+).*?\ngo (\S+)\s+toolchain go(\S+)`).FindStringSubmatch(read(t, "../go.mod"))
	require.NotNil(t, mod)
	readme := read(t, "../README.md")
	assert.Contains(t, readme, `import "`+mod[1]+`/client"`)
	assert.Contains(t, readme, "Go "+mod[2]+" or later")
	assert.Contains(t, read(t, "guides/install.md"), "Go "+mod[2]+" or later")
	assert.Contains(t, read(t, "../Dockerfile"), "GO_IMAGE=golang:"+mod[3]+"-")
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
