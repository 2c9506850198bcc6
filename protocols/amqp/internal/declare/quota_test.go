package declare_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestTheLowerRateOfTwoPoliciesAppliesWhateverItsUnit(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("old", durable))
	for i, c := range []struct{ operator, ordinary, want string }{
		{`"12/m"`, `5`, "12/m"}, {`1`, `"1000/h"`, "1000/h"}, {`"12/m"`, `"700/h"`, "700/h"},
		{`"600/m"`, `1`, "1/s"}, {`0`, `"12/m"`, "12/m"}, {`0`, `0`, "0/s"},
	} {
		setOperatorPolicy(t, n, "/", "", `{"dispatch-rate":`+c.operator+`}`)
		setPolicy(t, n.Conn, "", `{"dispatch-rate":`+c.ordinary+`}`)
		name := string(rune('a' + i))
		for _, q := range []string{"old", name} {
			run(t, n.Channel(), queue(q, durable))
			info := infoOf(t, n, q)
			assert.Equal(t, c.want, info.Rules.DispatchQuota.Or(uint32(info.Settings.DispatchRate)).String(), q)
		}
		assert.Empty(t, applyFile(t, n, exported(t, n)))
	}
}
