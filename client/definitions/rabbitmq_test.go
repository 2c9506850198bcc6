package definitions_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/transport/access"
)

// debianExport returns what Debian's RabbitMQ has exported: see fill.sh beside it.
func debianExport(t testing.TB) []byte {
	data, err := os.ReadFile("testdata/rabbitmq/3.10.8.json")
	require.NoError(t, err)
	return data
}

func readExport(t *testing.T, text string) *definitions.Document {
	t.Helper()
	d, err := definitions.Read("r.json", []byte(text))
	require.NoError(t, err)
	return d
}

func TestRabbitMQExportListsWhatIsLeftOut(t *testing.T) {
	d := readExport(t, string(debianExport(t)))
	assert.Len(t, d.Queues, 21)
	assert.Len(t, d.Exchanges, 7)
	assert.Len(t, d.Vhosts, 3)
	assert.Len(t, d.Policies, 8)
	assert.Len(t, d.Bindings, 11)
	notes := strings.Join(d.Notes, "\n")
	for _, want := range []string{
		`left out .*'stream' is not supported.*: queue "history"`, `left out .*reject-publish-dlx.*: queue "strict"`,
		`left out .*temporary.*: queue "replies"`, `left out .*: queue "amq.gen-`,
		`left out .*"vhost-limits"`, `left out .*"cluster_name"`,
		`left out .*replicated.*: "ha-mode" of policy "mirror"`, `left out .*its queue is left out.*: binding of "audit" to "history"`,
		`left out .*internal.*: binding of "inner" to "archive"`, `"x-team" has no effect: queue "urgent"`,
	} {
		assert.Regexp(t, "(?m)^r.json:1: .*"+want, notes)
	}
}

func TestRabbitMQExportNamesTheProtectionThatIsLeftOut(t *testing.T) {
	for _, keys := range []string{
		`"vhosts":[{"name":"shop","metadata":{"protected_from_deletion":%t}}]`,
		`"vhosts":[{"name":"shop","protected_from_deletion":%t}]`,
		`"original_vhost_name":"shop","metadata":{"protected_from_deletion":%t}`,
	} {
		file := `{"rabbit_version":"4.1.0",` + keys + "}"
		d := readExport(t, fmt.Sprintf(file, true))
		assert.Regexp(t, `left out .*: "protected_from_deletion" of vhost "shop"$`, strings.Join(d.Notes, "\n"))
		assert.Empty(t, d.LeftOut, "a strict import goes on")
		assert.Empty(t, readExport(t, fmt.Sprintf(file, false)).Notes)
	}
}

func TestRabbitMQExportNeedsNoNoteOnLimitsOfBytes(t *testing.T) {
	const limit = `"pattern":"","definition":{"max-length-bytes":9}`
	d := readExport(t, `{"vhosts":[],"policies":[{"vhost":"empty","name":"p",`+limit+`}],
		"parameters":[{"name":"o","component":"operator_policy","value":{`+limit+`}}],
		"queues":[{"name":"bytes","arguments":{"x-max-length-bytes":9}},{"name":"length","arguments":{"x-max-length":9}}]}`)
	assert.Empty(t, d.Notes)
	assert.Empty(t, d.LeftOut, "a strict import goes on")
}

func TestRabbitMQExportKeepsOrNamesTheDescriptionAndTags(t *testing.T) {
	const both = `"description":"the shop","tags":["eu","live"]`
	for _, keys := range []string{`"metadata":{` + both + `}`, `"description":"the shop","metadata":{` + both + `}`} {
		d := readExport(t, `{"rabbit_version":"4.0.5","vhosts":[{"name":"shop",`+keys+`}]}`)
		assert.Equal(t, []definitions.Vhost{{Vhost: access.Vhost{Name: "shop", Description: "the shop", Tags: "eu,live"}}}, d.Vhosts)
		assert.Empty(t, d.Notes)

		d = readExport(t, `{"original_vhost_name":"shop",`+keys+`}`)
		assert.Regexp(t, `^r.json:1: left out .*: "description" of vhost "shop", "tags" of vhost "shop"$`, strings.Join(d.Notes, "\n"))
		assert.Empty(t, d.LeftOut, "a strict import goes on")
	}
	assert.Empty(t, readExport(t, `{"original_vhost_name":"/","description":"","metadata":{"description":"Default virtual host","tags":[]}}`).Notes)
}

func TestRabbitMQExportAsWindowsSavesIt(t *testing.T) {
	text := strings.ReplaceAll(string(debianExport(t)), "\n", "\r\n")
	want := readExport(t, text)
	assert.Equal(t, want, readExport(t, "\ufeff"+text))
	for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
		var wide []byte
		for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
			wide = order.AppendUint16(wide, unit)
		}
		assert.Equal(t, want, readExport(t, string(wide)))
	}
	assert.Equal(t, want, readExport(t, strings.NewReplacer("🛒", `\ud83d\uded2`, "/", `\/`).Replace(text)))
}

// effects describes the settings of a queue that policies can give it.
func effects(q definitions.Queue) string {
	var all []string
	add := func(given bool, format string, args ...any) {
		if given {
			all = append(all, fmt.Sprintf(format, args...))
		}
	}
	add(q.Settings.TTL > 0, "ttl %v", q.Settings.TTL)
	add(q.Settings.FailureLimit > 0, "deliveries %d", q.Settings.FailureLimit)
	add(q.Options.ExpiresAfter > 0, "expires %v", q.Options.ExpiresAfter)
	add(q.Options.RefuseWhenFull, "refuses")
	if n := q.Options.MaxReady; n != nil {
		add(true, "length %d", *n)
	}
	if route := q.Options.DeadLetterRoute; route != nil {
		add(true, "to %q", route.Exchange)
	}
	return strings.Join(all, ", ")
}

func TestRabbitMQPoliciesAreChosenAndMergedAsRabbitMQDoes(t *testing.T) {
	const quorum = `"x-queue-type":"quorum"`
	policy := func(priority int, pattern, applyTo, definition string) string {
		return fmt.Sprintf(`{"vhost":"/","name":"p%d","priority":%[1]d,"pattern":%q,"apply-to":%q,"definition":{%s}}`, priority, pattern, applyTo, definition)
	}
	all := func(definition string) string { return policy(0, "", "all", definition) }
	for _, c := range []struct{ name, version, arguments, policies, operator, want string }{
		{"only the highest priority counts", "4.1.0", "", all(`"expires":5`) + "," + policy(1, "ob", "queues", `"max-length":1`), "", "length 1"},
		{"so does one without settings", "3.13.7", "", all(`"expires":5`) + "," + policy(1, "", "all", `"ha-mode":"all"`), "", ""},
		{"lookahead", "4.1.0", "", all(`"expires":5`) + "," + policy(1, "^(?!job)", "all", `"max-length":1`), "", "expires 5ms"},
		{"patterns match bytes", "4.1.0", "", policy(0, `^jobs\W\W$`, "all", `"expires":5`), "", "expires 5ms"},
		{"for exchanges", "4.1.0", "", policy(0, "", "exchanges", `"expires":5`), "", ""},
		{"for other queues", "4.1.0", "", policy(0, "", "quorum_queues", `"expires":5`), "", ""},
		{"for classic queues", "4.1.0", "", policy(0, "", "classic_queues", `"expires":5`), "", "expires 5ms"},
		{"lower limits win", "4.1.0", `"x-message-ttl":3,"x-max-length":9`, all(`"message-ttl":7,"max-length":0`), "", "ttl 3ms, length 0"},
		{"other arguments win", "4.1.0", `"x-dead-letter-exchange":"","x-overflow":"drop-head"`, all(`"dead-letter-exchange":"x","overflow":"reject-publish"`), "", `to ""`},
		{"but not the overflow of a quorum queue", "4.1.0", quorum + `,"x-overflow":"drop-head"`, all(`"overflow":"reject-publish"`), "", "deliveries 21, refuses"},
		{"a full queue still refuses", "4.1.0", "", all(`"overflow":"reject-publish-dlx"`), "", "refuses"},
		{"any limit is lower than none", "4.1.0", quorum + `,"x-delivery-limit":-1`, all(`"delivery-limit":50`), "", "deliveries 51"},
		{"no delivery limit", "4.1.0", quorum, all(`"delivery-limit":-1`), "", ""},
		{"a key of quorum queues", "3.10.8", "", all(`"delivery-limit":1,"expires":5`), "", ""},
		{"which 3.8 ignores", "3.8.9", "", all(`"delivery-limit":1,"expires":5`), "", "expires 5ms"},
		{"a key of classic queues", "3.13.7", quorum, all(`"expires":5`) + "," + policy(1, "", "all", `"ha-mode":"all"`), "", "expires 5ms"},
		{"an operator policy", "4.1.0", "", all(`"expires":5,"max-length":9`), all(`"expires":7,"max-length":2,"message-ttl":4`), "ttl 4ms, expires 5ms, length 2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.operator != "" {
				c.operator = `{"vhost":"/","name":"o","component":"operator_policy","value":` + c.operator + "}"
			}
			d := readExport(t, fmt.Sprintf(`{"rabbit_version":%q,"queues":[{"vhost":"/","name":"jobsé","arguments":{%s}}],"policies":[%s],"parameters":[%s]}`,
				c.version, c.arguments, c.policies, c.operator))
			require.Len(t, d.Queues, 1)
			assert.Equal(t, c.want, effects(d.Queues[0]))
		})
	}
}

func TestRabbitMQExportOfOneVhost(t *testing.T) {
	const rest = `"queues":[{"name":"q","durable":true,"arguments":[]}],"policies":[{%s"name":"p","pattern":"q","definition":{"message-ttl":5}}]}`
	for text, prefix := range map[string]string{
		`{"original_vhost_name":"shop","metadata":[],"limits":[],` + fmt.Sprintf(rest, ""): "vhost.shop.",
		`{"rabbit_version":"3.8.9",` + fmt.Sprintf(rest, `"vhost":"shop",`):                "vhost.shop.",
		`{"rabbit_version":"3.12.0",` + fmt.Sprintf(rest, ""):                              "",
	} {
		d := readExport(t, text)
		require.Len(t, d.Queues, 1)
		assert.Equal(t, prefix, d.Prefix, "prune must spare other vhosts")
		assert.Equal(t, prefix+"q", d.Queues[0].Name)
		assert.Equal(t, 5*time.Millisecond, d.Queues[0].Settings.TTL)
		assert.Equal(t, prefix == "", strings.Contains(strings.Join(d.Notes, "\n"), "names no vhost"))
	}
}

func TestOurJSONWithPoliciesIsNotTakenForRabbitMQs(t *testing.T) {
	d := readExport(t, `{"policies":[{"name":"p","vhost":"shop","pattern":""}],"queues":[{"name":"a"},{"name":"b","ttl":"1h"}]}`)
	assert.Equal(t, time.Hour, d.Queues[1].Settings.TTL)
}

func TestRabbitMQBindingsOfItsOwnExchanges(t *testing.T) {
	for source, kept := range map[string]bool{"amq.topic": true, "amq.rabbitmq.trace": false, "amq.rabbitmq.event": false} {
		d := readExport(t, fmt.Sprintf(`{"vhosts":[],"queues":[{"name":"q"}],"bindings":[{"source":%q,"destination":"q","destination_type":"queue"}]}`, source))
		assert.Equal(t, kept, len(d.Bindings) == 1, source)
		assert.Equal(t, !kept, strings.Contains(strings.Join(d.Notes, "\n"), "FerryMQ lacks this exchange"), source)
	}
}

func TestRabbitMQNotesAreBoundedAndHaveNoSecrets(t *testing.T) {
	var queues []string
	for i := range 1000 {
		queues = append(queues, fmt.Sprintf(`{"name":"q%d\u001b","arguments":{"x-queue-mode":"lazy","x-%d":1}}`, i, i))
	}
	d := readExport(t, `{"vhosts":[],"future":[1],"users":[{"name":"u","password_hash":"secret"}],"queues":[`+strings.Join(queues, ",")+
		`],"parameters":[{"component":"shovel","name":"s","value":{"src-uri":"amqp://u:secret@old"}}]}`)
	notes := strings.Join(d.Notes, "\n")
	assert.Less(t, len(d.Notes), 250)
	for _, want := range []string{`"shovel"`, `the key "future"`, "and 980 more", "more notes"} {
		assert.Contains(t, notes, want)
	}
	assert.NotContains(t, notes, "secret")
	assert.NotContains(t, notes, "\x1b")
}

// rabbitMistakes has the third line of a file, and a part of its mistake.
var rabbitMistakes = map[string]string{
	`"queues":[{"name":"q";}]`:                                               "invalid JSON",
	`"queues":[{"name":"q"`:                                                  "invalid JSON",
	`"queues":{"name":"q"}`:                                                  "queues: want a list",
	`"queues":[{"name":"a"},{"name":"q","durable":1}]`:                       "queues, entry 2: durable: want true or false",
	`"queues":[7]`:                                                           "queues, entry 1: want an object",
	`"metadata":{"default_queue_type":7}`:                                    "metadata: default_queue_type: want a text",
	`"queues":[{}]`:                                                          "a name has 1 to 255 bytes",
	`"queues":[{"name":"q","arguments":7}]`:                                  "one JSON object",
	`"exchanges":[{"name":"x"}]`:                                             `exchange "x": type is missing`,
	`"bindings":[{"source":"x","destination":"q"}]`:                          "want queue or exchange",
	`"policies":[{"name":"p"}]`:                                              `policy "p": pattern: it is missing`,
	`"policies":[{"name":"p","pattern":"("}]`:                                `policy "p": pattern: `,
	`"queues":[{"name":"q","arguments":{"x-expires":0}}]`:                    `queue "q": invalid arg 'x-expires': 0 is below 1`,
	`"policies":[{"name":"p","pattern":"","definition":{"max-length":"7"}}]`: "max-length: expected an integer",
}

func withThirdLine(line string) []byte { return []byte("{\r\n\"vhosts\":[],\r\n" + line + "}") }

func TestRabbitMQMistakesAreNamedByLine(t *testing.T) {
	for line, want := range rabbitMistakes {
		_, err := definitions.Read("r.json", withThirdLine(line))
		require.ErrorIs(t, err, client.ErrInvalid, line)
		assert.Regexp(t, "^r.json:3: [^\n]*$", err.Error())
		assert.ErrorContains(t, err, want)
	}
}

func TestRabbitMQMistakeInAVhostNamesItsKey(t *testing.T) {
	_, err := definitions.Read("r.json", []byte(`{"rabbit_version":"4.0.0","vhosts":[{"name":"a","metadata":7}]}`))
	assert.ErrorContains(t, err, "vhosts, entry 1: metadata: want an object")
}

func TestRabbitMQPatternThatNeverEndsIsAMistake(t *testing.T) {
	_, err := definitions.Read("r.json", withThirdLine(`"policies":[{"name":"p","pattern":"^(a|aa)+\\1$"}],"queues":[{"name":"`+strings.Repeat("a", 200)+`b"}]`))
	assert.ErrorContains(t, err, `r.json:3: policy "p": matching the patterns takes too long`)
}

// FuzzRabbitMQ checks that a document from RabbitMQ's definitions can be written and read again.
func FuzzRabbitMQ(f *testing.F) {
	f.Add(debianExport(f))
	f.Add([]byte(`{"original_vhost_name":"v","metadata":{"default_queue_type":"quorum"},"queues":[{"name":"q"}],
		"exchanges":[{"name":"x","type":"x-delayed-message","arguments":{"x-delayed-type":"topic"}}]}`))
	for line := range rabbitMistakes {
		f.Add(withThirdLine(line))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		d, err := definitions.Read("r.json", data)
		if err != nil {
			require.ErrorIs(t, err, client.ErrInvalid)
			return
		}
		var users access.Document
		if _, _, err := d.AddUsers(&users, &access.Extras{}); err == nil {
			assert.Nil(t, users.User(access.AnonymousUser))
		}
		var written strings.Builder
		require.NoError(t, definitions.Write(&written, d))
		assert.Len(t, readExport(t, written.String()).Queues, len(d.Queues))
	})
}
