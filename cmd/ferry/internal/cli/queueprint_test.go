package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestADeadLetterQueueShowsWhatItsUnsetSettingsDo(t *testing.T) {
	t.Parallel()
	show := exchangeRig{t, doortest.StartSecure(t)}.ok("queue create jobs", "queue show jobs.dlq")
	require.Regexp(t, `Priorities: +a lower priority waits while there are higher ones\n`, show)
	require.Regexp(t, `Message groups: .* at a time: 1\n`, show)
}
