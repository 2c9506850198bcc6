package config

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ferrymq/ferrymq/server/oidc"
)

const (
	issuersKey = "oidc-issuers" // only the file has it
	issuersMax = 16
)

// issuerOptions returns the settings of one issuer. They have no prefix below issuersKey.
func issuerOptions(prefix string, s *oidc.Settings) []*option {
	return []*option{
		text(prefix+"issuer", &s.Issuer, "URL of an OpenID Connect issuer whose JWTs can log in; the file of --config can list several under oidc-issuers"),
		text(prefix+"audience", &s.Audience, "audience (aud) that a JWT must have"),
		lines(prefix+"user", &s.Users, "USER:CLAIM=VALUE: a JWT with this claim logs in as this user; one rule for each flag or line, and the first match counts"),
		text(prefix+"name-claim", &s.NameClaim, "claim that names the person in the audit log, such as email (default: sub)"),
		text(prefix+"ca", &s.CA, "PEM file with the CAs of the issuer's HTTPS (default: those of the system)"),
		text(prefix+"keys", &s.Keys, "file with the issuer's JSON Web Key Set, in place of discovery; read again every 10s"),
		text(prefix+"client-id", &s.ClientID, "client ID of the web console at the issuer, for the button Sign in"),
		text(prefix+"client-secret-file", &s.ClientSecretFile, "file with the secret of --oidc-client-id"),
		list(prefix+"scopes", &s.Scopes, "scopes that the web console asks the issuer for"),
	}
}

// Issuers returns the issuer of the flags, if there is one, and those that the file lists.
func (c *Config) Issuers() []oidc.Settings {
	if c.OIDC.Issuer == "" {
		return c.OIDCIssuers
	}
	return append([]oidc.Settings{c.OIDC}, c.OIDCIssuers...)
}

// issuersOption returns the setting issuersKey.
func issuersOption(c *Config) *option {
	return &option{name: issuersKey, storeNode: func(path string, list *yaml.Node) (mistakes []error) {
		if list.Kind != yaml.SequenceNode || len(list.Content) > issuersMax {
			return []error{fmt.Errorf("%s:%d: %s: want a list of at most %d issuers", path, list.Line, issuersKey, issuersMax)}
		}
		c.OIDCIssuers = make([]oidc.Settings, len(list.Content))
		for i, item := range list.Content {
			table := issuerOptions("", &c.OIDCIssuers[i])
			values, wrong := readMapping(path, item, table)
			mistakes = append(mistakes, wrong...)
			for _, o := range table {
				mistakes = append(mistakes, o.store(values[o.name].text))
			}
		}
		return mistakes
	}}
}

func (c *Config) printIssuers() string {
	if len(c.OIDCIssuers) == 0 {
		return ""
	}
	out := issuersKey + ":\n"
	for _, s := range c.OIDCIssuers {
		out += "  - " + strings.ReplaceAll(strings.TrimSpace(printYAML(issuerOptions("", &s))), "\n", "\n    ") + "\n"
	}
	return out
}

func (c *Config) validateOIDC(m *mistakes) {
	if slices.ContainsFunc(issuerOptions("", &c.OIDC), func(o *option) bool { return o.show() != "" }) {
		m.issuer("--oidc-", c.OIDC)
	}
	for i, s := range c.OIDCIssuers {
		m.issuer(fmt.Sprintf("%s, entry %d: ", issuersKey, i+1), s)
	}
	seen, clients := map[string]bool{}, 0
	for _, s := range c.Issuers() {
		if seen[s.Issuer] {
			m.add("oidc-issuer", "%q is given twice", s.Issuer)
		}
		seen[s.Issuer] = true
		if s.ClientID != "" {
			clients++
		}
	}
	switch u, err := url.Parse(c.ConsoleURL); {
	case clients > 1:
		m.add("oidc-client-id", "only one issuer can have it")
	case clients == 0:
		if c.ConsoleURL != "" {
			m.add("console-url", "needs --oidc-client-id")
		}
	case err != nil || u.Host == "" || u.User != nil || (u.Scheme != "http" && u.Scheme != "https") || strings.ContainsAny(c.ConsoleURL, "?#"):
		m.add("console-url", "--oidc-client-id needs the URL under which people reach the console, such as https://mq.example.com")
	case u.Path != "" && u.Path != "/console":
		m.add("console-url", "the console is always at /console, and cannot be below another path")
	}
}

// issuer checks the settings of one issuer. prefix comes before the name of each.
func (m *mistakes) issuer(prefix string, s oidc.Settings) {
	check := func(name string, err error) {
		if err != nil {
			*m = append(*m, fmt.Errorf("%s%s: %w", prefix, name, err))
		}
	}
	refuse := func(name string, wrong bool, why string) {
		if wrong {
			check(name, errors.New(why))
		}
	}
	check("issuer", oidc.CheckURL(s.Issuer))
	refuse("issuer", strings.ContainsAny(s.Issuer, "?#") || strings.Contains(s.Issuer, "/.well-known/"),
		"want the URL as in the claim iss, without a query or /.well-known/")
	refuse("audience", s.Audience == "", "required, or a JWT for any other program could log in")
	refuse("user", len(s.Users) == 0, "required, because a JWT logs in only by a rule such as ops:groups=mq-admins")
	for _, rule := range s.Users {
		_, err := oidc.ParseRule(rule)
		check("user", err)
	}
	refuse("client-id", s.ClientID == "" && (s.ClientSecretFile != "" || len(s.Scopes) > 0), "required with a client secret or scopes")
	refuse("keys", s.Keys != "" && s.ClientID != "", "cannot be used with a client ID, because the console's button needs discovery")
	refuse("ca", s.Keys != "" && s.CA != "", "has no use with a file of keys, because the issuer is not contacted")
}
