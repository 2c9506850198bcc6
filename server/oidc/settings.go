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

// doubt returns why a rule that does not match might still be meant for a JWT, or "". A claim that is simply missing
// is no reason: programs have no groups, and many issuers leave out an empty list.
func (r Rule) doubt(c claims) string {
	value := c.find(r.Claim)
	list, isList := value.([]any)
	switch {
	case value == nil && (c.keptElsewhere(r.Claim) || (r.Claim == "groups" && c["hasgroups"] == true)): // the second is Entra ID's
		return "the issuer has left out its claim, as some do with many groups"
	case value != nil && c.values(r.Claim) == nil && (!isList || len(list) > 0):
		return "its claim has no string"
	case slices.ContainsFunc(list, r.mayMean):
		return "an entry of its claim is no string"
	case r.Claim != "email" || !slices.Contains(c.values(r.Claim), r.Value):
		return ""
	case c["email_verified"] == nil:
		return "email_verified is missing"
	}
	return "email_verified is not true" // the address may still be this person's
}

// mayMean reports whether an entry of a list is no string, and may stand for the rule's value.
func (r Rule) mayMean(entry any) bool {
	switch v := entry.(type) {
	case nil, string:
		return false
	case bool:
		return strconv.FormatBool(v) == r.Value
	case float64:
		n, err := strconv.ParseFloat(r.Value, 64)
		return err == nil && n == v
	}
	return true
}

// claimsElsewhere lists the claims that a person has, and that OpenID Connect lets an issuer keep at another address.
const claimsElsewhere = "_claim_names"

// claims are the content of a JWT.
type claims map[string]any

// keptElsewhere reports whether claimsElsewhere lists a claim, or an object on its path.
func (c claims) keptElsewhere(name string) bool {
	for listed := range c.elsewhere() {
		if strings.HasPrefix(name+".", listed+".") {
			return true
		}
	}
	return false
}

func (c claims) elsewhere() map[string]any {
	all, _ := c[claimsElsewhere].(map[string]any)
	return all
}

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
