package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestAUniqueJobIsFoundAndCancelledByItsKey(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("queue create q --unique", "publish q first --dedup-id a --delay 1h", "publish q second --dedup-id b")
	require.Regexp(t, `^.*"body":"first".*\n$`, x.ok("message browse q --dedup-id a --body -o json"))
	x.run(ExitUsage, "message delete q 0-1-2 --dedup-id a")
	x.run(ExitUsage, "message delete q --dedup-id=")
	require.Equal(t, "deleted 1 of 1 message of queue q\n", x.ok("message delete q --dedup-id a"))
	x.run(ExitNotFound, "message delete q --dedup-id a")
	require.Regexp(t, `^.*"body":"second".*\n$`, x.ok("message browse q --body -o json"))
}
