package cli

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestQueuesShowTheirAMQPNames(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	require.NotContains(t, x.ok("queue create plain", "queue list")+x.ok("queue show plain"), "AMQP")

	const original = "celery@a\x1b.pidbox"
	hashed := vhost.Default.Map(original)
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), hashed, client.QueueSettings{}, client.QueueOptions{Labels: map[string]string{vhost.NameLabel: original}})
	require.NoError(t, err)
	list := x.ok("queue create vhost.shop.orders", "queue list")
	require.Regexp(t, `STATE +AMQP NAME\n`+hashed+` .* "celery@a.+pidbox"\n`, list)
	require.Regexp(t, `\nvhost.shop.orders .* orders\nvhost.shop.orders.dlq [^q]*$`, list)
	show := x.ok("queue show " + hashed)
	require.Regexp(t, `AMQP name: +"celery@a.+pidbox"\n`, show)
	require.NotContains(t, list+show, "\x1b")
	require.Contains(t, x.ok("queue show vhost.shop.orders -o json"), `"amqp_name":"orders"`)
}

func TestQueueShowNamesArgumentsWithoutEffect(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{}, client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{},
		Labels: map[string]string{vhost.DeclarationLabel: `{"x-queue-mode":"lazy","x-dead-letter-strategy":"at-least-once"}`}})
	require.NoError(t, err)
	require.Regexp(t, `those without a route wait\nArguments without effect: +"x-queue-mode"\n`, x.ok("queue show q"))
	require.Contains(t, x.ok("queue show q -o json"), `"arguments_without_effect":["x-queue-mode"]`)
}

func TestQueueShowNamesTheVhostAndThePolicy(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), vhost.Name("/shop").Map("q"), client.QueueSettings{},
		client.QueueOptions{DropDeadLetters: true, Labels: map[string]string{vhost.DeclarationLabel: `{"durable":true}`}})
	require.NoError(t, err)
	const show = "queue show q --vhost /shop"
	require.Regexp(t, `Vhost: +/shop\nPolicy: +short\n`, x.ok(`policy set short ^q {"message-ttl":7000} --vhost /shop`, show))
	require.Contains(t, x.ok(show+" -o json"), `"ttl_ms":7000`)
	require.NotContains(t, x.ok("policy delete short --vhost /shop", show), "Policy")
}

func TestTheAuthorOfAPolicyIsRemovedWithoutForce(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{},
		client.QueueOptions{DropDeadLetters: true, Labels: map[string]string{vhost.DeclarationLabel: `{"durable":true}`}})
	require.NoError(t, err)
	ops := x.node.Connect(client.WithCredentials(x.node.Credentials(x.node.AddUser(&access.User{Name: "ops", Admin: true}))))
	require.NoError(t, declaration.SetPolicy(t.Context(), ops, access.Policy{Vhost: "/", Name: "p", Definition: []byte(`{"dead-letter-exchange":"x"}`)}))
	require.Contains(t, x.ok("user remove ops", "queue show q -o json"), `"dead_letter_owner":"admin"`)
}

func TestAChangeOfPoliciesSaysWhatItLoses(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{},
		client.QueueOptions{DropDeadLetters: true, Labels: map[string]string{vhost.DeclarationLabel: `{"durable":true}`}})
	require.NoError(t, err)
	x.ok("publish q a", "publish q b", "publish q c")
	for _, step := range [][2]string{
		{`set keep q {"drop-dead-letters":false}`, `^Updated .*\n$`},
		{`set keep q {"breaker":true}`, `"q", will delete the rejected .*"keep-rejected":true`},
		{`set keep q {"drop-dead-letters":false,"max-length":9}`, `"q", will keep all overflow .* with "keep-rejected":true`},
		{`set keep q {"keep-rejected":true,"max-length":9}`, `^Updated .*\n$`},
		{`set keep q {"breaker":true}`, `"q", will delete the rejected`},
		{`set keep q {"drop-dead-letters":false}`, `^Updated .*\n$`},
		{`set keep q {"dead-letter-exchange":"x"}`, `^Updated .*\n$`},
		{`set high q {"max-length":9} --priority 2`, `"q", will have no dead-letter exchange`},
		{`set low q {"max-length":1} --priority 1`, `^Warning: [^\n]*"q", will have the policy "high" instead[^\n]*\nUpdated 0 queues.\n$`},
		{`delete high`, `queue "q".*deleted permanently: 2 messages`},
		{`set low q {"expires":900000} --priority 1`, `1 message.*lost when the queue deletes itself`},
	} {
		require.Regexp(t, step[1], x.run(ExitOK, "policy "+step[0]).err, step[0])
	}
}

func TestAProtectingPolicySaysWhichPolicyCounts(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{FailureLimit: client.FailureLimitUnlimited},
		client.QueueOptions{DropDeadLetters: true, Labels: map[string]string{vhost.DeclarationLabel: `{"durable":true}`}})
	require.NoError(t, err)
	for _, step := range [][2]string{
		{`keep q {"max-length":9}`, `^Updated .*\n$`},
		{`cap q {"failure-limit":3} --operator`, `^Updated .*\n$`},
		{`protect .* {"breaker":true} --operator`, `"q", will have the operator policy "cap" instead`},
		{`protect .* {"breaker":true} --priority 1`, `"q", will lose the policy "keep".*use an operator policy`},
		{`protect .* {"breaker":true} --priority 1`, `^Updated .*\n$`},
		{`jobs q {"consumer-timeout":600000}`, `"q", will have the policy "protect" instead.*add the keys to that one`},
		{`jobs other {"consumer-timeout":600000}`, `^Updated .*\n$`},
		{`later ^not\.declared$ {"max-length":9} --priority 2`, `"not.declared", will lose the policy "protect"`},
	} {
		require.Regexp(t, step[1], x.run(ExitOK, "policy set "+step[0]).err, step[0])
	}
	require.Regexp(t, `(?s)Set by a policy: +failure-limit, breaker\n.*Failure limit: +3, then kept`, x.ok("queue show q"))
}

func TestAPolicyNamesTheQueuesThatItSkips(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{},
		client.QueueOptions{DropDeadLetters: true, Labels: map[string]string{vhost.DeclarationLabel: `{"durable":true}`}})
	require.NoError(t, err)
	const set, why = `policy set jobs q {"fair":true}`, "its policies have not changed fair, because that needs an empty queue"
	x.ok("publish q job")
	require.Contains(t, x.run(ExitOK, set).err, `queue "q": `+why)
	require.Contains(t, x.ok("queue show q"), why)
	// Once the queue is empty, the leader's own pass over the policies may update it at any time.
	x.ok("consume q --count 1")
	require.Regexp(t, `^Updated (1 queue, "q"|0 queues)\.\n$`, x.run(ExitOK, set).err)
	require.Regexp(t, `Set by a policy: +fair\n`, x.ok("queue show q"))
}

func TestPolicyListNamesTheQueuesThatAUserMaySee(t *testing.T) {
	t.Parallel()
	x, file := exchangeRig{t, doortest.StartSecure(t)}, filepath.Join(t.TempDir(), "ann.cred")
	require.JSONEq(t, `[]`, x.ok("policy list -o json"))
	for _, name := range []string{"a", "b", "c", "d", "e", "gift cards"} {
		labels := map[string]string{vhost.DeclarationLabel: `{"durable":true}`, vhost.NameLabel: name}
		_, err := x.node.Conn.CreateQueueWithOptions(t.Context(), vhost.Name("shop").Map(name), client.QueueSettings{}, client.QueueOptions{Labels: labels})
		require.NoError(t, err)
	}
	x.ok("queue create vhost.shop.native", `policy set cap .* {"max-length":9} --vhost shop --operator`, `policy set cap .* {"max-length":8} --vhost shop`,
		`policy set gifts ^gift {"max-length":7} --vhost shop --priority 1`, `policy set cap .* {"max-length":6}`, "user add ann --consume vhost.shop.b --out "+file)
	require.Regexp(t, `\n/ +cap +policy .* 0 +0 +{"max-length":6}\nshop +cap +operator policy .* 6 +a, b, c, d, e, \.\.\. .*\n`+
		`shop +cap +policy .* 5 +a, b, c, d, e  .*\nshop +gifts +policy +\^gift +all +1 +1 +gift cards `, x.ok("policy list"))
	require.Contains(t, x.ok("policy sync --vhost shop -o json"), "updated")
	require.NotContains(t, x.ok("policy list --vhost /"), "shop")
	require.Contains(t, x.ok("policy list --vhost shop -o json"), `"queues":["a","b","c","d","e","gift cards"]`)
	require.JSONEq(t, `[
		{"vhost":"shop","name":"cap","operator":true,"pattern":".*","apply_to":"all","priority":0,"definition":{"max-length":9},"queues":["b"]},
		{"vhost":"shop","name":"cap","operator":false,"pattern":".*","apply_to":"all","priority":0,"definition":{"max-length":8},"queues":["b"]},
		{"vhost":"shop","name":"gifts","operator":false,"pattern":"^gift","apply_to":"all","priority":1,"definition":{"max-length":7},"queues":[]}]`,
		x.ok("policy list --vhost shop -o json --credentials "+file))
}

func TestPolicySetRefusesAConsumerTimeoutThatIsNoNumber(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok(`policy set jobs q {"consumer-timeout":600000}`)
	require.Contains(t, x.run(ExitUsage, `policy set jobs q {"consumer-timeout":"10m"}`).err, "number of milliseconds")
	require.Contains(t, x.ok("export"), "consumer-timeout: 600000")
	require.Contains(t, x.ok("policy list"), ` {"consumer-timeout":600000}`+"\n")
}

func TestACommandThatMissesANameSaysWhichVhostHasIt(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	x.ok("queue create payments --vhost shop", "queue create payments --vhost <b>", "exchange create events --vhost shop",
		"queue create mails --vhost shop", "queue create failed.dlq --vhost /", "queue create both", "queue create both --vhost shop")
	for line, want := range map[string]string{
		"queue show payments":                 `; the vhosts "<b>", "shop" have the queue "payments": ferry queue show payments --vhost '<b>'`,
		"explain mails --vhost /shop -o json": `; the vhost "shop" has the queue "mails": ferry explain mails -o json --vhost shop`,
		"queue pause --vhost=x -- mails":      ": ferry queue pause --vhost shop -- mails",
		"message browse failed.dlq":           ": ferry message browse failed.dlq --vhost /",
		"exchange show events":                `the exchange "events": ferry exchange show events --vhost shop`,
		"exchange bind events mails":          ": ferry exchange bind events mails --vhost shop",
		"cron list --to mails":                ": ferry cron list --to mails --vhost shop",
		"dlq redrive mails --all":             ": ferry dlq redrive mails --all --vhost shop",
		"consume mails":                       ": ferry consume mails --vhost shop",
		"publish mails private":               ": repeat the command with --vhost shop",
	} {
		require.Contains(t, x.run(ExitNotFound, line).err, want+"\n")
	}
	for _, line := range []string{"queue show events", "queue show nothing", "group resume both nothing"} {
		require.NotContains(t, x.run(ExitNotFound, line).err, "vhost")
	}
	require.Contains(t, x.run(ExitUsage, "queue show <b>").err, "add --vhost")
	ann := x.node.Credentials(x.node.AddUser(&access.User{Name: "ann", Look: []string{"vhost.shop.>"}}))
	require.Contains(t, x.run(ExitRefused, "queue show payments --url "+x.node.NativeURL+" --credentials "+ann).err, `; the vhost "shop" has the queue`)
}

func TestADeadLetterQueueHasItsNameInAVhost(t *testing.T) {
	t.Parallel()
	x := exchangeRig{t, doortest.StartSecure(t)}
	for _, v := range []vhost.Name{"/", "shop"} {
		for _, queue := range []string{"jobs", "a@b"} {
			name := queue + ".dlq --vhost " + string(v)
			x.run(ExitNotFound, "message browse "+name)
			x.ok("queue create "+queue+" --vhost "+string(v), "message browse "+name, "queue purge "+name)
			require.Contains(t, x.ok("queue show "+name+" -o json"), `"name":"`+v.Map(queue)+`.dlq"`)

			x.ok("queue create " + name) // an AMQP queue with that name wins
			require.Contains(t, x.ok("queue show "+name+" -o json"), `"name":"`+v.Map(queue+".dlq")+`"`)
		}
	}
}
