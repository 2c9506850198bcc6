package fsm

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

// A vector is a quoted declaration, followed by its answers. Add vectors, but never change one: replicas of
// different releases must agree.
func TestDeclarationsGiveTheFrozenAnswers(t *testing.T) {
	vectors, err := os.ReadFile("testdata/labels.vectors")
	require.NoError(t, err)
	for vector := range strings.SplitSeq(strings.TrimSpace(string(vectors)), "\n\n") {
		quoted, want, _ := strings.Cut(vector, "\n")
		text, err := strconv.Unquote(quoted)
		require.NoError(t, err, quoted)
		ls := labelSet{{Name: "a", Value: `"x-queue-type":"quorum"`}, {Name: "amqp.declaration", Value: text}}
		parsed := ls.parse("q")
		got := fmt.Sprintf("declared=%t quorum=%t at-least-once=%t failure-limit=%t drop-dead-letters=%t listed=%d\n",
			ls.isDeclared(), ls.isQuorum(), ls.atLeastOnce(), ls.hasFailureLimitKey(), ls.hasDropLettersKey(), len(ls.listedDeclaration()))
		got += fmt.Sprintf("type=%q operator=%q backoff=%t policy=%#q\nwaiting=%#q",
			parsed.Type, parsed.Operator, parsed.HasBackoffKey(), ls.policyText(), ls.waitingDeclaration().Value)
		if strings.Contains(want, "\ndelays-returns=") { // older vectors lack this answer
			got += fmt.Sprintf("\ndelays-returns=%t", ls.delaysReturns())
		}
		assert.Equal(t, want, got, quoted)
	}
}

func TestANameLabelCountsOnlyIfItMapsToTheQueue(t *testing.T) {
	for label, want := range map[string]string{"q": "q", "": "", "Q": "", "q ": "", "\xff": ""} {
		assert.Equal(t, want, labelSet{{Name: "amqp.name", Value: label}}.amqpName("q"), label)
	}
}

func TestAChangeOfLabelsMakesANewOrderedList(t *testing.T) {
	old := labelSet{{Name: "b", Value: "1"}, {Name: "c", Value: "2"}}
	next := old.with([]api.Label{{Name: "c", Value: "3"}, {Name: "a"}, {Name: "c", Value: "4"}}, []string{"b", "c", "missing"})
	assert.Equal(t, labelSet{{Name: "a"}, {Name: "c", Value: "4"}}, next)
	assert.Equal(t, labelSet{{Name: "b", Value: "1"}, {Name: "c", Value: "2"}}, old)
	assert.True(t, next.hasAll(next[1:]))
	assert.False(t, next.hasAll(old[1:]))
}

func TestSearchingADeclarationAllocatesNothing(t *testing.T) {
	o := new(queueOptions)
	o.Labels = []api.Label{{Name: "amqp.declaration", Value: `{"durable":true}`}}
	assert.Zero(t, testing.AllocsPerRun(100, func() {
		ls := o.labels()
		if ls.isQuorum() || ls.atLeastOnce() || ls.hasFailureLimitKey() || ls.hasDropLettersKey() || ls.policyText() != "" {
			t.Error("found a key that the declaration lacks")
		}
	}))
}
