package client

import (
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	plainScheme = "ferry://"
	tlsScheme   = "ferrys://"
	defaultPort = "7700"
	// maxAddresses limits the nodes in a URL.
	maxAddresses = 64
)

// CheckURL returns an ErrInvalid if Dial would not accept the URL.
func CheckURL(url string) error {
	_, err := parseURL(url)
	return err
}

// urlSecrets matches the parts in which the URLs of other systems have a password or token: between the
// scheme and the last @, and behind ? or #. So amqp://me:pw@host?key=1 is shown as
// amqp://[secret]@host?[secret].
var urlSecrets = regexp.MustCompile(`(?s)^(\w+://)?.*(@)|([?#]).+`)

// shownURL returns an invalid URL for an error, without a secret that was put there by mistake.
func shownURL(raw string) string {
	if isToken(raw) { // a login token was given in place of the URL
		return "[secret]"
	}
	// 1 is the scheme, 2 the @, and 3 the ? or #. A match has either 1 and 2, or 3, and the others are empty.
	return urlSecrets.ReplaceAllString(raw, "${1}${3}[secret]${2}")
}

// parseURL returns the addresses of a URL such as ferry://a,b:7701 as host:port, in order and without
// duplicates.
func parseURL(raw string) ([]string, error) {
	invalid := func(detail string) error {
		return errorf(api.CodeInvalid, "dial", shownURL(raw), "%s", detail)
	}
	rest, ok := strings.CutPrefix(raw, plainScheme)
	if !ok {
		rest, ok = strings.CutPrefix(raw, tlsScheme)
	}
	if !ok {
		return nil, invalid("a URL looks like ferry://host:port,host:port, or ferrys://host:port,host:port with TLS")
	}
	rest = strings.TrimSuffix(rest, "/")
	if strings.Contains(rest, "@") {
		return nil, invalid("only hosts and ports are possible: a token belongs in a credentials file")
	}
	if strings.ContainsAny(rest, "/?#") {
		return nil, invalid("only hosts and ports are possible")
	}
	seen := map[string]bool{}
	var addrs []string
	for part := range strings.SplitSeq(rest, ",") {
		addr, err := parseAddress(strings.TrimSpace(part))
		if err != nil {
			return nil, invalid(err.Error())
		}
		if !seen[addr] {
			seen[addr] = true
			addrs = append(addrs, addr)
		}
	}
	if len(addrs) > maxAddresses {
		return nil, invalid(fmt.Sprintf("%d addresses, at most %d are allowed", len(addrs), maxAddresses))
	}
	return addrs, nil
}

// parseAddress returns one node of a URL as host:port, with the default port if it has none.
func parseAddress(part string) (string, error) {
	u, err := url.Parse(plainScheme + part)
	if err != nil {
		return "", fmt.Errorf("address %q: %w", part, err)
	}
	if u.Hostname() == "" {
		return "", fmt.Errorf("address %q has no host", part)
	}
	port := u.Port()
	if port == "" {
		port = defaultPort
	}
	// url.Parse has checked that the port has only digits, so only its size can be wrong.
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", fmt.Errorf("address %q: the port is above 65535", part)
	}
	return net.JoinHostPort(u.Hostname(), port), nil
}
