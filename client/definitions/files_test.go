package definitions_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
)

func TestOurFormatIsReadFromAnyValidJSON(t *testing.T) {
	d := readExport(t, "\t{\"queues\"\n:[{\"name\":\"q\",\"fair\":true,\"labels\":{\"<<\":\"null\",\"a\":\"\x7f\u0085"+`\/\\/\ud83d\uded2"}}]}`)
	assert.Equal(t, map[string]string{"<<": "null", "a": "\x7f\u0085" + `/\/🛒`}, d.Queues[0].Options.Labels)
	assert.True(t, d.Queues[0].Settings.Fair)

	_, err := definitions.Read("f", []byte("{\"queues\":[\n{\"name\":\"q\",\n\"name\":\"r\"}]}"))
	assert.Regexp(t, "^f:3: .*twice, first in line 2$", err)
}

func TestRabbitMQFilesAsPeopleWriteThem(t *testing.T) {
	d := readExport(t, `// the shop's queues
		{"users": [{"name": "u",},], /* a /* b */ */ "description": "c:\users
		", 'queues': [
			{"vhost": "/", "name": 'it\'s "a",]//\.'}, // one
			{"vhost": "/", "name": "b", "arguments": {"x-max-length": 1,}},
			{"vhost": "/", "name": "b"},
		], "exchanges": [{"vhost": "/", "name": "", "type": "direct"}],}`)
	require.Len(t, d.Queues, 2)
	assert.Equal(t, `it's "a",]//\.`, d.Queues[0].Options.Labels["amqp.name"])
	assert.Equal(t, 5, d.Queues[1].Line)
	assert.Equal(t, new(uint64(1)), d.Queues[1].Options.MaxReady)
	assert.Equal(t, []string{`r.json:6: only the first entry with this name counts: queue "b"`}, d.Notes)
}

func TestRabbitMQFileWithOnlyQueuesIsRecognized(t *testing.T) {
	assert.Len(t, readExport(t, `{"queues":[{"name":"q","durable":true}]}`).Queues, 1)
	_, err := definitions.Read("f", []byte(`{"queues":[{"name":"q","durable":true,"lease":"1m"}]}`))
	assert.ErrorContains(t, err, `unknown key "durable"`, "a setting of ours is never ignored")
}

func TestOnlyDurableDefinitionsCountAsLeftOut(t *testing.T) {
	const bound = `,"bindings":[{"source":%q,"destination":"q","destination_type":"queue"}]`
	standard, own := fmt.Sprintf(bound, "amq.topic"), fmt.Sprintf(bound, "x")
	for lists, want := range map[string]int{
		`"queues":[{"name":"q","arguments":{"x-queue-type":"stream"}}]` + standard:                   2,
		`"queues":[{"name":"q","durable":false,"auto_delete":true}]` + standard:                      0,
		`"queues":[{"name":"q"}],"exchanges":[{"name":"x","type":"x-random"}]` + own:                 2,
		`"queues":[{"name":"q"}],"exchanges":[{"name":"x","type":"x-random","durable":false}]` + own: 0,
		`"queues":[{"name":"q"}]` + own:        1,
		`"queues":[]` + standard:               1,
		`"rabbit_version":"3.10.8"` + standard: 0, // the queue was exclusive
	} {
		assert.Len(t, readExport(t, "{"+lists+"}").LeftOut, want, lists)
	}
}

func TestOnlyMissingLeavesExistingDefinitionsAlone(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const file = `
shards: [{name: s, names: [a7.>]}]
topics: [{name: t, dedup-window: 7m, dedup-capacity: 100}]
exchanges: [{name: x, type: topic}]
schedules: [{name: tick, to: old, every: 7h}]
queues:
- {name: old, ttl: 7h}
`
	s.apply(plainly, file)
	other := strings.NewReplacer("7", "8", "type: topic", "type: fanout").Replace(file) + "- {name: new}\nbindings: [{source: x, destination: old}]"
	onlyMissing := definitions.Options{OnlyMissing: true}
	assert.Equal(t, []string{"create queue new: done", "create binding x to old: done"}, s.apply(onlyMissing, other))
	assert.Empty(t, s.apply(onlyMissing, other))
	assert.Empty(t, s.apply(dryRun, file))
	_, err := s.try(definitions.Options{OnlyMissing: true, Prune: true}, other)
	assert.ErrorIs(t, err, client.ErrInvalid)
}

func TestLastOfARepeatedKeyOfRabbitMQCounts(t *testing.T) {
	d := readExport(t, `{"queues":[{"vhost":"/","name":"first"}],`+"\n"+`"queues":[{"name":"last"}]}`)
	require.Len(t, d.Queues, 1)
	assert.Equal(t, "last", d.Queues[0].Name)
	assert.Regexp(t, `:1: left out .*"queues"`, strings.Join(d.Notes, " "))
}

func TestRabbitMQFileInWindows1252IsRefusedWithItsLine(t *testing.T) {
	_, err := definitions.Read("r.json", []byte(`{"rabbit_version":"4.0.0",`+"\n\"users\":[{\"name\":\"u\",\"password\":\"gr\xfc\xdfe\"}]}"))
	assert.ErrorContains(t, err, "r.json:2: the line is not UTF-8")
}
