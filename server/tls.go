package server

import (
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/server/oidc"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/certs"
)

const (
	// reloadEvery is how often certificates and cluster keys are read. They are polled because
	// mounted secrets change by a swapped link, and SIGHUP ends a server.
	reloadEvery   = 10 * time.Second
	reloadProblem = "changed certificates or keys are invalid, so the old ones stay in use"

	day           = 24 * time.Hour
	expiryWarning = 30 * day
)

// security has the certificates and keys of a process. Only the supervisor's goroutine
// changes it.
type security struct {
	issuers  *oidc.Verifier
	conf     *config.Config
	log      *slog.Logger
	refusals *transport.LimitedLog // of all ports
	holder   *certs.Holder         // nil without TLS
	tls      *transport.TLS        // nil without TLS
	keys     keys
	sqsKey   atomic.Pointer[broker.SQSKey]

	notReloaded  atomic.Value // string: why the last reload failed, or ""
	expiryLogged time.Time
	users        certificateWatch
}

// loadSecurity reads the certificates and cluster keys. The caller closes refusals.
func loadSecurity(c *config.Config, log *slog.Logger) (_ *security, err error) {
	issuers, err := oidc.New(c.Issuers(), c.Data, log)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSecurity, err)
	}
	if c.ConsoleURL != "" && c.Console == config.ConsoleOff {
		log.Warn("--oidc-client-id and --console-url have no effect, because the console is off: add --console read or --console write")
	}
	s := &security{issuers: issuers, conf: c, log: log, refusals: transport.NewLimitedLog(log)}
	s.notReloaded.Store("")
	if s.keys, err = readKeys(c); err != nil {
		return nil, err
	}
	if err := s.loadSQSKey(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSecurity, err)
	}
	refused, tolerated := s.exposed(c.TLSKey, c.ClusterKeyFile, c.ClusterKeyAccept, c.SQSKeyPath())
	if refused != nil {
		return nil, fmt.Errorf("%w: %w", ErrSecurity, refused)
	}
	if tolerated != nil {
		log.Warn("a key file is not private", "error", tolerated)
	}
	if c.TLSCert == "" {
		return s, nil
	}
	if s.holder, err = certs.NewHolder(certs.Files{Cert: c.TLSCert, Key: c.TLSKey, CA: c.TLSCA}, c.Node); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSecurity, s.withRemedy(err))
	}
	s.tls = transport.NewTLS(s.holder, c.TLS != config.TLSAccept)
	s.tls.Keyless = c.ClusterKeyFile == ""
	log.Info("TLS is on", "required", s.tls.Required(), "expires", s.holder.Expires())
	s.logExpiry()
	return s, nil
}

// exposed returns errors for the secrets that every user of the machine can read. Those in the
// directory of --secure are refused outside loopback. Other tools manage the other files.
func (s *security) exposed(paths ...string) (refused, tolerated error) {
	for _, path := range paths {
		switch err := certs.CheckPrivate(path); {
		case !errors.Is(err, certs.ErrExposed): // reading the file reports other errors
		case s.conf.Secure != "" && filepath.Dir(path) == filepath.Clean(s.conf.Secure) && s.conf.OffLoopback():
			refused = errors.Join(refused, err)
		default:
			tolerated = errors.Join(tolerated, err)
		}
	}
	return refused, tolerated
}

// reload reads all files again. It refuses the same files as a start, so that a mistake shows
// while the node still runs.
func (s *security) reload(n *node) {
	reason := ""
	if err := errors.Join(s.reloadCertificates(), s.reloadKeys(n), s.loadSQSKey()); err != nil {
		reason = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	if s.notReloaded.Swap(reason) != reason && reason != "" {
		s.log.Warn(reloadProblem, "warning", warningReload, "error", reason)
	}
	if s.tls == nil {
		return
	}
	if closed, users := s.tls.CloseUntrusted(); closed > 0 {
		s.log.Warn("closed connections whose certificates are not trusted any more", "connections", closed, "users", loggedUsers(users))
	}
	s.users.follow(s.tls.TakeUserCertificates(), time.Now(), s.log)
	s.logExpiry()
}

func (s *security) reloadCertificates() error {
	if s.holder == nil || isPipe(s.conf.TLSCert) || isPipe(s.conf.TLSKey) || isPipe(s.conf.TLSCA) {
		return nil
	}
	if refused, _ := s.exposed(s.conf.TLSKey); refused != nil {
		return refused
	}
	changed, err := s.holder.Reload()
	if changed {
		s.log.Info("certificates reloaded", "expires", s.holder.Expires())
	}
	return err
}

func (s *security) reloadKeys(n *node) error {
	if s.conf.ClusterKeyFile == "" || isPipe(s.conf.ClusterKeyFile) || isPipe(s.conf.ClusterKeyAccept) {
		return nil
	}
	if refused, _ := s.exposed(s.conf.ClusterKeyFile, s.conf.ClusterKeyAccept); refused != nil {
		return refused
	}
	k, err := readKeys(s.conf)
	if err != nil {
		return err
	}
	s.keys = k
	return n.useKeys(k)
}

// isPipe reports whether a secret comes from a pipe. It is read only at the start, because a
// second read could wait forever.
func isPipe(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&os.ModeNamedPipe != 0
}

// expiry returns a warning from 30 days before the certificate expires, or "".
func (s *security) expiry() (problem, advice string) {
	if s.holder == nil || time.Until(s.holder.Expires()) > expiryWarning {
		return "", ""
	}
	problem = "the certificate or its CA is only valid until "
	if time.Now().After(s.holder.Expires()) {
		problem = "new connections fail, because the certificate or its CA expired at "
	}
	return problem + s.holder.Expires().UTC().Format(time.RFC3339), s.renewal() + ", without a restart"
}

// expiries returns one warning for the certificates of the node and of its users, or "".
func (s *security) expiries() (problem, advice string) {
	problem, advice = s.expiry()
	switch users := s.users.problem(); {
	case users == "":
		return problem, advice
	case problem == "":
		return users, userCertificateRemedy
	default:
		return problem + "; " + users, advice + "; then " + userCertificateRemedy
	}
}

func (s *security) renewal() string {
	return "renew it (" + remedy.Ferry("secure cert", s.conf.Node).String() + ") and replace the files"
}

// withRemedy adds the way out to an error about the dates of the node's certificate.
func (s *security) withRemedy(err error) error {
	switch invalid, ok := errors.AsType[x509.CertificateInvalidError](err); {
	case !ok || invalid.Reason != x509.Expired:
		return err
	case time.Now().Before(invalid.Cert.NotBefore):
		return fmt.Errorf("%w: correct the clock of this machine, or of the one that made the certificate", err)
	case invalid.Cert.IsCA:
		return fmt.Errorf("%w: change the CA, see docs/operations/tls.md#change-the-ca", err)
	}
	return fmt.Errorf("%w: %s, see docs/operations/tls.md#renew-certificates", err, s.renewal())
}

// logExpiry logs the warning once a day, and when the certificate expires.
func (s *security) logExpiry() {
	end := s.holder.Expires()
	justEnded := time.Now().After(end) && !s.expiryLogged.After(end)
	if problem, remedy := s.expiry(); problem != "" && (justEnded || time.Since(s.expiryLogged) >= day) {
		s.log.Warn(problem+": "+remedy, "warning", warningExpiry)
		s.expiryLogged = time.Now()
	}
}

var (
	certificateDaysDesc = prometheus.NewDesc("ferry_server_certificate_days_left",
		"Days until this node's certificate or its CA expires.", nil, nil)
	clusterKeyDesc = prometheus.NewDesc("ferry_server_cluster_key",
		"1 for each cluster key of this node; state is used or accepted, and id is not secret.", []string{"state", "id"}, nil)
	sqsKeyDesc = prometheus.NewDesc("ferry_server_sqs_key",
		"1 if this node has an SQS key; id is not secret, and must be the same on all nodes.", []string{"id"}, nil)
	pendingDesc = prometheus.NewDesc("ferry_server_pending_connections",
		"Connections that have neither logged in nor proven the cluster key.", nil, nil)
)

// collectSecurity is a prometheus.CollectorFunc.
func (n *node) collectSecurity(ch chan<- prometheus.Metric) {
	pending, _, _ := n.mux.Counts()
	ch <- prometheus.MustNewConstMetric(pendingDesc, prometheus.GaugeValue, float64(pending))
	if h := n.security.holder; h != nil {
		ch <- prometheus.MustNewConstMetric(certificateDaysDesc, prometheus.GaugeValue, float64(time.Until(h.Expires()))/float64(day))
	}
	n.security.users.collect(ch)
	if id := n.security.currentSQSKey().ID; id != "" {
		ch <- prometheus.MustNewConstMetric(sqsKeyDesc, prometheus.GaugeValue, 1, id)
	}
	state := "used"
	for _, id := range n.keys.Load().ids {
		ch <- prometheus.MustNewConstMetric(clusterKeyDesc, prometheus.GaugeValue, 1, state, id)
		state = "accepted"
	}
}
