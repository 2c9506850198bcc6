package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestNotFoundNamesWhatIsMissing(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	for _, kind := range []string{"queue", "topic", "exchange"} {
		x.ok(kind + " create " + kind[:1])
	}
	for want, lines := range map[string][]string{
		"queue \"nope\": create it with `ferry queue create nope`": {"publish nope x", "consume nope", "request nope x", "reply nope --echo",
			"queue pause nope", "breaker open nope", "tenant weight nope a 1", "exchange bind e nope", "message move q 0-1-0 --to nope",
			"cron add c x --every 1h --to nope"},
		"topic \"nope\": create it with `ferry topic create nope`":           {"topic show nope", "topic subscribe nope s"},
		"exchange \"nope\": create it with `ferry exchange create nope`":     {"exchange publish nope x", "exchange bind e nope --to-exchange"},
		"queue \"a;b\": create it with `ferry queue create 'a;b' --vhost v`": {"publish a;b x --vhost v"},
		"queue \"-a\": create it with `ferry queue create -- -a`":            {"publish -- -a x"},
		"queue \"nope\": check the name with `ferry queue list`":             {"queue delete nope"},
		"queue \"nope.dlq\": check the name with `ferry queue list`":         {"consume nope.dlq"},
		"": {"consume t", "topic show q", "message delete q 0-1-0", "message delete q.dlq 0-1-0 --vhost /", "exchange unbind e q"},
	} {
		for _, line := range lines {
			_, advice, _ := strings.Cut(x.run(ExitNotFound, line).err, "; there is no ")
			assert.Equal(t, want, strings.TrimSpace(advice), line)
		}
	}
}
