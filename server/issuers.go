package server

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/transport/access"
)

const issuerRemedy = "check that the issuer is up and that this node reaches it, and --oidc-issuer, --oidc-ca or --oidc-keys"

// jwtVerifier returns broker.Options.VerifyJWT.
func (n *node) jwtVerifier() func(context.Context, access.Secret) (access.Principal, error) {
	if len(n.conf.Issuers()) == 0 {
		return nil
	}
	return n.security.issuers.Verify
}

// loginKeys is broker.Options.LoginKeys. A login has no claims to match again, so its keys depend on the settings
// that have let the principal in. It ends when they change.
func (n *node) loginKeys(p access.Principal) (keys [][]byte) {
	settings := n.security.issuers.SettingsFor(p)
	if settings == nil {
		return nil
	}
	for _, key := range n.keys.Load().login {
		mac := hmac.New(sha256.New, key)
		mac.Write(settings)
		keys = append(keys, mac.Sum(nil))
	}
	return keys
}

var issuerKeysDesc = prometheus.NewDesc("ferry_oidc_keys_timestamp_seconds",
	"When this node last got the keys of an OpenID Connect issuer, in Unix time; 0: never.", []string{"issuer"}, nil)

func (n *node) collectIssuers(ch chan<- prometheus.Metric) {
	for _, s := range n.security.issuers.Statuses() {
		ch <- prometheus.MustNewConstMetric(issuerKeysDesc, prometheus.GaugeValue, float64(max(0, s.Fetched.Unix())), s.Issuer)
	}
}
