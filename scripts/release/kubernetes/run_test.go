package kubernetes

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	batch "k8s.io/api/batch/v1"
)

const ordersQueue = "--set=definitions=queues: [{name: orders}]"

// dial logs in to the first pod with AMQP. config is nil without TLS.
func (r *release) dial(login, password string, config *tls.Config) (*amqp.Connection, error) {
	scheme := "amqp://"
	if config != nil {
		scheme = "amqps://"
	}
	conn, err := amqp.DialConfig(scheme+r.address(0, "amqp"), amqp.Config{
		SASL: []amqp.Authentication{&amqp.PlainAuth{Username: login, Password: password}}, TLSClientConfig: config,
	})
	if err == nil {
		r.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

func (r *release) mustDial(login, password string, config *tls.Config) *amqp.Connection {
	conn, err := r.dial(login, password, config)
	require.NoError(r.t, err)
	return conn
}

func (r *release) password() string { return string(r.secrets["mq-ferrymq"]["password"]) }

// publish waits for the confirm of a message to the queue orders.
func publish(t *testing.T, conn *amqp.Connection, body string) {
	channel, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, channel.Confirm(false))
	confirm, err := channel.PublishWithDeferredConfirm("", "orders", false, false, amqp.Publishing{Body: []byte(body)})
	require.NoError(t, err)
	select {
	case <-confirm.Done():
		require.True(t, confirm.Acked())
	case <-time.After(time.Minute):
		require.FailNow(t, "no confirm", body)
	}
}

// take removes all messages of the queue orders, and returns their bodies.
func take(t *testing.T, conn *amqp.Connection) (bodies []string) {
	channel, err := conn.Channel()
	require.NoError(t, err)
	for {
		delivery, ok, err := channel.Get("orders", true)
		require.NoError(t, err)
		if !ok {
			return bodies
		}
		bodies = append(bodies, string(delivery.Body))
	}
}

func TestUpgradesApplyGivenPasswordsAndDefinitions(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.mustUpgrade(ordersQueue)
	first := r.password()
	conn := r.mustDial("ferry", first, nil)
	publish(t, conn, "first")

	assert.Contains(t, r.mustUpgrade(ordersQueue), "ferry keeps its password")
	require.NotEqual(t, first, r.password())
	publish(t, conn, "regenerated")

	const given = ` a "b" $(c) \d`
	values := valuesFile(t, "auth: {password: '"+given+"'}")
	r.mustUpgrade(values, "--set=definitions=queues: [{name: bills}]")
	assert.Contains(t, r.ferry("queue", "list"), "bills")
	_, err := r.dial("ferry", first, nil)
	require.Error(t, err)
	conn = r.mustDial("ferry", given, nil)

	assert.NotContains(t, r.mustUpgrade(values, "--set-file=definitions="+root+"scripts/container/definitions.json"), "login ferry set")
	r.mustDial("admin", "back-office", nil)
	assert.Equal(t, []string{"first", "regenerated"}, take(t, conn))

	out, err := r.upgrade(values, "--set=definitions=queues: [{nane: bills}]")
	require.Error(t, err)
	assert.Contains(t, out, "nane")

	out, err = r.upgrade(values, valuesFile(t, `definitions: '{"users":[{"name":"ferry","password":"other"}]}'`))
	require.Error(t, err)
	assert.Contains(t, out, "the definitions would lock out ferry")
	r.mustDial("ferry", given, nil)

	// An upgrade that should repair a cluster without a leader must get past its first job.
	r.deletePod(1)
	r.deletePod(2)
	out, err = r.runHook(render(t, values), "pre-upgrade")
	require.NoError(t, err, out)
}

// With --wait, the last hook runs only after the applications of the release have logged in.
func TestLoginsWorkBeforeTheLastHook(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	const values = "--set=replicas=1,metrics.enabled=true"
	first := render(t, values, ordersQueue)
	r.must(r.apply(first))
	assert.Empty(t, take(t, r.mustDial("ferry", r.password(), nil)))

	r.must(r.apply(render(t, values, "--set=auth.password=changed")))
	r.mustDial("ferry", "changed", nil)

	r.must(r.runHook(first, "pre-rollback"))
	r.must(r.apply(first))
	require.NotEqual(t, "changed", r.password())
	r.mustDial("ferry", r.password(), nil)
	assert.Contains(t, r.must(r.apply(render(t, values))), "ferry keeps its password")

	for _, user := range []string{"helm", "prometheus"} {
		password := string(r.secrets["mq-ferrymq-keys"][user+".password"])
		// With the same password, the user would still lose its permissions.
		for _, imported := range []string{"other", password} {
			out, err := r.apply(render(t, values, valuesFile(t, `definitions: '{"users":[{"name":"`+user+`","password":"`+imported+`"}]}'`)))
			require.Error(t, err)
			assert.Contains(t, out, "would lock out "+user)
		}
		request, err := http.NewRequest(http.MethodGet, "http://"+r.address(0, "metrics")+"/metrics", nil)
		require.NoError(t, err)
		request.SetBasicAuth(user, password)
		assert.Equal(t, http.StatusOK, status(t, request, nil))
	}

	r.secrets["mq-ferrymq-setup"]["revision"] = []byte("2")
	job := all[*batch.Job](first)[0]
	assert.Contains(t, r.docker(r.runArgs(job.Name, job.Spec.Template.Spec, "--rm")...), "another revision")
}

func TestAScheduledBackupIsRestoredIntoANewRelease(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	const values = "--set=replicas=1,backup.existingClaim=backups,backup.schedule=@daily,backup.keep=2"
	objects := render(t, values, ordersQueue)
	r.must(r.apply(objects))
	publish(t, r.mustDial("ferry", r.password(), nil), "saved")
	r.ferry("user", "add", "billing", "--no-token")

	old := []string{"a-2020-01-01T030000Z.ferry", "mq-ferrymq-2020-01-01T030000Z.ferry", "mq-ferrymq-2020-01-02T030000Z.ferry"}
	for _, name := range old {
		require.NoError(t, os.WriteFile(filepath.Join(r.claim, name), nil, 0o600))
	}
	r.docker(r.runArgs("backup", one[*batch.CronJob](t, objects).Spec.JobTemplate.Spec.Template.Spec, "--rm")...)
	files, err := os.ReadDir(r.claim)
	require.NoError(t, err)
	require.Len(t, files, 3)
	assert.Equal(t, []string{old[0], old[2]}, []string{files[0].Name(), files[1].Name()})

	r.deletePod(0)
	r.running = 0
	objects = render(t, values, ordersQueue, "--set=fullnameOverride=new,auth.existingSecret=mq-ferrymq,auth.existingKeysSecret=mq-ferrymq-keys",
		"--set=backup.restore={"+files[2].Name()+",--access}")
	r.must(r.apply(objects))
	r.must(r.runHook(objects, "post-install"))
	assert.Contains(t, r.ferry("user", "list"), "billing")
	assert.Equal(t, []string{"saved"}, take(t, r.mustDial("ferry", r.password(), nil)))
}

func TestTheManualRecoversFromTwoLostVolumes(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.must(r.apply(render(t, ordersQueue)))
	r.awaitReady()
	r.docker("stop", r.container(r.pod(2))) // so the confirm needs the first node
	publish(t, r.mustDial("ferry", r.password(), nil), "before")
	replaceVolumes := func() {
		a, b := r.container(r.pod(1)), r.container(r.pod(2))
		r.docker("rm", "--force", a, b)
		r.docker("volume", "rm", a+"-data", b+"-data")
		r.startPod(1)
		r.startPod(2)
	}
	replaceVolumes()

	step := regexp.MustCompile(`kubectl exec (\S+) -- sh -c '(.+/recover.+)'`).FindStringSubmatch(string(read(t, root+"docs/operations/kubernetes.md")))
	require.NotNil(t, step)
	r.docker("exec", "--detach", r.container(step[1]), "sh", "-c", step[2])
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		out, _ := docker("logs", r.container(step[1]))
		assert.Contains(c, out, "is ready: start node")
	}, 3*time.Minute, time.Second)
	replaceVolumes()
	r.awaitReady()
	conn := r.mustDial("ferry", r.password(), nil)
	publish(t, conn, "after")
	assert.Equal(t, []string{"before", "after"}, take(t, conn))
}

func TestScalingKeepsTheQuorum(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	scale := func(replicas string) { r.mustUpgrade(ordersQueue, "--set=auth.password=secret,replicas="+replicas) }
	scale("5")
	publish(t, r.mustDial("ferry", "secret", nil), "five")

	// The last node is down, and does not learn of its removal.
	r.docker("stop", r.container(r.pod(4)))
	scale("3")
	assert.NotRegexp(t, "mq-ferrymq-[34]", r.ferry("cluster", "status"))
	r.deletePod(1)
	publish(t, r.mustDial("ferry", "secret", nil), "two of three")
	r.startPod(1)

	scale("5")
	assert.Equal(t, []string{"five", "two of three"}, take(t, r.mustDial("ferry", "secret", nil)))

	// Without a quorum, no running node may go.
	for ordinal := range 3 {
		r.deletePod(ordinal)
	}
	out, err := r.upgrade("--set=replicas=3")
	require.Error(t, err)
	assert.Contains(t, out, "repair it before you lower replicas")
}

func TestTLSServesClientsCommandsAndPrometheus(t *testing.T) {
	t.Parallel()
	flags := []string{ordersQueue, "--set=tls.issuerRef.name=ca,auth.username=admin,metrics.serviceMonitor.enabled=true"}
	objects := render(t, flags...)
	certificate := one[*certmanager.Certificate](t, objects).Spec
	r := newRelease(t)
	r.secrets[certificate.SecretName] = issue(t, certificate.DNSNames)
	r.mustUpgrade(flags...)
	assert.Contains(t, r.ferry("cluster", "status"), "mq-ferrymq-2")

	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(r.secrets[certificate.SecretName]["ca.crt"]))
	conn := r.mustDial("admin", r.password(), &tls.Config{RootCAs: roots, ServerName: "mq-ferrymq.shop.svc"})
	r.mustDial("admin", r.password(), &tls.Config{RootCAs: roots, ServerName: "mq-ferrymq.shop.svc.cluster.local"})
	publish(t, conn, "encrypted")
	assert.Equal(t, []string{"encrypted"}, take(t, conn))
	_, err := r.dial("admin", r.password(), nil)
	require.Error(t, err)

	scrape := one[*monitoring.ServiceMonitor](t, objects).Spec.Endpoints[0]
	request, err := http.NewRequest(http.MethodGet, string(*scrape.Scheme)+"://"+r.address(1, scrape.Port)+"/metrics", nil)
	require.NoError(t, err)
	login, password := scrape.BasicAuth.Username, scrape.BasicAuth.Password
	request.SetBasicAuth(string(r.secrets[login.Name][login.Key]), string(r.secrets[password.Name][password.Key]))
	assert.Equal(t, http.StatusOK, status(t, request, &tls.Config{RootCAs: roots, ServerName: *scrape.TLSConfig.ServerName}))
}

func TestOneNodeAcceptsTokensWithoutTLSOnlyIfAllowed(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.mustUpgrade("--set=replicas=1")
	token := regexp.MustCompile(`token: (\S+)`).FindStringSubmatch(r.ferry("user", "add", "shop", "--look", ">"))
	require.NotNil(t, token)
	list := func() int {
		request, err := http.NewRequest(http.MethodGet, "http://"+r.address(0, "api")+"/v1/queues", nil)
		require.NoError(t, err)
		request.Header.Set("Authorization", "Bearer "+token[1])
		return status(t, request, nil)
	}
	assert.Contains(t, []int{http.StatusUnauthorized, http.StatusForbidden}, list())

	r.deletePod(0)
	r.running = 0
	r.mustUpgrade("--set=replicas=1,auth.tokensWithoutTLS=true")
	assert.Equal(t, http.StatusOK, list())
}

func status(t *testing.T, request *http.Request, config *tls.Config) int {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: time.Minute}
	response, err := client.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	return response.StatusCode
}

// issue returns the secret of a self-signed certificate, as cert-manager writes it.
func issue(t *testing.T, names []string) map[string][]byte {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: names, NotAfter: time.Now().AddDate(1, 0, 0), IsCA: true, BasicConstraintsValid: true}
	template.Subject.CommonName = "test"
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	private, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
	return map[string][]byte{"ca.crt": text, "tls.crt": text, "tls.key": pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: private})}
}
