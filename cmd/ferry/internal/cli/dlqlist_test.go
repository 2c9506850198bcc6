package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// holds waits until a queue has so many ready messages and forwarded letters.
func (s site) holds(queue string, ready, letters uint64) {
	s.Helper()
	require.Eventually(s, func() bool {
		q, err := s.node.Conn.Queue(s.Context(), queue)
		return err == nil && q.Ready == ready && q.ForwardedLetters == letters
	}, time.Minute, 5*time.Millisecond, queue)
}

// failNext lets a worker fail for good with a long stack trace.
func (s site) failNext(queue string) {
	s.Helper()
	const script = `{ echo Traceback:; yes '  File "w.py"' | head -n 900; echo KeyError: sku; } >&2; exit 65`
	r := ferryContext(s.Context(), s.env, "", "consume", queue, "-n", "1", "--exec", script)
	require.Contains(s, r.err, "KeyError")
}

func TestLettersInATargetReturnToTheirQueuesWithTheUsersRights(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	s := site{t, node, map[string]string{"FERRY_URL": "ferrys://" + node.Config.Listen}}.as(access.User{Name: "root", Admin: true})
	s.want(ExitOK, "queue create failed")
	s.want(ExitOK, "topic create events")
	queues := []string{"a", "b", "c"}
	for _, queue := range queues {
		s.want(ExitOK, "topic subscribe events "+queue)
		s.want(ExitOK, "queue update "+queue+" --dead-letter-to failed")
	}
	s.want(ExitOK, "publish events body --subject x") // so the three letters have one ID
	for _, queue := range queues {
		s.failNext(queue)
	}
	s.holds("failed", 3, 3)
	require.Regexp(t, `(?s)1 +b +failed .* rejected +KeyError: sku\n +ferry dlq redrive failed --forwarded --died-in b .*\n3 dead letters\n$`, s.want(ExitOK, "dlq list"))
	require.Contains(t, s.want(ExitOK, "dlq list b"), "\n1 dead letter\n")
	require.Regexp(t, `(?s)\n    Traceback:\n      File.*\n    …\n.*\n    KeyError: sku\n$`, s.want(ExitOK, "message browse failed --died-in b"))

	outsider := s.as(access.User{Name: "outsider", Look: []string{"b"}})
	for _, command := range []string{"dlq list b", "dlq redrive b --all"} {
		require.Contains(t, outsider.want(ExitOK, command), "the right look on its dead-letter target")
	}
	require.NotContains(t, s.want(ExitOK, "dlq redrive b --error other"), "Warning")
	require.Contains(t, s.as(access.User{Name: "watcher", Look: []string{"b", "failed"}}).want(ExitOK, "dlq redrive b --all"), "manage and consume")
	s.want(ExitOK, "dlq redrive b --all --to failed")
	s.holds("failed", 3, 3)

	own := []string{"failed"}
	clerk := s.as(access.User{Name: "clerk", Look: []string{"failed", "b"}, Manage: own, Consume: own, Publish: []string{"a"}})
	require.Regexp(t, `\(hidden\) +failed .* rejected +rejected\n`, clerk.want(ExitOK, "dlq list"))
	require.Contains(t, clerk.want(ExitRefused, "dlq redrive failed --forwarded --all"), "moved 1 of 3 messages of failed, 2 refused")
	s.holds("a", 1, 0)
	require.Contains(t, s.want(ExitOK, "dlq redrive c --all"), "moved 1 of 1")
	s.holds("c", 1, 0)
	require.Contains(t, s.want(ExitOK, "dlq redrive failed --all"), "Add --forwarded")
	s.want(ExitOK, "queue delete b")
	require.Contains(t, s.want(ExitNotFound, "dlq redrive failed --forwarded --all"), "1 refused")
	s.holds("failed", 1, 1)
}

func TestToolsKnowTheQueuesAndLettersOfAMQP(t *testing.T) {
	t.Parallel()
	const shop = vhost.Name("shop")
	node, all := amqptest.StartSecure(t), []string{"vhost.shop.>"}
	s := site{t, node.Node, map[string]string{"FERRY_URL": "ferrys://" + node.Config.Listen}}.as(access.User{Name: "root", Admin: true})
	ch := amqptest.Channel(t, node.DialAs("till", node.AddUser(&access.User{Name: "till", Manage: all, Publish: all, Consume: all}), "shop"))
	s.want(ExitOK, "exchange create dead:x --type fanout --vhost shop")
	s.want(ExitOK, "queue create orders.dlq --vhost shop")
	s.want(ExitOK, "exchange bind dead:x orders.dlq --vhost shop")
	require.Contains(t, s.want(ExitOK, "exchange list dead: --vhost shop"), "dead:x")
	_, err := ch.QueueDeclare("<orders>", true, false, false, false, amqp.Table{"x-dead-letter-exchange": "dead:x"})
	s.must(err, ch.Publish("", "<orders>", false, false, amqp.Publishing{MessageId: "m-7", AppId: "till"}),
		ch.Publish("", "orders.dlq", false, false, amqp.Publishing{Headers: amqp.Table{"x-death": []any{amqp.Table{"queue": "<orders>", "reason": "rejected"}}}}))
	orders, holder := shop.Map("<orders>"), shop.Map("orders.dlq")
	s.failNext(orders)
	s.holds(holder, 2, 1) // a header makes no dead letter

	require.Regexp(t, `1 +<orders> in vhost shop +orders.dlq in vhost shop .*KeyError`, s.want(ExitOK, "dlq list"))
	require.Equal(t, "0 dead letters\n", s.want(ExitOK, "dlq list --vhost /"))
	require.Contains(t, s.as(access.User{Name: "outsider", Look: []string{orders}}).want(ExitOK, "dlq list "+orders), "the right look on the queues behind")
	frame := s.want(ExitOK, "top orders --vhost shop -n 1 --interval 100ms")
	require.Contains(t, frame, "orders.dlq in vhost shop")
	require.NotContains(t, frame, "<orders>")
	require.NotContains(t, s.want(ExitOK, "queue list --vhost /"), "orders")
	s.want(ExitUsage, "queue show orders --vhost a\x1bb")
	var letter view.Browsed
	s.must(json.Unmarshal([]byte(s.want(ExitOK, "message browse orders.dlq --died-in <orders> --vhost shop --body -o json")), &letter))
	require.Equal(t, map[string]string{"message_id": "m-7", "app_id": "till"}, letter.Properties)

	web := console.New(console.Options{Conn: node.Conn, Write: true})
	defer web.Close()
	serve := func(method, path string, form url.Values) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequest(method, "http://localhost"+console.Path+path, strings.NewReader(form.Encode()))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		web.ServeHTTP(w, r)
		return w
	}
	for _, page := range [][2]string{
		{"", `Ready</dt><dd>1<.*/dead">1<.*“orders.dlq” in vhost “shop” has 1 dead letter`},
		{"dead", `1 dead letter\..*>orders.dlq<.*"vhost">shop<`},
		{"queues?filter=%3Cord", `>&lt;orders&gt;<.*"vhost">shop<`},
		{"dead/" + orders + ".dlq", `passes its dead letters on`},
		{"dead/" + holder, `1 dead letter: KeyError: sku.*It died in “&lt;orders&gt;” in vhost “shop”.*Traceback:\n`},
		{"messages/" + letter.ID + "?queue=" + holder, `message-return.*\nKeyError: sku</dd>.*AMQP message_id</dt><dd>m-7`},
	} {
		require.Regexp(t, "(?s)"+page[1], serve(http.MethodGet, page[0], nil).Body.String())
	}
	require.Equal(t, http.StatusSeeOther, serve(http.MethodPost, "do/redrive", url.Values{"queue": {holder}, "error": {orders + " rejected: KeyError: sku"}}).Code)
	s.failNext(orders)
	s.holds(holder, 2, 1)
	require.Contains(t, s.want(ExitOK, "dlq redrive <orders> --vhost shop --all"), "moved 1 of 1")

	s.want(ExitOK, "queue create audit --vhost shop")
	s.want(ExitOK, "exchange bind dead:x audit --vhost shop")
	s.failNext(orders)
	s.holds(holder, 2, 1)
	require.Contains(t, s.want(ExitOK, "dlq redrive <orders> --vhost shop --all"), "may be copies")
	s.holds(orders, 0, 0)
	require.Contains(t, s.want(ExitOK, "dlq list"), "1 dead letter (2 with the copies in other queues)")

	s.want(ExitOK, "dlq redrive audit --vhost shop --forwarded --all")
	require.Contains(t, s.want(ExitOK, "dlq redrive <orders> --vhost shop --all"), "may be copies")
	s.holds(orders, 1, 0)
	require.Contains(t, s.want(ExitOK, "dlq list"), "Other queues got copies")
	require.Contains(t, serve(http.MethodGet, "dead/"+holder, nil).Body.String(), "Other queues got copies")

	s.must(json.Unmarshal([]byte(s.want(ExitOK, "message browse "+orders+" -o json")), &letter))
	s.want(ExitOK, "message edit "+orders+" "+letter.ID+" corrected")
	require.NotContains(t, s.want(ExitOK, "message browse "+orders), "dead:x", "it has its former exchange")

	_, err = ch.Consume("<orders>", "", false, false, false, false, nil)
	s.must(err)
	require.Contains(t, s.want(ExitOK, "consumer list --vhost shop"), "orders")
	require.NotContains(t, s.want(ExitOK, "consumer list --vhost /"), "orders")
}

func TestOldDeadLettersLeaveANeighbourItsExceptions(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	node := doortest.Start(t)
	s := site{t, node, map[string]string{"FERRY_URL": "ferry://" + node.Config.Listen}}
	fail := func(queue string, jobs int, text string) {
		s.want(ExitOK, "queue create "+queue+" --retry immediate")
		require.Equal(t, ExitOK, ferryContext(t.Context(), s.env, strings.Repeat("job\n", jobs), "publish", queue, "--lines").code)
		require.Equal(t, ExitOK, ferryContext(t.Context(), s.env, "", "consume", queue, "--follow", "-n", strconv.Itoa(10*jobs), "--nack", text).code)
	}
	fail("old", 1800, strings.Repeat("x", 1000))
	java := strings.Repeat("\n\tat shop.Orders.handle(Orders.java:40)", 10)
	for queue, text := range map[string]string{
		"php":    "PaymentException: down\nStack trace:\n" + strings.Repeat("#0 /app/Handler.php(77): handle()\n", 20) + "#20 {main}",
		"java":   "PaymentException: down" + java + "\nCaused by: IOException" + java,
		"python": "Traceback:\n" + strings.Repeat("  File \"w.py\"\n", 30) + "PaymentException: " + strings.Repeat("ü", 141),
	} {
		fail(queue, 20, text)
		require.NotContains(t, s.want(ExitOK, "dlq list "+queue), "shortened")
		fail(queue, 80, text)
		require.Regexp(t, `^100 `, s.want(ExitOK, "dlq redrive "+queue+" --error PaymentException --dry-run"))
		require.Regexp(t, `CAUSE\n100 .*\n +ferry dlq redrive [^…\n]*\n +Some of these errors were shortened, because`, s.want(ExitOK, "dlq list "+queue))
	}
}
