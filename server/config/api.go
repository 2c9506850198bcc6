package config

import (
	"net/url"
	"strings"
)

// HasAPI reports whether the node serves the HTTP API and SQS.
func (c *Config) HasAPI() bool { return c.API != "" && c.API != HTTPOff }

func (c *Config) validateAPI(m *mistakes) {
	if c.HasAPI() {
		if _, err := splitAddr(c.API); err != nil {
			m.add("api", "%w", err)
		} else if c.API == c.HTTP || c.API == c.Listen {
			m.add("api", "needs a port of its own: %s is that of --http or --listen", c.API)
		}
	}
	if a := c.AWSAccount; a != "" && (len(a) != 12 || strings.Trim(a, "0123456789") != "") {
		m.add("aws-account", "want 12 digits, such as 000000000000")
	}
	if c.APIURL == "" {
		return
	}
	if !c.HasAPI() {
		m.add("api-url", "needs --api")
	}
	u, err := url.Parse(c.APIURL)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || strings.TrimSuffix(c.APIURL, "/") != u.Scheme+"://"+u.Host {
		m.add("api-url", "want only a scheme and a host, such as https://ferry.example.com:7703")
	}
}
