package amqp_test

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	port "github.com/ferrymq/ferrymq/protocols/amqp"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// These tests use the port of a real node.

var everything = []string{">"}

func app() *access.User {
	return &access.User{Name: "app", Publish: everything, Consume: everything, Manage: everything}
}

func closing(conn *amqp.Connection) <-chan *amqp.Error {
	return conn.NotifyClose(make(chan *amqp.Error, 1))
}

// consume declares the queue "q" and consumes from it.
func consume(t *testing.T, conn *amqp.Connection) (*amqp.Channel, <-chan amqp.Delivery) {
	ch := amqptest.Channel(t, conn)
	require.NoError(t, declareQueue("q", nil)(ch))
	deliveries, err := ch.Consume("q", "", false, false, false, false, nil)
	require.NoError(t, err)
	return ch, deliveries
}

// rawLogin sends a whole handshake, and reads nothing.
func rawLogin(t *testing.T, n *amqptest.Node, encrypted bool, user, password, vhost string) net.Conn {
	var config *tls.Config
	if encrypted {
		config = n.TLS()
	}
	return rawHandshake(t, n, config, "PLAIN", "\x00"+user+"\x00"+password, vhost)
}

// rawHandshake is like rawLogin for any mechanism. config may be nil.
func rawHandshake(t *testing.T, n *amqptest.Node, config *tls.Config, mechanism, response, vhost string) net.Conn {
	nc, err := amqp.DefaultDial(amqptest.Patience)("tcp", n.Config.AMQP)
	require.NoError(t, err)
	t.Cleanup(func() { _ = nc.Close() })
	if config != nil {
		nc = tls.Client(nc, config)
	}
	_, err = io.WriteString(nc, frame.Protocol)
	require.NoError(t, err)
	rawSend(t, nc, 0, &frame.ConnectionStartOk{Mechanism: mechanism, Response: response, Properties: port.WantsRefusals},
		&frame.ConnectionTuneOk{}, &frame.ConnectionOpen{Vhost: vhost})
	return nc
}

func rawSend(t *testing.T, nc net.Conn, channel uint16, methods ...frame.Method) {
	var wire []byte
	for _, m := range methods {
		wire = frame.AppendMethod(wire, channel, m)
	}
	_, err := nc.Write(wire)
	require.NoError(t, err)
}

// refusal returns the code and text with which a handshake fails, or "open".
func refusal(t *testing.T, n *amqptest.Node, encrypted bool, user, password, vhost string) string {
	return refusalOn(t, rawLogin(t, n, encrypted, user, password, vhost))
}

func refusalOn(t *testing.T, nc net.Conn) string {
	defer nc.Close()
	for frames := frame.NewReader(nc, frame.MinLimit); ; {
		f, err := frames.Next()
		require.NoError(t, err)
		switch m, _ := frame.ReadMethod(f.Payload); m := m.(type) {
		case *frame.ConnectionClose:
			return strconv.Itoa(int(m.Code)) + " " + m.Text
		case *frame.ConnectionOpenOk:
			return "open"
		}
	}
}

func metrics(t *testing.T, n *amqptest.Node) string {
	answer, err := n.Client.Get("http://" + n.Config.HTTP + "/metrics")
	require.NoError(t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	return string(text)
}

func TestLoginsOfASecureNode(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	token := n.AddUser(app())
	_, unknown := access.NewToken("app", time.Now(), time.Time{})

	require.Equal(t, "open", refusal(t, n, true, "app", token, "/"))
	require.Contains(t, refusal(t, n, false, "app", token, "/"), "403 ACCESS_REFUSED - this node requires TLS")
	require.Contains(t, refusal(t, n, true, "guest", "guest", "/"), "403 ACCESS_REFUSED - Login was refused: this cluster has no anonymous user")
	require.Contains(t, refusal(t, n, true, "admin", token, "/"), "403 ACCESS_REFUSED - Login was refused")
	require.Contains(t, refusal(t, n, true, "app", unknown.Reveal(), "/"), "403 ACCESS_REFUSED - Login was refused")

	old := n.TLS()
	old.MinVersion, old.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	conn, err := n.TryDial(amqp.Config{SASL: []amqp.Authentication{&amqp.AMQPlainAuth{Username: "app", Password: token}}, TLSClientConfig: old})
	require.NoError(t, err)
	require.Equal(t, uint16(tls.VersionTLS12), conn.ConnectionState().Version)
	require.NoError(t, declareQueue("q", nil)(amqptest.Channel(t, conn)))
	_, err = tls.Dial("tcp", n.Config.Listen, old)
	require.Error(t, err, "the other ports need TLS 1.3")

	require.EventuallyWithT(t, func(t *assert.CollectT) {
		audit, _ := os.ReadFile(n.Config.AuditLog)
		assert.Regexp(t, `"door":"amqp","op":"login".*"outcome":"denied"`, string(audit))
		assert.Regexp(t, `"user":"app","address":"127.0.0.1:\d+","door":"amqp".*"name":"q"`, string(audit))
		assert.NotContains(t, string(audit), token)
	}, amqptest.Patience, 10*time.Millisecond)
}

func TestACertificateLogsInItsUser(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	ca, err := os.ReadFile(n.Folder.CA())
	require.NoError(t, err)
	caKey, err := os.ReadFile(n.Folder.CAKey())
	require.NoError(t, err)
	authority, err := certs.LoadAuthority(ca, caKey)
	require.NoError(t, err)
	configOf := func(user string) *tls.Config {
		cert, key, err := authority.IssueUser(user, time.Hour)
		require.NoError(t, err)
		config, err := certs.ClientConfig(ca, cert, key, "127.0.0.1")
		require.NoError(t, err)
		return config
	}
	n.SetUser(access.User{Name: "app", Manage: []string{"q"}})
	conn, err := n.TryDial(amqp.Config{SASL: []amqp.Authentication{&amqp.ExternalAuth{}}, TLSClientConfig: configOf("app")})
	require.NoError(t, err)
	ch := amqptest.Channel(t, conn)
	require.NoError(t, declareQueue("q", nil)(ch))
	amqptest.RequireError(t, declareQueue("other", nil)(ch), amqp.AccessRefused, "for user 'app'")

	stranger := rawHandshake(t, n, configOf("stranger"), "EXTERNAL", "", "/") // RabbitMQ's Go client does not ask for refusals
	require.Regexp(t, "403 .*the user of the certificate does not exist", refusalOn(t, stranger))
	_, err = n.TryDial(amqp.Config{SASL: []amqp.Authentication{&amqp.ExternalAuth{}}})
	require.ErrorIs(t, err, amqp.ErrSASL)
}

func TestAVhostExistsOnceAUserHasAPatternInIt(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	n.DialAs("guest", "guest", "sho") // without users, every vhost exists
	token := n.AddUser(&access.User{Name: "app", Manage: []string{"vhost.shop.>"}})
	require.NoError(t, declareQueue("q", nil)(amqptest.Channel(t, n.DialAs("app", token, "shop"))), "on loopback a token needs no TLS")
	_, err := n.Conn.Queue(t.Context(), "vhost.shop.q")
	require.NoError(t, err)
	require.Contains(t, refusal(t, n, false, "app", token, "sho"), "530 NOT_ALLOWED - vhost sho not found")
	require.NoError(t, n.Dial().UpdateSecret("anything", "from guest"))
}

func TestTheEndOfATokenClosesItsConnectionsUnlessTheyHaveAnother(t *testing.T) {
	t.Parallel()
	n, user := amqptest.StartSecure(t), app()
	first := n.AddUser(user)
	entry, next := access.NewToken(user.Name, time.Now(), time.Time{})
	user.Tokens = append(user.Tokens, entry)
	n.SetUser(*user)

	idle, busy, updated, wrong := n.DialAs("app", first, ""), n.DialAs("app", first, ""), n.DialAs("app", first, ""), n.DialAs("app", first, "")
	idleClosed, busyClosed := closing(idle), closing(busy)
	require.NoError(t, declareQueue("other", nil)(amqptest.Channel(t, busy)))
	ch, deliveries := consume(t, updated)
	require.NoError(t, publishTo("", nil)(ch))
	leased := amqptest.Receive(t, deliveries)

	amqptest.RequireError(t, wrong.UpdateSecret(n.AddUser(&access.User{Name: "root", Admin: true}), ""), amqp.NotAllowed, "New secret was refused")
	require.NoError(t, updated.UpdateSecret(next.Reveal(), "rotation"))
	user.Tokens = user.Tokens[1:]
	n.SetUser(*user)
	amqptest.RequireError(t, amqptest.Receive(t, idleClosed), amqp.ConnectionForced, "the login of user app has ended")
	amqptest.RequireError(t, amqptest.Receive(t, busyClosed), amqp.ConnectionForced, "the login of user app has ended")

	require.NoError(t, leased.Ack(false))
	require.NoError(t, publishTo("", amqp.Table{"n": "next"})(ch))
	require.Equal(t, "next", amqptest.Receive(t, deliveries).Headers["n"], "nothing is delivered again")

	// A right that is taken away ends the session.
	closed := closing(updated)
	user.Consume = nil
	n.SetUser(*user)
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.ConnectionForced, "CONNECTION_FORCED - ")
}

func TestLimitsOfConnectionsAreNamed(t *testing.T) {
	t.Parallel()
	n, user := amqptest.Start(t, "--connections", "4"), app()
	user.Connections = 1
	token := n.AddUser(user)
	n.DialAs("app", token, "")
	require.Regexp(t, "530 NOT_ALLOWED - .*limit of 1 connection", refusal(t, n, false, "app", token, "/"))
	var err error
	for open := 1; err == nil; open++ { // the node's other clients count too
		require.LessOrEqual(t, open, 4)
		_, err = n.TryDial(amqp.Config{})
	}
	amqptest.RequireError(t, err, amqp.NotAllowed, "too many connections")
}

func TestBlockedPublishersDoNotUseUpTheLimitsOfConnections(t *testing.T) {
	t.Parallel()
	n, user := amqptest.Start(t, "--connections", "4", "--disk-low", "1000000GiB"), app()
	user.Connections = 1
	token := n.AddUser(user)
	block := func(conn *amqp.Connection) {
		blocks := conn.NotifyBlocked(make(chan amqp.Blocking, 100))
		require.NoError(t, amqptest.Channel(t, conn).Publish("", "q", false, false, amqp.Publishing{}))
		amqptest.Receive(t, blocks)
		t.Cleanup(n.Stop) // closing the connection would wait for the end of the alarm
	}
	for range 2 {
		block(n.DialAs("app", token, ""))
	}
	for range 5 {
		block(n.Dial())
	}
}

func TestAnOperatorSeesAndClosesConnections(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	dial := func(name string) *amqp.Connection {
		conn, err := n.TryDial(amqp.Config{Properties: amqp.Table{"connection_name": name}})
		require.NoError(t, err)
		return conn
	}
	conns := map[string]*amqp.Connection{"worker": dial("worker"), "idle": dial("idle")}
	ch, deliveries := consume(t, conns["worker"])
	require.NoError(t, publishTo("", nil)(ch))
	amqptest.Receive(t, deliveries)

	var consumers []string
	for c, err := range n.Conn.Consumers(t.Context(), "q") {
		require.NoError(t, err)
		consumers = append(consumers, c.Name+" "+c.Addr)
	}
	require.Equal(t, []string{"worker " + conns["worker"].LocalAddr().String()}, consumers)
	for _, line := range []string{"ferry_amqp_connections 2", "ferry_amqp_channels 1", `failed_logins_total{door="amqp"} 0`} {
		require.Contains(t, metrics(t, n), line+"\n")
	}

	for c, err := range n.Conn.Connections(t.Context()) {
		require.NoError(t, err)
		if c.Door == "amqp" {
			closed := closing(conns[c.Name])
			require.NoError(t, n.Conn.CloseConnection(t.Context(), c.ID))
			amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.ConnectionForced, "an operator closed the connection")
			delete(conns, c.Name)
		}
	}
	require.Empty(t, conns)
	require.Contains(t, metrics(t, n), `ferry_amqp_errors_total{code="320"} 2`)
	_, deliveries = consume(t, n.Dial())
	require.True(t, amqptest.Receive(t, deliveries).Redelivered)
}

func TestARateBlocksAConnectionAndLosesNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	t.Parallel()
	const rate, count = 20, 80
	n, user := amqptest.Start(t), app()
	user.PublishRate = rate
	conn := n.DialAs("app", n.AddUser(user), "")
	blocks := conn.NotifyBlocked(make(chan amqp.Blocking, 4*count))
	_, deliveries := consume(t, n.Dial())
	ch := amqptest.Channel(t, conn)
	for i := range count {
		require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{Body: []byte(strconv.Itoa(i))}))
		if i%rate == rate-1 { // the limit lets a single batch of any size pass
			require.NoError(t, synced(ch, nil))
		}
	}
	require.Equal(t, amqp.Blocking{Active: true, Reason: "the connection publishes too fast"}, amqptest.Receive(t, blocks))
	require.False(t, amqptest.Receive(t, blocks).Active)
	for i := range count {
		require.Equal(t, strconv.Itoa(i), string(amqptest.Receive(t, deliveries).Body))
	}
}

func TestTheLargestMessagePasses(t *testing.T) {
	t.Parallel()
	ch, deliveries := consume(t, amqptest.Start(t, "--message-max", "1MiB").Dial())
	closed := ch.NotifyClose(make(chan *amqp.Error, 1))
	body := []byte(strings.Repeat("x", 1<<20-16<<10-2))
	require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{Body: body}))
	require.Len(t, amqptest.Receive(t, deliveries).Body, len(body))
	_ = ch.Publish("", "q", false, false, amqp.Publishing{Body: append(body, 'x')}) // may see the channel closed
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.PreconditionFailed, "larger than configured max size")
}

func TestAClosedConnectionHasStoredItsPublishesAndLeftNoQueues(t *testing.T) {
	t.Parallel()
	const count = 2000
	n := amqptest.Start(t)
	conn := n.Dial()
	ch := amqptest.Channel(t, conn)
	require.NoError(t, declareQueue("q", nil)(ch))
	require.NoError(t, second(ch.QueueDeclare("owned", false, false, true, false, nil)))
	require.NoError(t, second(ch.QueueDeclare("auto", false, true, false, false, nil)))
	require.NoError(t, second(ch.Consume("auto", "", false, false, false, false, nil)))
	for range count {
		require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{}))
	}
	require.NoError(t, conn.Close())
	info, err := n.Conn.Queue(t.Context(), "q")
	require.NoError(t, err)
	require.EqualValues(t, count, info.Ready)
	require.ErrorIs(t, second(n.Conn.Queue(t.Context(), "owned")), client.ErrNotFound)
	require.ErrorIs(t, second(n.Conn.Queue(t.Context(), "auto")), client.ErrNotFound)
}

func TestAStoppingNodeCloses320AndReturnsItsMessagesAtOnce(t *testing.T) {
	t.Parallel()
	nodes := amqptest.StartCluster(t)
	conn := nodes[0].Dial()
	closed := closing(conn)
	ch, deliveries := consume(t, conn)
	require.NoError(t, second(ch.QueueDeclare("owned", false, false, true, false, nil)))
	require.NoError(t, publishTo("", nil)(ch))
	amqptest.Receive(t, deliveries)

	nodes[0].Stop()
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.ConnectionForced, "with reason 'shutdown'")
	require.ErrorIs(t, second(nodes[1].Conn.Queue(t.Context(), "owned")), client.ErrNotFound)
	d, found, err := nodes[1].Channel().Get("q", true)
	require.NoError(t, err)
	require.True(t, found && d.Redelivered)
}

func TestAConsumerThatDoesNotReadGetsFewMessagesAndLosesNone(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	const count, size = 80, 500_000
	n := amqptest.Start(t)
	ch := n.Channel()
	require.NoError(t, declareQueue("q", nil)(ch))
	deaf := rawLogin(t, n, false, "guest", "guest", "/")
	rawSend(t, deaf, 1, &frame.ChannelOpen{}, &frame.BasicConsume{Queue: "q"})
	for range count {
		require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{Body: make([]byte, size)}))
	}
	require.NoError(t, synced(ch, nil))
	require.Eventually(t, func() bool {
		info, err := n.Conn.Queue(t.Context(), "q")
		return err == nil && info.Ready < count
	}, amqptest.Patience, 10*time.Millisecond)

	_, deliveries := consume(t, n.Dial())
	for i := range count {
		if i == count/2 { // the others are in the door, in the socket or still ready
			require.NoError(t, deaf.Close())
		}
		require.NoError(t, amqptest.Receive(t, deliveries).Ack(false))
	}
}

// It measures the whole process, so it is not parallel.
func TestAnIdleConnectionKeepsNoMessage(t *testing.T) {
	const connections, size = 24, 1_000_000
	n := amqptest.Start(t)
	var all []*amqp.Connection
	for i := range connections {
		all = append(all, n.Dial())
		ch := amqptest.Channel(t, all[i])
		require.NoError(t, ch.Publish("", "nowhere", false, false, amqp.Publishing{Body: make([]byte, size)}))
		require.NoError(t, synced(ch, nil))
	}
	live := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties each sync.Pool
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	open := live()
	for _, conn := range all {
		require.NoError(t, conn.Close())
	}
	require.Less(t, open-live(), connections*size/2)
}

// Clients with one thread, such as py-amqp, read nothing while they publish.
func TestAClientWithManyBusyConsumersCanPublishWithoutReading(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	const consumers, count, size = 16, 4, 900_000
	n := amqptest.Start(t)
	ch, worker := n.Channel(), rawLogin(t, n, false, "guest", "guest", "/")
	require.NoError(t, declareQueue("q", nil)(ch))
	methods := []frame.Method{&frame.ChannelOpen{}}
	for i := range consumers {
		queue := "jobs" + strconv.Itoa(i)
		require.NoError(t, declareQueue(queue, nil)(ch))
		require.NoError(t, ch.QueueBind(queue, "", "amq.fanout", false, nil))
		methods = append(methods, &frame.BasicConsume{Queue: queue, ConsumerTag: queue, NoAck: i%2 == 0})
	}
	for i := range count {
		require.NoError(t, ch.Publish("amq.fanout", strconv.Itoa(i), false, false, amqp.Publishing{Body: make([]byte, size)}))
	}
	require.NoError(t, synced(ch, nil))

	// The publish waits for the consumers to start. Later ones are read after all deliveries have arrived.
	rawSend(t, worker, 1, methods...)
	for results := range uint64(3) {
		require.NoError(t, worker.SetDeadline(time.Now().Add(amqptest.Patience)))
		wire := frame.AppendMethod(nil, 1, &frame.BasicPublish{RoutingKey: "q"})
		require.NoError(t, second(worker.Write(frame.AppendContent(wire, 1, nil, nil, frame.MinLimit))))
		require.Eventually(t, func() bool {
			info, err := n.Conn.Queue(t.Context(), "q")
			return err == nil && info.Ready > results
		}, amqptest.Patience, 10*time.Millisecond)
	}

	require.NoError(t, worker.SetDeadline(time.Now().Add(amqptest.Patience)))
	received := map[string]int{}
	for frames, left := frame.NewReader(worker, size), consumers*count; left > 0; {
		f, err := frames.Next()
		require.NoError(t, err)
		if f.Type != frame.TypeMethod {
			continue
		}
		m, err := frame.ReadMethod(f.Payload)
		require.NoError(t, err)
		if d, ok := m.(*frame.BasicDeliver); ok {
			require.Equal(t, strconv.Itoa(received[d.ConsumerTag]), d.RoutingKey)
			received[d.ConsumerTag]++
			left--
		}
	}
}

func TestWithoutALeaderAConnectionIsClosedAndNothingIsNacked(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	nodes := amqptest.StartCluster(t)
	conn := nodes[0].Dial()
	closed, ch := closing(conn), amqptest.Channel(t, conn)
	require.NoError(t, declareQueue("q", nil)(ch))
	require.NoError(t, ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan amqp.Confirmation, 1))
	nodes[1].Stop()
	nodes[2].Stop()
	require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{}))
	amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.ConnectionForced, "no leader")
	c, answered := <-confirms
	require.False(t, answered, "%+v", c)

	// A new client would wait in vain too. Without connection.start it tries another node.
	nc, err := amqp.DefaultDial(amqptest.Patience)("tcp", nodes[0].Config.AMQP)
	require.NoError(t, err)
	defer nc.Close()
	_, err = io.WriteString(nc, frame.Protocol)
	require.NoError(t, err)
	_, err = nc.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}
