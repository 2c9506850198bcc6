package server

import (
	"errors"
	"log/slog"
	"net/http"
	"net/url"
	"time"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/server/oidc"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
)

// consoleSignIn implements console.SignIn.
type consoleSignIn struct {
	httpAccess
	flow   *oidc.CodeFlow
	origin string
	log    *transport.LimitedLog
}

// newSignIn returns nil unless an issuer has a client ID.
func newSignIn(a httpAccess, sec *security, log *slog.Logger) console.SignIn {
	public, err := url.Parse(a.conf.ConsoleURL)
	if err != nil { // the settings refuse that together with a client ID
		return nil
	}
	origin := public.Scheme + "://" + public.Host
	flow := sec.issuers.CodeFlow(origin + console.CallbackPath)
	if flow == nil {
		return nil
	}
	if a.conf.ClusterKeyFile == "" {
		log.Warn("without --cluster-key-file, a sign-in at the console is valid only at this node, and until it restarts")
	}
	return consoleSignIn{a, flow, origin, sec.refusals}
}

func (s consoleSignIn) Origin() string { return s.origin }

func (s consoleSignIn) Begin(r *http.Request) (address, state string, secret access.Secret, _ error) {
	if _, err := s.brokerFor(r, true, broker.ProtocolConsole); err != nil { // Finish would refuse it
		return "", "", secret, err
	}
	address, state, secret, err := s.flow.Begin(r.Context())
	return address, state, secret, flowRefusal(err)
}

func (s consoleSignIn) Finish(r *http.Request, secret access.Secret, until time.Time) (access.Secret, error) {
	b, err := s.brokerFor(r, true, broker.ProtocolConsole)
	if err != nil {
		return access.Secret{}, err
	}
	p, err := s.flow.Finish(r.Context(), r.URL.Query(), secret)
	if err != nil {
		return access.Secret{}, flowRefusal(err)
	}
	p.Identity.Expires = until.Unix() // an ID token only proves the sign-in, and often lasts just minutes
	return signLogin(b, r, p, access.Secret{}, until)
}

func (s consoleSignIn) Failed(r *http.Request, why error) {
	b, err := s.broker()
	switch refusal, ok := errors.AsType[*console.Refusal](why); {
	case refusal == errPlainToken: // brokerFor has audited it
	case err == nil && ok && refusal.Status != http.StatusServiceUnavailable:
		b.LoginFailed("", broker.ProtocolConsole, r.RemoteAddr, why)
	default:
		s.log.Log(slog.LevelWarn, "", "could not sign in at the console: "+why.Error(), r.RemoteAddr)
	}
}

// flowRefusal adds the HTTP status to an error of the code flow.
func flowRefusal(err error) error {
	switch e, undecided := errors.AsType[*transport.Error](err); {
	case undecided:
		return &console.Refusal{Status: http.StatusServiceUnavailable, Reason: e.Message}
	case err != nil:
		return causedRefusal{&console.Refusal{Status: http.StatusUnauthorized, Reason: err.Error()}, err}
	}
	return nil
}

// causedRefusal keeps the cause of a refusal, from which the audit log takes more than the page shows.
type causedRefusal struct {
	*console.Refusal
	cause error
}

func (r causedRefusal) Unwrap() []error { return []error{r.Refusal, r.cause} }
