package definitions_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client/definitions"
)

func TestElasticMQSettingsWithoutEffectHaveNotes(t *testing.T) {
	d, err := definitions.Read("E.CONF", []byte("\ufeffrest-sqs.bind-port = 4566\r\nauto-create-queues.enabled = true\r\n"+
		"queues.a { copyTo = b, deadLetterQueue {}, receiveMessageWait = 1m }"))
	require.NoError(t, err)
	assert.Regexp(t, "FERRY_API=:4566.*:2: auto-create.*:3: queue a: copyTo.*deadLetterQueue is an unknown.*20 is used", strings.Join(d.Notes, " "))
}

func TestAMistypedSectionOfElasticMQHasANote(t *testing.T) {
	d, err := definitions.Read("e.conf", []byte("rest-stats {}, queues-storage {}, defaults {}, rest-sqs {}\nqueus { a {} }"))
	require.NoError(t, err)
	assert.Equal(t, []string{"e.conf:2: queus is an unknown key, and is ignored: did you mean queues?"}, d.Notes)
}

func TestACommentOfElasticMQMayHaveAnyBytes(t *testing.T) {
	d, err := definitions.Read("e.conf", []byte("# gr\xfc\xdfe\nqueues.a.tags.t = grüße // \xfc"))
	require.NoError(t, err)
	assert.Equal(t, "grüße", d.Queues[0].Options.Labels["sqs.tag.t"])
}

func TestAMistakeOfElasticMQHasItsLine(t *testing.T) {
	for text, want := range map[string]string{
		"queues {":                           "want }",
		"queues.a.delay = soon":              "want a duration",
		"queues { a.fifo { fifo = true } }":  "needs quotes",
		"queues.a.deadLettersQueue.name = b": "maxReceiveCount",
		"queues.a.tags.t = gr\xfc\xdfe":      "not UTF-8",
		"queues.a.tags.t = \"gr\xfc\"":       "not UTF-8",
		"queues.a.tags.t = \"\"\"\xfc\"\"\"": "not UTF-8",
		"queues.a.tags.gr\xfc\xdfe = t":      "not UTF-8",
		"queues.a = 1":                       "want {",
		"queues: [{name: a, tll: 1h}]":       `unknown key "tll"`,
	} {
		_, err := definitions.Read("e.conf", []byte("\n"+text))
		assert.ErrorContains(t, err, "e.conf:2: ", text)
		assert.ErrorContains(t, err, want, text)
	}
}

func TestAnUploadedFileCannotReadTheEnvironment(t *testing.T) {
	t.Setenv("TEAM", secret)
	file := []byte("queues.a.tags.team = ${TEAM}")
	d, err := definitions.Read("e.conf", file)
	require.NoError(t, err)
	assert.Equal(t, secret, d.Queues[0].Options.Labels["sqs.tag.team"])
	_, err = definitions.ReadWithin("e.conf", file, definitions.Limits{})
	require.Error(t, err)
}

func TestCopyToEndsWhenItIsRemovedFromTheFile(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, target := range []string{"b", ""} {
		d, err := definitions.Read("e.conf", []byte(`queues { a { copyTo = "`+target+`" }, b {} }`))
		require.NoError(t, err)
		_, err = definitions.Apply(t.Context(), s.conn, d, plainly)
		require.NoError(t, err)
		labels, err := s.conn.QueueLabels(t.Context(), "a")
		require.NoError(t, err)
		assert.Equal(t, target, labels["sqs.CopyTo"])
	}
}

func TestImportNamesWhereCopyToAndMoveToDoNotWork(t *testing.T) {
	d, err := definitions.Read("e.conf", []byte(`queues { a { copyTo = b }, b { moveTo = c }, c {},
		self { copyTo = self }, ping { copyTo = pong }, pong { moveTo = ping }, before { copyTo = ping } }`))
	require.NoError(t, err)
	require.Len(t, d.Notes, 2)
	assert.Regexp(t, "circle.*refused: before, ping, pong, self$", d.Notes[0])
	assert.Regexp(t, "SNS.*with users.*refused: a, b, before", d.Notes[1])
}

func TestAStartNamesTheCopyToThatAnExistingQueueLacks(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	notes := func(o definitions.Options, keys string) string {
		d, err := definitions.Read("e.conf", []byte("queues { a { "+keys+" }, b {} }"))
		require.NoError(t, err)
		result, err := definitions.Apply(t.Context(), s.conn, d, o)
		require.NoError(t, err)
		return strings.Join(result.Notes, "\n")
	}
	const differs = "queue a: its copyTo or moveTo differs"
	start := definitions.Options{OnlyMissing: true}
	assert.Empty(t, notes(start, ""), "as 0.10.0 has created it")
	assert.Contains(t, notes(start, "copyTo = b"), differs)
	assert.NotContains(t, notes(plainly, "copyTo = b"), differs)
	assert.NotContains(t, notes(start, "copyTo = b"), differs)
	assert.Contains(t, notes(start, ""), differs)
}
