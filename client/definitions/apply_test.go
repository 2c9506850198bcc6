package definitions

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func taskWith(action Action, results ...error) *task {
	t := &task{Change: Change{Action: action, Kind: kindQueue, Name: "q", Outcome: Planned}, alone: true}
	for _, err := range results {
		t.then("its creation", func(context.Context) error { return err })
	}
	return t
}

func TestARunThatFailsSaysWhatWasDone(t *testing.T) {
	failure := func(code api.Code) error { return &client.Error{Code: code} }
	for _, c := range []struct {
		second  *task
		want    Outcome
		unknown bool // a caller must not take the error for "nothing was done"
	}{
		{taskWith(Create, failure(api.CodeConflict)), Failed, false},
		{taskWith(Create, failure(api.CodeNoLeader)), Failed, true},
		{taskWith(Create, nil, failure(api.CodeDenied)), Partial, false},
		{taskWith(Create, failure(api.CodeUnknownOutcome)), Unknown, true},
	} {
		p := &plan{}
		p.phases[0] = []*task{taskWith(Delete, failure(api.CodeNotFound)), c.second, taskWith(Create, nil)}
		p.phases[1] = []*task{taskWith(Delete, nil)}
		cause := run(t.Context(), p.phases[:])
		require.Error(t, cause)
		var outcomes []Outcome
		for _, change := range p.changes() {
			outcomes = append(outcomes, change.Outcome)
		}
		assert.Equal(t, []Outcome{Done, c.want, Planned, Planned}, outcomes)
		err := stopped(p.changes(), cause)
		assert.ErrorContains(t, err, "stopped after 1 of 4 changes: queue q: ")
		assert.Equal(t, c.unknown, errors.Is(err, client.ErrUnknownOutcome), err)
	}
	assert.NotErrorIs(t, stopped([]Change{{Outcome: Failed}}, failure(api.CodeNoLeader)), client.ErrUnknownOutcome)
}
