package image

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/text/hocon"
)

// This file finds the guards among a container's settings: those with which the replaced broker kept out a stranger
// who logs in as guest. FerryMQ has none of them, so a node without users must not start beside one.

// guardList is a list of RabbitMQ's settings. It is a guard if it is set, and none of its entries admits guest.
type guardList struct {
	key, term string         // in rabbitmq.conf, and in Erlang's format
	admits    *regexp.Regexp // an entry
	why       string
}

// mechanisms also admits guest by ANONYMOUS, if that is its login: see anonymousIsGuest.
var mechanisms = guardList{"auth_mechanisms", "auth_mechanisms", regexp.MustCompile(`(?i)PLAIN`), "logins are not limited to this mechanism"}

var guardLists = []guardList{
	// An entry may have two backends, for the password and for the permissions.
	{"auth_backends", "auth_backends", regexp.MustCompile(`^(\W*(rabbit_auth_backend_)?internal\b)+\W*$`), "logins are not checked by LDAP, OAuth 2 or another backend"},
	mechanisms,
	// This matches a port, alone or with the address of all interfaces.
	{"listeners.tcp", "tcp_listeners", regexp.MustCompile(`^[\W0]*\d{2,}\W*$`), "the port without TLS is open on all addresses"},
}

// guardVariables are switches of Bitnami's image. RABBITMQ_SECURE_PASSWORD is none: it only keeps the password out
// of rabbitmq.conf.
var guardVariables = []string{"RABBITMQ_ENABLE_LDAP", "RABBITMQ_SSL_FAIL_IF_NO_PEER_CERT"}

var (
	erlangComment = regexp.MustCompile(`(?m)[%#].*$`)
	// erlangSetting matches the name of an application, or a key with its list, tuple or word, in a file or in the
	// arguments of erl.
	erlangSetting = regexp.MustCompile(`[{-]\s*(rabbit|rabbitmq_\w+)[\s,]|` +
		`\b(auth_backends|cached_backend|auth_mechanisms|tcp_listeners|loopback_users|default_user|default_queue_type|anonymous_login_(?:user|pass))` +
		`[\s,'"<]+(?:\[([^\]]*)\]|(\{[^}]*\}|[^\s,='"<>{}\[\]\\]+))`)
	cacheBackend = regexp.MustCompile(`\b(rabbit_auth_backend_)?cache\b`)
	erlangEntry  = regexp.MustCompile(`\{(?:[^{}]|\{[^{}]*\})*\}|[^,\s]+`)

	// warnedKey matches the families of keys that limit access or queues in RabbitMQ, and have no effect here.
	warnedKey = regexp.MustCompile(`^(auth_(ldap|oauth2|http)|loopback_users|trust_store|(management\.ssl|ssl_options)\.fail_if_no_peer_cert|` +
		`management\.(oauth_enabled|disable_basic_auth|(tcp|listener)\.ip)|prometheus\.(authentication|tcp\.ip)|default_policies|default_limits)\b`)
)

// readTerms keeps the settings of erlangSetting that belong to the broker or its cache of logins.
// Other plugins have keys with the same names.
func (r *foundingReader) readTerms(source, text string) {
	var application string
	for _, m := range erlangSetting.FindAllStringSubmatch(erlangComment.ReplaceAllString(text, ""), -1) {
		if application = cmp.Or(m[1], application); (application == "rabbit" && m[2] != "") || m[2] == "cached_backend" {
			r.terms[m[2]] = foundValue{text: m[3] + m[4], source: m[2] + " in " + source}
		}
	}
}

// entries returns a list, and its source or "". As in RabbitMQ, Erlang's format wins.
func (r *foundingReader) entries(l guardList) (all []string, source string) {
	if v := r.terms[l.term]; v.source != "" {
		return erlangEntry.FindAllString(v.text, -1), v.source
	}
	if v := r.key(l.key); v.source != "" { // none
		return nil, v.source
	}
	byName := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(r.conf)) {
		if rest, ok := strings.CutPrefix(key, l.key+"."); ok {
			v := r.key(key)
			name, _, _ := strings.Cut(rest, ".") // before authn or authz
			byName[name] += " " + cmp.Or(v.text, "unknown")
			source = cmp.Or(source, v.source)
		}
	}
	return slices.Collect(maps.Values(byName)), source
}

// cachedBackend returns the backend that the backend cache asks, or the two for password and permissions.
func (r *foundingReader) cachedBackend() string {
	var inConf string
	for _, part := range []string{"", ".authn", ".authz"} {
		if v := r.key("auth_cache.cached_backend" + part); v.source != "" {
			inConf += " " + cmp.Or(v.text, "unknown")
		}
	}
	return cmp.Or(r.terms["cached_backend"].text, inConf, "internal")
}

// hasAnonymous reports whether RabbitMQ would log in a client of AMQP 1.0 that uses the mechanism ANONYMOUS.
func (r *foundingReader) hasAnonymous() bool {
	all, source := r.entries(mechanisms)
	isListed := source == "" || strings.Contains(strings.ToUpper(strings.Join(all, " ")), "ANONYMOUS")
	return isListed && r.termOrKey("anonymous_login_user").text != "none"
}

// otherAnonymous returns the source that gives that client another login than guest:guest, or "".
func (r *foundingReader) otherAnonymous() string {
	for _, name := range []string{"anonymous_login_user", "anonymous_login_pass"} {
		if v := r.termOrKey(name); v.source != "" && v.text != "guest" && r.hasAnonymous() {
			return v.source
		}
	}
	return ""
}

// anonymousIsGuest reports whether ANONYMOUS means the same in RabbitMQ as here.
func (r *foundingReader) anonymousIsGuest() bool { return r.hasAnonymous() && r.otherAnonymous() == "" }

// guard returns the first guard of RabbitMQ's settings, or nil.
func (r *foundingReader) guard() error {
	for _, l := range guardLists {
		if l == mechanisms && r.anonymousIsGuest() {
			continue
		}
		admits := func(entry string) bool {
			return l.admits.MatchString(cacheBackend.ReplaceAllLiteralString(entry, r.cachedBackend()))
		}
		if all, source := r.entries(l); source != "" && !slices.ContainsFunc(all, admits) {
			return fmt.Errorf("%s: %s", source, l.why)
		}
	}
	local := r.key("loopback_users.guest")
	isLocal := local.source != "" && local.text != "false" && r.key("loopback_users").text != "none"
	if v := r.terms["loopback_users"]; v.source != "" {
		local, isLocal = v, strings.Contains(v.text, `"guest`)
	}
	const address = "RABBITMQ_NODE_IP_ADDRESS"
	switch user := r.terms["default_user"]; {
	case isLocal:
		return fmt.Errorf("%s: guest is not limited to loopback", local.source)
	case user.source != "" && user.text != "guest":
		return fmt.Errorf("%s: a user in this form is not read", user.source)
	case !isEveryAddress(r.setting(address)):
		return fmt.Errorf("%s: the ports are open on all addresses", address)
	}
	for _, name := range guardVariables {
		if isYes(r.env(name)) {
			return fmt.Errorf("%s: it is not read", name)
		}
	}
	return nil
}

// skippedUsers returns a guard if a directory of definitions has users in a file that only RabbitMQ loads.
func (r *foundingReader) skippedUsers(dir string) error {
	if dir == "" {
		return nil
	}
	entries, _ := os.ReadDir(path.Join(r.root, dir)) // none if it is a file
	for _, e := range entries {
		if file := path.Join(dir, e.Name()); path.Ext(file) != ".json" {
			if text, _, _ := r.readText(file); strings.Contains(text, `"users"`) {
				return fmt.Errorf("%s: its users are not read, because its name does not end in .json", file)
			}
		}
	}
	return nil
}

// elasticRemedy names no password, because clients of SQS cannot send one.
const elasticRemedy = "publish the ports only on 127.0.0.1 and set bind-hostname to 0.0.0.0"

// elasticGuard returns the guard of ElasticMQ's configuration, or nil. The node reports a file that cannot be read.
func (r *foundingReader) elasticGuard(file string) error {
	text, _, _ := r.readText(file)
	root, err := hocon.Parse(text, func(name string) (string, bool) { return r.env(name), r.env(name) != "" })
	if err != nil {
		return nil
	}
	if v := root.Get("rest-sqs", "bind-hostname"); v != nil && isLoopbackHost(v.Text) {
		return fmt.Errorf("rest-sqs.bind-hostname in %s:%d: the ports are open on all addresses", file, v.Line)
	}
	return nil
}

func isLoopbackHost(host string) bool {
	return strings.EqualFold(host, "localhost") || net.ParseIP(strings.Trim(host, "[]")).IsLoopback()
}

func isEveryAddress(host string) bool {
	return slices.Contains([]string{"", "auto", "0.0.0.0", "::", "[::]"}, host)
}

func isYes(text string) bool {
	return slices.Contains([]string{"yes", "true", "1"}, strings.ToLower(text))
}

// warnedKeys returns the source of one key for each family of warnedKey that is in use.
func (r *foundingReader) warnedKeys() (sources []string) {
	var last string
	for _, key := range slices.Sorted(maps.Keys(r.conf)) {
		v := r.conf[key]
		if family := warnedKey.FindString(key); family != "" && family != last && !isEveryAddress(v.text) && v.text != "false" && v.text != "none" {
			last, sources = family, append(sources, v.source)
		}
	}
	return sources
}
