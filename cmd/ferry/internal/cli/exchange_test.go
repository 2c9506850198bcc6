package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport/api"
)

// exchangeRig runs commands as the administrator of a node in this process.
type exchangeRig struct {
	t    *testing.T
	node *doortest.Node
}

func (x exchangeRig) try(line string) ran {
	return ferry(x.t, map[string]string{credentialsVariable: secure.Folder(filepath.Dir(x.node.Config.Secure)).Admin()}, "", strings.Fields(line)...)
}

// repeatUntilRefused runs a command with a short timeout, which is refused for a cause until that
// timeout ends. If the timeout ends during an attempt, the command rightly reports an unknown
// outcome or the timeout instead of the cause. It is then run again.
func repeatUntilRefused(t *testing.T, cause string, command func() ran) ran {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; {
		r := command()
		if r.code == ExitUnavailable && strings.Contains(r.err, cause) {
			return r
		}
		require.Contains(t, []int{ExitUnavailable, ExitUnknown}, r.code, r.err)
		require.True(t, time.Now().Before(deadline), "want %q, got: %s", cause, r.err)
	}
}

func (x exchangeRig) runUntilRefused(line, cause string) string {
	x.t.Helper()
	return repeatUntilRefused(x.t, cause, func() ran { return x.try(line) }).err
}

func (x exchangeRig) run(code int, line string) ran {
	x.t.Helper()
	r := x.try(line)
	require.Equal(x.t, code, r.code, "%s: %s", line, r.err)
	return r
}

// ok returns the output of the last command.
func (x exchangeRig) ok(lines ...string) (out string) {
	x.t.Helper()
	for _, line := range lines {
		out = x.run(ExitOK, line).out
	}
	return out
}

func TestExampleUsersOfTheManualHaveTheRightsThatTheyNeed(t *testing.T) {
	t.Parallel()
	x, credentials := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "user.cred")
	example := func(page, command string) string {
		text, err := os.ReadFile("../../../../docs/operations/" + page)
		require.NoError(t, err)
		line := regexp.MustCompile(command + ".*").Find(text)
		require.NotNil(t, line, command)
		return strings.ReplaceAll(string(line), "'", "")
	}
	as := " --credentials " + credentials
	x.ok(example("compose.md", "user add shop")+" --out "+credentials, "queue create orders"+as, "publish orders chairs"+as)
	require.Contains(t, x.ok("message browse orders --body"+as), "chairs")

	credentials = filepath.Join(t.TempDir(), "billing.cred")
	x.ok("exchange create events", "user add billing --out "+credentials, example("access.md", "user grant billing --manage 'amq.gen"))
	as = " --credentials " + credentials
	x.ok("queue create amq.gen-billing.x"+as, "exchange bind events amq.gen-billing.x"+as, "consume amq.gen-billing.x --idle 10ms"+as)
}

func TestExchangeCommands(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	require.Equal(t, "exchange orders created\n", x.ok("queue create paid", "exchange create orders --type topic --alternate rest"))
	require.Contains(t, x.run(ExitRefused, "exchange create orders").err, "other settings")
	require.Contains(t, x.ok("exchange create orders --if-missing"), "exists, with other settings")
	require.Contains(t, x.run(ExitUsage, "exchange create x --type random").err, "use direct, fanout")
	x.run(ExitUsage, "exchange bind orders paid --arguments [1]")
	require.Contains(t, x.run(ExitNotFound, "exchange bind missing paid").err, "no such exchange")
	require.Contains(t, x.run(ExitNotFound, "exchange bind orders missing").err, "is no queue")

	x.ok("exchange bind orders paid --key *.paid", "exchange bind amq.fanout orders --to-exchange")
	require.Regexp(t, `amq.topic +topic +0 +standard.*\norders +topic +1 +rest`, x.ok("exchange list"))
	require.JSONEq(t, `{"name":"orders","type":"topic","auto_delete":false,"internal":false,"delayed":false,"standard":false,"bindings":1,
		"alternate":"rest","alternate_owner":"admin"}`, x.ok("exchange show orders -o json"))
	require.Regexp(t, `amq.fanout +exchange orders +admin +active\norders +queue paid +\*.paid +admin +active`, x.ok("exchange bindings"))
	require.JSONEq(t, `[{"source":"orders","destination":"paid","to_exchange":false,"key":"*.paid","owner":"admin"}]`, x.ok("exchange bindings --to paid -o json"))

	require.Contains(t, x.ok("exchange publish amq.fanout seven --key order.paid"), "in 1 queue")
	require.Contains(t, x.run(ExitRefused, "exchange publish orders eight --key order.sent").err, "unroutable")
	require.Contains(t, x.ok("queue show paid -o json"), `"ready":1,`)

	narrow := client.Binding{Source: "amq.match", Destination: "paid", Arguments: []byte("\x01nb\x07")} // an integer of 8 bits
	require.NoError(t, x.node.Conn.Bind(t.Context(), narrow))
	x.ok(`exchange unbind amq.match paid --arguments {"n":7}`)
	x.run(ExitNotFound, `exchange unbind amq.match paid --arguments {"n":7}`)
	x.run(ExitRefused, "exchange delete orders --if-unused")
	require.Equal(t, "[]\n", x.ok("exchange delete orders", "exchange bindings -o json"))
}

func TestRemovingTheOwnerOfABindingNeedsForce(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "shop.cred")
	x.ok("user add shop --manage > --consume > --publish > --out "+file, "queue create q",
		"exchange create x --alternate rest --credentials "+file, "exchange bind x q --key k --credentials "+file)
	refusal := x.run(ExitRefused, "user remove shop").err
	require.Regexp(t, `1 binding would stop.*x to queue q \(key "k", owner shop\)`, refusal)
	require.Regexp(t, `1 alternate exchange would stop.*x \(alternate rest, owner shop\)`, refusal)
	require.Regexp(t, `shop +stopped`, x.ok("user remove shop --force", "exchange bindings x"))
	x.run(ExitRefused, "exchange publish x m --key k")
	x.ok("exchange bind x q --key k", "exchange publish x m --key k")
}

func TestARestoredQueueGetsItsBindings(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "backup")
	before := x.ok("queue create q", "exchange create first --type fanout", "exchange create second --type topic --auto-delete",
		"exchange bind first second --to-exchange", "exchange bind second second --to-exchange --key loop", "exchange bind second q --key #",
		`exchange bind amq.match q --arguments {"a":1}`, "exchange bindings")
	x.ok("backup create "+file, "queue delete q", "exchange delete second")
	require.Contains(t, x.run(ExitRefused, "backup restore "+file).err, "it has the exchange first")
	require.Equal(t, before, x.ok("backup restore "+file+" --queues q", "exchange bindings"))
	require.Regexp(t, `Type: +topic\nFlags: +auto-delete`, x.ok("exchange show second"))
	require.Equal(t, before, x.ok("backup restore "+file+" --queues q --to copy", "exchange bindings"), "a copy gets no new messages")
}

func TestARestoredCopyPassesNothingOnAndStays(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "backup")
	ctx, conn := t.Context(), x.node.Conn
	x.ok("queue create live", "exchange create dead --type fanout", "exchange bind dead live",
		"queue create moves --dead-letter-to live --max-priority 3 --auto-delete --expires-after 1h --max-ready 5",
		"queue create routes --max-priority 3 --drop-dead-letters")
	route := api.DeadLetterRoute{Set: true, Exchange: "dead"}
	require.NoError(t, conn.ChangeQueue(ctx, "routes", client.QueueChange{OptionsChange: client.OptionsChange{SetRules: api.QueueRules{DeadLetterRoute: route}}}))
	x.ok("backup create " + file)
	for _, name := range []string{"moves", "routes"} {
		said := x.run(ExitOK, "backup restore "+file+" --queues "+name+" --to copy."+name).err
		info, err := conn.Queue(ctx, "copy."+name)
		require.NoError(t, err)
		require.Empty(t, info.DeadLetterTarget)
		require.Equal(t, api.QueueRules{MaxPriority: api.LimitOf(3)}, info.Rules)
		require.Contains(t, said, "a copy keeps its dead letters")
	}

	const warning = "dropped while the exchange dead is missing"
	x.ok("queue delete routes", "queue delete live", "exchange delete dead")
	require.Contains(t, x.run(ExitOK, "backup restore "+file+" --queues routes").err, warning)
	x.ok("queue delete routes")
	require.NotContains(t, x.run(ExitOK, "backup restore "+file+" --queues *").err, warning)
}

func TestExchangesStayInTheirShards(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("shard create shop", "shard assign shop vhost.shop.>", "queue create vhost.shop.q", "exchange create vhost.shop.x", "exchange create x",
		"exchange create z.x", "exchange bind vhost.shop.amq.topic vhost.shop.q")
	require.Regexp(t, `(?s)amq.topic .*\nvhost.shop.amq.topic .*\nvhost.shop.x .*\nx .*\nz.x `, x.ok("exchange list"))
	require.Contains(t, x.run(ExitRefused, "exchange bind x vhost.shop.q").err, "both ends in one shard")
	require.Contains(t, x.run(ExitRefused, "shard assign shop z.>").err, "z.x")
	x.ok("queue delete vhost.shop.q")
	require.Contains(t, x.run(ExitRefused, "shard delete shop").err, "vhost.shop.x")
	x.ok("exchange delete vhost.shop.x", "shard delete shop")
}

func TestADefaultExchangeAddsTheMessagesOfAllShards(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	x := exchangeRig{t, node}
	x.ok("shard create far", "shard assign far vhost.shop.far.>", "queue create vhost.shop.far.q", "queue create vhost.shop.q")
	for _, queue := range []string{"vhost.shop.far.q", "vhost.shop.far.q", "vhost.shop.q"} {
		_, err := node.Conn.Route(t.Context(), client.Route{Keys: []string{queue}})
		require.NoError(t, err)
	}
	for _, prefix := range []string{"", "vhost.shop."} {
		var all []client.ExchangeInfo
		for e, err := range node.Conn.Internal().BuiltInExchanges(t.Context(), prefix) {
			require.NoError(t, err)
			all = append(all, e)
		}
		require.Equal(t, []client.ExchangeInfo{{Name: "vhost.shop.amq.default", PublishedIn: 3, PublishedOut: 3}}, all)
	}
	x.ok("exchange bind amq.fanout vhost.shop.q", "exchange publish amq.fanout hello")
	require.Regexp(t, `Messages: +1 in, 1 out`, x.ok("exchange show amq.fanout"))
	require.Contains(t, x.ok("exchange list amq.f -o json"), `"published_in":1,"published_out":1`)
}
