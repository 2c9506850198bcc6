package door

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestProblemsHaveTheNamesOfTheProtocol(t *testing.T) {
	full := &client.Error{Code: api.CodeBusy, Cause: api.CauseMessages, Op: "publish", Resource: "q", RetryAfter: 3 * time.Second}
	require.Equal(t, &Problem{
		Status: 429, Code: "busy", Cause: "messages", RetryAfter: 3 * time.Second,
		Message: `publish "q": busy (the queue has reached its message limit), retry after 3s`,
	}, ProblemOf(full))
	require.Equal(t, time.Second, ProblemOf(&client.Error{Code: api.CodeNoLeader}).RetryAfter)
	require.Equal(t, 400, ProblemOf(fmt.Errorf("item 1: %w", Invalid("no"))).Status)
	require.Equal(t, "a; b", ProblemOf(errors.Join(fmt.Errorf("a: %w", context.DeadlineExceeded), errors.New("b"))).Message)
	require.Equal(t, 500, ProblemOf(errors.New("a fault of the door")).Status)
}

// A caller repeats after 429 and 503 without fear of a duplicate.
func TestAnUnknownOutcomeIsNeverReportedAsNothingDone(t *testing.T) {
	for code := range api.CodeNames {
		p := ProblemOf(errors.Join(&client.Error{Code: code}, &client.Error{Code: api.CodeUnknownOutcome}))
		require.Equal(t, Problem{Status: 504, Code: "unknown_outcome", Message: p.Message}, *p, code)
	}
}
