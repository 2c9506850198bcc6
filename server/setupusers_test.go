package server_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster/store"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

func defaultUser(login, password string) config.Founding {
	return config.Founding{Login: login, Password: access.NewSecret(password), Source: "RABBITMQ_DEFAULT_PASS", Vhost: "/shop"}
}

// awaitWarning waits until the status at an open node has a warning with a text.
func awaitWarning(t *testing.T, at *config.Config, node, kind, text string) {
	conn, err := client.Dial(t.Context(), "ferry://"+at.Listen, client.WithFollowLeader(false))
	require.NoError(t, err)
	defer conn.Close()
	require.Eventually(t, func() bool {
		info, _ := conn.Cluster(t.Context())
		return slices.ContainsFunc(info.Warnings, func(w client.NodeWarning) bool {
			return w.Node == node && w.Kind == kind && strings.Contains(w.Problem+w.Remedy, text)
		})
	}, time.Minute, 10*time.Millisecond, "%s on %s", kind, node)
}

func TestClusterIsNeverOpenIfOneFounderHasAPassword(t *testing.T) {
	t.Parallel()
	all := []*config.Config{setupConfig(t, ""), setupConfig(t, ""), setupConfig(t, "")}
	for i, c := range all {
		c.Node, c.BootstrapExpect, c.Join = fmt.Sprint("n", i+1), 3, []string{all[0].Gossip}
	}
	all[2].Founding, all[2].HTTP = defaultUser("app", "s3cret"), ports.ForTest(t)
	nodes := []setupNode{beginSetup(t, all[0]), beginSetup(t, all[2])}
	metrics, err := http.Get("http://" + all[2].HTTP + "/metrics")
	require.NoError(t, err)
	require.NoError(t, metrics.Body.Close())
	require.Equal(t, http.StatusServiceUnavailable, metrics.StatusCode)

	early, err := client.Dial(t.Context(), "ferry://"+all[0].Listen)
	require.NoError(t, err)
	defer early.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	created := make(chan error, 1)
	go func() { created <- early.CreateTopic(ctx, "early", client.TopicSettings{}) }()

	for _, n := range append(nodes, beginSetup(t, all[1])) {
		defer n.Stop() // together, because the last one cannot transfer its leadership
		n.awaitReady()
	}
	cancel()
	require.Error(t, <-created)
	for _, c := range all {
		require.Eventually(t, func() bool { return logInToShop(c, "app:s3cret") == nil }, time.Minute, 100*time.Millisecond)
		require.ErrorIs(t, logInToShop(c, "guest:guest"), amqp.ErrCredentials)
	}
}

func TestNodeThatEndsBeforeItsFirstUsersStaysClosedAndAddsThemLater(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, definitionsFile(t, "subscriptions: [{name: s, topic: missing}]")) // only the running cluster refuses it
	c.Founding = defaultUser("app", "s3cret")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.ErrorContains(t, server.Run(ctx, new(*c), slog.New(slog.DiscardHandler), "test"), "neither in the file nor in the cluster")

	c.Founding, c.Definitions = config.Founding{}, ""
	n := beginSetup(t, c).awaitReady()
	require.Error(t, logInToShop(c, "guest:guest"))
	n.end()

	c.Founding = defaultUser("app", "s3cret")
	beginSetup(t, c).awaitReady()
	require.NoError(t, logInToShop(c, "app:s3cret"))
}

func TestPasswordSettingDoesNotCloseARunningCluster(t *testing.T) {
	t.Parallel()
	old := setupConfig(t, "")
	beginSetup(t, old).awaitReady().end()
	for text, f := range map[string]config.Founding{
		"RABBITMQ_DEFAULT_PASS": defaultUser("app", "s3cret"),
		"--users":               {Definitions: shopExport},
		shopExport:              {Definitions: shopExport},
		"missing.json":          {Definitions: filepath.Join(t.TempDir(), "missing.json")},
		"unreadable":            {Mistake: errors.New("unreadable")},
	} {
		old.Founding = f
		n := beginSetup(t, old).awaitReady()
		awaitWarning(t, old, "n1", "password_ignored", text)
		n.end()
	}

	empty := setupConfig(t, "")
	empty.Node, empty.BootstrapExpect, empty.Join, empty.Founding = "n2", 3, []string{old.Gossip}, defaultUser("app", "s3cret")
	defer beginSetup(t, old).awaitReady().Stop()
	defer beginSetup(t, empty).awaitReady().Stop()
	awaitWarning(t, old, "n2", "password_ignored", "ferry user remove anonymous")
	require.NoError(t, logInToShop(empty, "any:thing"))
}

func TestNodeThatWouldFoundASecondClusterWarns(t *testing.T) {
	t.Parallel()
	first, added := setupConfig(t, ""), setupConfig(t, "")
	added.Node, added.BootstrapExpect, added.Join = "n2", 0, []string{first.Gossip}
	defer beginSetup(t, first).awaitReady().Stop()
	defer beginSetup(t, added).awaitReady().Stop()
	awaitWarning(t, added, "n1", "bootstraps_alone", "--join")
}

func TestPasswordThatCannotBeUsedStopsTheFirstStart(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	for _, c.Founding = range []config.Founding{
		{Mistake: errors.New("unreadable")}, {Unused: errors.New("encrypted")}, defaultUser("app", strings.Repeat("x", access.MaxPasswordBytes+1)),
	} {
		_, err := server.Supervise(c, slog.New(slog.DiscardHandler), "test")
		require.ErrorIs(t, err, server.ErrFounding)
	}

	c = setupConfig(t, definitionsFile(t, `{"rabbit_version":"4.0.0","users":[{"name":"guest","password":"guest","tags":"management"}]}`))
	c.AMQP = "192.0.2.1:5672" // the node stops before it listens
	_, err := server.Supervise(c, slog.New(slog.DiscardHandler), "test")
	require.ErrorContains(t, err, "guest is no administrator")
}

func TestLeftoverGuestIsNoAdministratorBesideTheUsersOfAFile(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	const hash = `"password_hash":"c2FsdL7ekDhtRQzqi3e4IviIcGXk5avxMsL53M/Mf71Mul41"` // of "secret"
	for name, c := range map[string]struct {
		entry, password string
		named, added    bool
	}{
		"not in the file":      {`"name":"other"`, "guest", false, false},
		"no administrator":     {`"name":"guest","password":"guest","tags":"management"`, "guest", false, false},
		"changed in the file":  {`"name":"guest","tags":"administrator",` + hash, "guest", false, false},
		"without a password":   {`"name":"guest","tags":"administrator","password_hash":""`, "guest", false, false},
		"administrator":        {`"name":"guest","password":"guest","tags":["administrator"]`, "guest", false, true},
		"named by FERRY_USER":  {`"name":"other"`, "guest", true, true},
		"another default user": {`"name":"other"`, "s3cret", false, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conf := setupConfig(t, definitionsFile(t, `{"rabbit_version":"4.0.0","users":[{"name":"app",`+hash+`},{`+c.entry+`}]}`))
			conf.Founding = defaultUser("guest", c.password)
			conf.Founding.Named = c.named
			beginSetup(t, conf).awaitReady()
			if err := logInToShop(conf, "guest:"+c.password); c.added {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, amqp.ErrCredentials)
			}
		})
	}
}

func TestClosingAClusterKeepsTheVhostsInUse(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	n := beginSetup(t, c).awaitReady()
	conn, err := amqp.Dial("amqp://" + c.AMQP + "/%2Fshop")
	require.NoError(t, err)
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare("orders", true, false, false, false, nil)
	require.NoError(t, errors.Join(err, conn.Close()))
	n.end()

	c.Founding = config.Founding{Login: "app", Password: access.NewSecret("s3cret"), UserAtAnyStart: true}
	beginSetup(t, c).awaitReady()
	require.NoError(t, logInToShop(c, "app:s3cret"))
}

func TestDefaultUserHasOnlyItsTagsAndPermissions(t *testing.T) {
	t.Parallel()
	narrow := &access.Account{Permissions: []access.Permission{{Vhost: "/shop", Configure: "^orders$", Read: "^orders$"}}}
	for name, first := range map[string]*access.Account{"new volume": narrow, "volume with an administrator": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := setupConfig(t, "")
			c.Founding = defaultUser("app", "s3cret")
			c.Founding.Account = first
			beginSetup(t, c).awaitReady().end()
			c.Founding.Account = narrow
			beginSetup(t, c).awaitReady()

			conn, err := amqp.Dial("amqp://app:s3cret@" + c.AMQP + "/%2Fshop")
			require.NoError(t, err)
			defer conn.Close()
			ch, err := conn.Channel()
			require.NoError(t, err)
			_, err = ch.QueueDeclare("orders", true, false, false, false, nil)
			require.NoError(t, err)
			_, err = ch.QueueDeclare("other", true, false, false, false, nil)
			require.Equal(t, first == nil, err == nil, err)

			operator, err := client.Dial(t.Context(), "ferry://"+c.Listen, client.WithCredentials(filepath.Join(c.Data, server.CredentialsFile)))
			require.NoError(t, err)
			defer operator.Close()
			users, err := operator.Access(t.Context())
			require.NoError(t, err)
			require.Equal(t, first == nil, users.User("app").Admin)
			require.Equal(t, first == nil, users.Extras.Password("app").Scope == access.ScopeAll)
		})
	}
}

func TestGuardOfRabbitMQStopsOnlyAFirstStartThatWouldLetInGuest(t *testing.T) {
	t.Parallel()
	named := defaultUser("guest", "guest")
	named.Named = true
	for name, c := range map[string]struct {
		founding           config.Founding
		file               string
		accepted, existing bool
		stops              bool
	}{
		"no users":           {stops: true},
		"guest:guest":        {founding: defaultUser("guest", "guest"), stops: true},
		"FERRY_USER=guest":   {founding: named},
		"a default user":     {founding: defaultUser("app", "s3cret")},
		"users of a file":    {founding: defaultUser("guest", "guest"), file: shopExport},
		"FERRY_WITHOUT_AUTH": {accepted: true},
		"an existing volume": {existing: true},
	} {
		conf := setupConfig(t, c.file)
		if c.existing {
			beginSetup(t, conf).awaitReady().end()
		}
		lock, err := store.Lock(conf.Data) // so a node that passes the check stops before it listens
		require.NoError(t, err)
		conf.AMQP, conf.WithoutAuth, conf.Founding = ":5672", c.accepted, c.founding
		conf.Founding.Guard = errors.New("auth_backends.1")
		if _, err = server.Supervise(conf, slog.New(slog.DiscardHandler), "test"); c.stops {
			require.ErrorIs(t, err, server.ErrFounding, name)
			require.Regexp(t, "auth_backends.1.*FERRY_PASSWORD.*FERRY_WITHOUT_AUTH=true", err.Error(), name)
		} else {
			require.ErrorIs(t, err, server.ErrLocked, name)
		}
		require.NoError(t, lock.Close())
	}
}

func TestGuardWithItsOwnRemedyAsksForNoPassword(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	lock, err := store.Lock(c.Data) // so a node that passes the check stops before it listens
	require.NoError(t, err)
	defer lock.Close()
	c.AMQP, c.Founding = ":5672", config.Founding{Guard: errors.New("bind-hostname"), GuardRemedy: "change it"}
	_, err = server.Supervise(c, slog.New(slog.DiscardHandler), "test")
	require.ErrorContains(t, err, "log in: change it, or set FERRY_WITHOUT_AUTH=true")
}
