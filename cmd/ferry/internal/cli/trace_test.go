package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/search"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// traceScene runs commands as the user with a token.
func traceScene(t *testing.T, n *doortest.Node, token string) func(code int, line string) string {
	env := map[string]string{"FERRY_URL": n.NativeURL}
	if token != "" {
		env["FERRY_CREDENTIALS"] = n.Credentials(token)
	}
	return func(code int, line string) string {
		t.Helper()
		r := ferryContext(t.Context(), env, "", strings.Fields(line)...)
		require.Equal(t, code, r.code, "%s: %s", line, r.err)
		return r.out + r.err
	}
}

func TestTraceFollowsASendersIDAcrossShardsAndDeaths(t *testing.T) {
	t.Parallel()
	n := doortest.Start(t)
	want := traceScene(t, n, "")
	for _, line := range []string{"shard create far", "shard assign far mails", "queue create mails", "queue create failed",
		"exchange create dlx --type fanout", "exchange bind dlx failed", "queue create orders --dead-letter-exchange dlx",
		"publish orders first --correlation-id 17", "publish mails second --header correlation-id=17", "publish mails third --correlation-id 2026-12-31"} {
		want(ExitOK, line)
	}
	taken, err := n.Conn.Take(t.Context(), "orders", client.TakeOptions{})
	require.NoError(t, err)
	_, err = n.Conn.Settle(t.Context(), taken[0].Handle.Reject("no bank"))
	require.NoError(t, err)
	letters, err := n.Conn.Take(t.Context(), "failed", client.TakeOptions{Wait: time.Minute})
	require.NoError(t, err)

	const life = `(?s)published +orders.*rejected +orders.*no bank.*forwarded.*published +failed.*delivered +failed`
	require.Regexp(t, life, want(ExitOK, "trace 17"))
	require.Regexp(t, strings.Replace(life, "forwarded", "acked", 1), want(ExitOK, "trace "+letters[0].ID.String()))
	require.Regexp(t, `published +mails`, want(ExitOK, "trace 17"))
	require.Regexp(t, `published +mails`, want(ExitOK, "trace 2026-12-31"))
	require.Regexp(t, `the trace covers the whole log\n`, want(ExitNotFound, "trace 18"))
	want(ExitNotFound, "trace 112-1234567-7654321")
	var own client.MessageID
	for m, err := range n.Conn.Browse(t.Context(), "mails", client.Filter{SenderID: "17"}) {
		require.NoError(t, err)
		own = m.ID
	}
	for _, flags := range []string{"--sender-id 17 --body", "--text eco", "--body --sender-id " + own.String(), "--body --sender-id " + own.UUID()} {
		out := want(ExitOK, "message browse mails "+flags)
		require.Contains(t, out, "second")
		require.NotContains(t, out, "third")
	}
}

func TestTraceOfAMessageIDKeepsTheReleasedOutput(t *testing.T) {
	t.Parallel()
	const queue = "vhost.shop.pay"
	n := doortest.Start(t)
	want := traceScene(t, n, "")
	want(ExitOK, "queue create --retry immediate "+queue)
	r, err := n.Conn.Publish(t.Context(), queue, client.Message{})
	require.NoError(t, err)
	for range 10 {
		_, err := n.Conn.Take(t.Context(), queue, client.TakeOptions{Wait: time.Minute})
		require.NoError(t, err)
		want(ExitOK, fmt.Sprint("message requeue ", queue, " ", r.ID))
	}
	require.Equal(t, 10, strings.Count(want(ExitOK, fmt.Sprint("trace -o json ", r.ID)), `"delivered"`))
	require.Regexp(t, `(?s)HOLDER +NODE.*delivered +vhost.shop.pay +\d`, want(ExitOK, fmt.Sprint("trace ", r.ID)))
}

func TestTraceSaysNotFoundOnlyIfEveryShardThatCanHaveTheIDWasSearched(t *testing.T) {
	t.Parallel()
	own := client.MessageID{Group: 1, Index: 3683706304589840}
	for id, code := range map[string]int{
		"order-17": ExitUnavailable, "6f1c2a7e-93b4-4d58-a0c1-5e7d8f9b2c34": ExitUnavailable,
		own.String(): ExitNotFound, own.UUID(): ExitNotFound,
	} {
		for _, r := range []*search.Result{
			{Timeline: client.Timeline{Missing: []string{"shard far was not searched"}}}, {Coverage: &search.Coverage{Unavailable: true}},
		} {
			require.Equal(t, code, exitCode(traceOutcome(t.Context(), id, r)), id)
		}
	}
}

func TestAnInterruptedTraceSaysHowFarItHasCome(t *testing.T) {
	t.Parallel()
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	err := traceOutcome(ctx, "x", &search.Result{Coverage: &search.Coverage{AllQueues: true, QueuesTotal: 2, Messages: 5, MessagesTotal: 9}})
	require.Equal(t, ExitInterrupted, exitCode(err))
	require.ErrorContains(t, err, "about 5 of 9 messages")
}

func TestTraceFindsWhatItHasForgottenInTheQueues(t *testing.T) {
	t.Parallel()
	for events, miss := range map[string]int{"20": ExitNotFound, "0": ExitRefused} {
		n := doortest.Start(t, "--trace-events", events)
		want := traceScene(t, n, "")
		for _, line := range []string{"queue create --vhost shop pay", "queue create other", "publish --vhost shop pay x --correlation-id order-17",
			"consume --vhost shop pay --count 1 --reject expired-card", "publish other x --correlation-id order-18"} {
			want(ExitOK, line)
		}
		_, err := n.Conn.PublishBatch(t.Context(), "other", make([]client.Message, 50))
		require.NoError(t, err)

		out := want(ExitOK, "trace order-17")
		require.Regexp(t, `(?s)published +pay.*failed +pay.*expired-card.*dead +pay.*is ready in pay in vhost shop, dead letters.*searched the dead letters: 1 message in 1 queue`, out)
		require.NotContains(t, out, "vhost.shop")
		var v view.Trace
		require.NoError(t, json.Unmarshal([]byte(want(ExitOK, "trace order-17 -o json")), &v))
		require.Empty(t, v.Events)
		require.Equal(t, []any{"vhost.shop.pay.dlq", "expired-card", true}, []any{v.Held[0].Queue, v.Held[0].Death.Error, v.Searched.Complete})
		require.Contains(t, want(ExitOK, "trace "+v.Held[0].ID), "expired-card")

		require.Contains(t, want(miss, "trace order-18"), "ferry trace order-18 --all-queues")
		require.Regexp(t, `(?s)is ready in other.*searched all queues: 52 messages in 2 queues`, want(ExitOK, "trace order-18 --all-queues"))
	}
}

func TestTraceShowsTheKeyOfAnUnroutableMessage(t *testing.T) {
	t.Parallel()
	n := doortest.Start(t)
	want := traceScene(t, n, "")
	want(ExitOK, "exchange create events --type topic")
	want(ExitRefused, "exchange publish events --key order.nwe x --correlation-id order-17")
	require.Regexp(t, `dropped +events.*unroutable.*key "order.nwe"`, want(ExitOK, "trace order-17"))
}

func TestTraceByASendersIDNeedsLookAndConsume(t *testing.T) {
	t.Parallel()
	n := doortest.StartSecure(t)
	for _, queue := range []string{"secret", "open"} {
		require.NoError(t, n.Conn.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	}
	r, err := n.Conn.Publish(t.Context(), "secret", client.Message{CorrelationID: "order-17"})
	require.NoError(t, err)
	u := access.User{Name: "support"}
	u.Look, u.Consume = []string{access.All}, []string{"open"}
	want := traceScene(t, n, n.AddUser(&u))
	want(ExitNotFound, "trace order-17")
	require.Contains(t, want(ExitOK, fmt.Sprint("trace ", r.ID)), "secret")

	for _, way := range [][2]string{{"secret", "open"}, {"open", "secret"}} {
		_, err = n.Conn.MoveMessages(t.Context(), way[0], client.Move{To: way[1]}, client.MessageRef{ID: r.ID})
		require.NoError(t, err)
	}
	require.Regexp(t, `(?s)published +open.*moved +open.*to \(hidden\)`, want(ExitOK, "trace order-17"))
	require.NotContains(t, want(ExitOK, "trace order-17 -o json"), "secret")
}

func TestTraceFindsAnAckedMessageInAHistory(t *testing.T) {
	t.Parallel()
	want := traceScene(t, doortest.Start(t, "--trace-events", "0"), "")
	for _, line := range []string{"queue create pay", "keep pay --for 1d --max-bytes 1MiB --max-memory 1MiB", "publish pay x --correlation-id order-17", "consume pay --count 1"} {
		want(ExitOK, line)
	}
	var v view.Trace
	require.NoError(t, json.Unmarshal([]byte(want(ExitOK, "trace order-17 -o json")), &v))
	require.Equal(t, "pay.history", v.Kept[0].Queue)
	require.Regexp(t, "is in the history of pay.*ferry replay pay --id "+v.Kept[0].ID, want(ExitOK, "trace order-17"))
}
