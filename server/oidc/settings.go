package oidc

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/transport/access"
)

// Settings describe one issuer.
type Settings struct {
	Issuer    string   // its URL, exactly as in the claim iss
	Audience  string   // must be in the claim aud
	Users     []string // rules for ParseRule; the first match counts
	NameClaim string   // names the person; "": sub
	CA        string   // PEM file with the CAs of the issuer's HTTPS; "": those of the system
	Keys      string   // file with a key set; "": discovery

	// These are for the console's button.
	ClientID         string
	ClientSecretFile string
	Scopes           []string
}

// CheckURL returns why keys or secrets must not travel through a URL, or nil.
func CheckURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil {
		return errors.New("want a URL such as https://id.example.com, without a user or password")
	}
	local := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	if u.Scheme != "https" && (u.Scheme != "http" || !local) {
		return fmt.Errorf("%.200q needs https, except on loopback", text)
	}
	return nil
}

// Rule gives a user to the JWTs in which a claim has a value.
type Rule struct{ User, Claim, Value string }

// secondRule matches in "a,ops:groups=b", but not in "CN=a,OU=b".
var secondRule = regexp.MustCompile(`[,;\s][\w.-]+:[^=,\s]+=`)

// ParseRule parses USER:CLAIM=VALUE. The claim may have colons, and the value also commas and equals signs.
func ParseRule(text string) (Rule, error) {
	user, match, _ := strings.Cut(text, ":")
	claim, value, _ := strings.Cut(match, "=")
	switch {
	case claim == "" || value == "" || claim != strings.TrimSpace(claim) || value != strings.TrimSpace(value):
		return Rule{}, fmt.Errorf("%q is not USER:CLAIM=VALUE, such as ops:groups=mq-admins", text)
	case user == access.AdminUser || user == access.AnonymousUser:
		return Rule{}, fmt.Errorf("%q: a JWT cannot log in as the built-in user %s: name one from ferry user add", text, user)
	case secondRule.MatchString(value):
		return Rule{}, fmt.Errorf("%q has several rules: give each its own flag or line", text)
	}
	if err := access.CheckUserName(user); err != nil {
		return Rule{}, fmt.Errorf("%q: %w", text, err)
	}
	return Rule{user, claim, value}, nil
}

func (r Rule) matches(c claims) bool {
	// Some providers let people enter any address.
	if r.Claim == "email" && !slices.Contains(c.values("email_verified"), "true") {
		return false
	}
	return slices.Contains(c.values(r.Claim), r.Value)
}

// claims are the content of a JWT.
type claims map[string]any

// values returns the texts of a claim.
func (c claims) values(name string) (all []string) {
	switch v := c.find(name).(type) {
	case bool:
		return []string{strconv.FormatBool(v)}
	case string:
		if name == "scope" || name == "scp" {
			return strings.Fields(v)
		}
		return []string{v}
	case []any:
		for _, item := range v {
			if text, ok := item.(string); ok {
				all = append(all, text)
			}
		}
	}
	return all
}

// describedBytesMax limits the values in a description, so that it fits into a line of the audit log.
const describedBytesMax = 700

// describe returns the values of some claims for a log. A long list leaves room for the other claims.
func (c claims) describe(names []string) string {
	all := make([]string, len(names))
	for n, name := range names {
		text := fmt.Sprintf("%q", c.values(name))
		switch v := c.find(name); {
		case v == nil:
			text = "missing"
		case len(c.values(name)) == 0:
			text = fmt.Sprintf("without a string (%q)", fmt.Sprint(v))
		}
		if room := describedBytesMax / len(names); len(text) > room {
			text = strings.ToValidUTF8(text[:room], "") + "…"
		}
		all[n] = name + " is " + text
	}
	return strings.Join(all, ", ")
}

// find returns the claim with a name, or else at a path. A step may have dots itself, as in kubernetes.io.namespace.
func (c claims) find(name string) any {
	if v, ok := c[name]; ok {
		return v
	}
	for dot := strings.LastIndexByte(name, '.'); dot > 0; dot = strings.LastIndexByte(name[:dot], '.') {
		if inner, ok := c[name[:dot]].(map[string]any); ok {
			return claims(inner).find(name[dot+1:])
		}
	}
	return nil
}
