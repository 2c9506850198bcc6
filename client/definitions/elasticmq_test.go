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

func TestAMistakeOfElasticMQHasItsLine(t *testing.T) {
	for text, want := range map[string]string{
		"queues {":                           "want }",
		"queues.a.delay = soon":              "want a duration",
		"queues { a.fifo { fifo = true } }":  "needs quotes",
		"queues.a.deadLettersQueue.name = b": "maxReceiveCount",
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
