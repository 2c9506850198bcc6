package server_test

import (
	"context"
	"encoding/base64"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	amqp10 "github.com/Azure/go-amqp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
	"github.com/ferrymq/ferrymq/server/oidc"
	"github.com/ferrymq/ferrymq/transport/access"
)

// jwtNode has the queue "q", and the user "ops" for the JWTs of its issuer.
type jwtNode struct {
	*amqptest.Node
	t       *testing.T
	issuer  *oidctest.Issuer
	metrics string
}

func startJWTNode(t *testing.T) *jwtNode {
	n := &jwtNode{t: t, issuer: oidctest.Start(t)}
	n.Node = amqptest.StartSecure(t, append(n.issuer.Flags("ops:groups=ops"), "--oidc-name-claim=name")...)
	n.metrics = "https://" + n.Config.HTTP + "/metrics"
	all := []string{">"}
	n.SetUser(access.User{Name: "ops", Publish: all, Consume: all, Manage: all, Look: all})
	require.NoError(t, n.Conn.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	return n
}

// token returns a JWT of about 12 kB, as for a member of many groups.
func (n *jwtNode) token(subject string, life time.Duration) string {
	return n.issuer.Token(oidctest.Claims{"sub": subject, "name": subject + "@example.com",
		"groups": []string{"ops", strings.Repeat("g", 9000)}, "exp": time.Now().Add(life - oidc.Leeway).Unix()})
}

func (n *jwtNode) want(status int, method, url, authorization string) string {
	n.t.Helper()
	if url[0] == '/' {
		url = n.Node.Node.URL + url
	}
	r, err := http.NewRequestWithContext(n.t.Context(), method, url, nil)
	require.NoError(n.t, err)
	r.Header.Set("Authorization", authorization)
	answer, err := n.Client.Do(r)
	require.NoError(n.t, err)
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	require.NoError(n.t, err)
	require.Equal(n.t, status, answer.StatusCode, "%s: %.300s", url, body)
	return string(body)
}

func jwtAsPassword(token string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte("other:"+token))
}

func (n *jwtNode) wantEverywhere(status int, token string) {
	n.t.Helper()
	n.want(status, "GET", "/v1/whoami", "Bearer "+token)
	for _, url := range []string{"/api/whoami", n.metrics} {
		n.want(status, "GET", url, "Bearer "+token)
		n.want(status, "GET", url, jwtAsPassword(token))
	}
}

// wantAudit waits for a line, and requires that the log has no JWT.
func (n *jwtNode) wantAudit(pattern string) {
	n.t.Helper()
	var text []byte
	require.Eventually(n.t, func() bool {
		text, _ = os.ReadFile(n.Config.AuditLog)
		return regexp.MustCompile(pattern).Match(text)
	}, amqptest.Patience, 10*time.Millisecond, pattern)
	require.NotContains(n.t, string(text), "eyJ")
}

func TestHTTPNamesThePersonOfAJWTAndNeverTakesItForAnonymous(t *testing.T) {
	t.Parallel()
	n := startJWTNode(t)
	n.SetUser(access.User{Name: access.AnonymousUser, Look: []string{">"}})
	token := n.token("a", time.Hour)
	n.wantEverywhere(http.StatusOK, token)
	require.Regexp(t, `(?s)"oidc".*"a@example.com"`, n.want(http.StatusOK, "GET", "/v1/whoami", "Bearer "+token))
	require.JSONEq(t, `{"name":"ops","person":"a@example.com","tags":["management"]}`, n.want(http.StatusOK, "GET", "/api/whoami", jwtAsPassword(token)))
	require.Contains(t, n.want(http.StatusForbidden, "POST", "/", "Bearer "+token), "SQS accepts no JWT")
	signed := "AWS4-HMAC-SHA256 Credential=" + n.issuer.Token(nil) + "/20260101/r/sqs/aws4_request, SignedHeaders=host, Signature=0"
	require.Contains(t, n.want(http.StatusForbidden, "POST", "/", signed), "SQS accepts no JWT")
	n.wantEverywhere(http.StatusUnauthorized, n.token("a", -time.Hour))

	n.issuer.Down.Store(true)
	n.issuer.Rotate()
	n.wantEverywhere(http.StatusServiceUnavailable, n.token("a", time.Hour))

	_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		d.Remove("ops")
		return nil
	})
	require.NoError(t, err)
	n.wantEverywhere(http.StatusUnauthorized, token)
	n.wantAudit(`"op":"login".*"person":"a@example.com".*does not exist`)
}

func TestJWTsOfOneSubjectShareAnHTTPConnection(t *testing.T) {
	t.Parallel()
	n := startJWTNode(t)
	n.SetUser(access.User{Name: "ops", Connections: 1})
	for _, hours := range []time.Duration{2, 3, 1, 4, 5, 2} {
		n.want(http.StatusOK, "GET", "/v1/whoami", "Bearer "+n.token("a", hours*time.Hour))
	}
	n.want(http.StatusTooManyRequests, "GET", "/v1/whoami", "Bearer "+n.token("b", time.Hour))
}

func TestAMQPHoldsAJWTToItsUserAndSubject(t *testing.T) {
	t.Parallel()
	n := startJWTNode(t)
	token := n.token("a", time.Hour)
	conn := n.DialAs("other", token, "")
	var people []string
	for c, err := range n.Conn.Internal().ConnectionsOf(t.Context(), "ops") {
		require.NoError(t, err)
		people = append(people, c.Person)
	}
	require.Equal(t, []string{"a@example.com"}, people)

	ch := amqptest.Channel(t, conn)
	closed := ch.NotifyClose(make(chan *amqp.Error, 1))
	require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{UserId: "ops"}))
	_, err := ch.QueuePurge("q", false)
	require.NoError(t, err)
	n.wantAudit(`"op":"queue purge".*"person":"a@example.com","subject":"a","issuer":"http`)
	require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{UserId: "other"}))
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.PreconditionFailed, "other")

	amqptest.RequireError(t, conn.UpdateSecret(n.token("b", time.Hour), ""), amqp.NotAllowed, "another user, issuer or subject")
	n.wantAudit(`another user, issuer or subject: ops \(b at .*not ops \(a at `)

	n.issuer.Down.Store(true)
	n.issuer.Rotate()
	amqptest.RequireError(t, n.DialAs("", token, "").UpdateSecret(n.token("a", time.Hour), ""), amqp.ConnectionForced, "cannot be checked now")
}

func TestARenewedAMQPConnectionEndsWithItsUser(t *testing.T) {
	t.Parallel()
	n := startJWTNode(t)
	conn := n.DialAs("", n.token("a", time.Hour), "")
	closed := conn.NotifyClose(make(chan *amqp.Error, 1))
	require.NoError(t, conn.UpdateSecret(n.token("a", 2*time.Hour), ""))
	_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		d.Remove("ops")
		return nil
	})
	require.NoError(t, err)
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.ConnectionForced, "user ops")
}

func TestAJWTAboveTheLoginFrameIsNamed(t *testing.T) {
	t.Parallel()
	n := startJWTNode(t)
	file := n.Credentials(n.issuer.Token(oidctest.Claims{"groups": strings.Repeat("g", 20<<10)}))
	_, err := client.Dial(t.Context(), n.NativeURL, client.WithCredentials(file))
	require.ErrorIs(t, err, client.ErrDenied)
	require.ErrorContains(t, err, "the JWT is too large")
}

func TestTheEndOfAJWTEndsOnlyWhatWasNotRenewed(t *testing.T) {
	t.Parallel()
	n, ctx := startJWTNode(t), t.Context()
	for range 2 {
		_, err := n.Conn.Publish(ctx, "q", client.Message{})
		require.NoError(t, err)
	}
	require.NoError(t, n.Conn.CreateQueue(ctx, "journal", client.QueueSettings{}))
	long := n.token("a", time.Hour)
	n.want(http.StatusOK, "GET", "/v1/whoami", "Bearer "+long) // the long poll shares this connection
	short := n.token("a", 6*time.Second)
	file := n.Credentials(short)
	native, idle, renewed := n.Connect(client.WithCredentials(file)), n.DialAs("", short, ""), n.DialAs("", short, "")
	closed := idle.NotifyClose(make(chan *amqp.Error, 1))
	consumeAlone := func(conn *amqp.Connection) {
		_, err := amqptest.Channel(t, conn).Consume("journal", "", false, true, false, false, nil)
		require.NoError(t, err)
	}
	consumeAlone(idle)
	require.NoError(t, os.Rename(n.Credentials(long), file))

	ch := amqptest.Channel(t, renewed)
	got, _, err := ch.Get("q", false)
	require.NoError(t, err)
	require.NoError(t, renewed.UpdateSecret(long, ""))
	deliveries := make(chan *client.Delivery, 2)
	_, err = native.Consume(ctx, "q", func(_ context.Context, d *client.Delivery) error {
		deliveries <- d
		<-ctx.Done()
		return nil
	})
	require.NoError(t, err)
	leased := amqptest.Receive(t, deliveries)

	require.Contains(t, n.want(http.StatusUnauthorized, "POST", "/v1/queues/q/take?wait_ms=50000", "Bearer "+short), "expired")
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.ConnectionForced, "the JWT has expired")
	ended := time.Now()
	consumeAlone(renewed)
	if !testing.Short() {
		require.Less(t, time.Since(ended), 20*time.Second, "the queue is free before the session would expire")
	}
	require.Eventually(t, func() bool {
		id, err := native.Identity(ctx)
		return err == nil && id.Login == client.LoginOIDC && time.Until(id.TokenExpires) > time.Minute
	}, amqptest.Patience, 10*time.Millisecond)
	require.NoError(t, leased.Ack(ctx), "the lease has lasted")
	require.NoError(t, got.Ack(false))
	_, more, err := ch.Get("q", true)
	require.NoError(t, err)
	require.False(t, more)

	// A JWT gives no lasting secret.
	_, err = native.Internal().AWSKeys(ctx)
	require.ErrorContains(t, err, "SQS has no single sign-on")
	_, err = native.ChangeAccess(ctx, func(*access.Document) error { return nil })
	require.ErrorIs(t, err, client.ErrDenied)
}

func TestAConnectionOfAMQP10OutlivesItsJWTOnlyWithANewOne(t *testing.T) {
	t.Parallel()
	n := startJWTNode(t)
	ctx, cancel := context.WithTimeout(t.Context(), amqptest.Patience)
	defer cancel()
	login := func(token string) *amqp10.Session {
		return n.Session10(amqp10.ConnOptions{SASLType: amqp10.SASLTypePlain("", token)})
	}
	refresh := func(s *amqp10.Session, token string) (status string, _ error) {
		requests, err := s.NewSender(ctx, "/management", &amqp10.SenderOptions{Name: "pair"})
		require.NoError(t, err)
		responses, err := s.NewReceiver(ctx, "/management", &amqp10.ReceiverOptions{Name: "pair"})
		require.NoError(t, err)
		m := &amqp10.Message{Value: []byte(token), Properties: &amqp10.MessageProperties{To: new("/auth/tokens"), Subject: new("PUT")}}
		require.NoError(t, requests.Send(ctx, m, &amqp10.SendOptions{Settled: true}))
		if m, err = responses.Receive(ctx, nil); err != nil {
			return "", err
		}
		return *m.Properties.Subject, nil
	}
	long := n.token("a", time.Hour)
	_, err := refresh(login(long), n.token("b", time.Hour))
	require.ErrorContains(t, err, "another user, issuer or subject")

	short := n.token("a", 6*time.Second)
	idle, err := n.TryDial10(amqp10.ConnOptions{SASLType: amqp10.SASLTypePlain("", short)})
	require.NoError(t, err)
	renewed := login(short)
	status, err := refresh(renewed, long)
	require.NoError(t, err)
	require.Equal(t, "204", status)
	select {
	case <-idle.Done():
	case <-ctx.Done():
	}
	require.ErrorContains(t, idle.Err(), "the JWT has expired")
	sender, err := renewed.NewSender(ctx, "/queues/q", nil)
	require.NoError(t, err)
	require.NoError(t, sender.Send(ctx, amqp10.NewMessage(nil), nil))
}
