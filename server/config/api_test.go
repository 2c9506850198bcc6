package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMistakesOfTheAPIAreNamed(t *testing.T) {
	for _, row := range []struct{ api, url, mistake string }{
		{"off", "", ""},
		{"0.0.0.0:7703", "https://ferry.example.com/", ""},
		{"127.0.0.1:7703", "http://[::1]:80", ""},
		{"7703", "", "--api: \"7703\" is no host:port"},
		{"127.0.0.1:7702", "", "--api: needs a port of its own"},
		{"off", "http://a", "--api-url: needs --api"},
		{"127.0.0.1:7703", "ferry.example.com", "--api-url: want only a scheme and a host"},
		{"127.0.0.1:7703", "http://a/sqs", "--api-url: want only"},
		{"127.0.0.1:7703", "http://user:secret@a", "--api-url: want only"},
	} {
		c := Default()
		c.Node, c.API, c.APIURL = "n1", row.api, row.url
		if err := c.Validate(); row.mistake == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, row.mistake)
			require.NotContains(t, err.Error(), "secret")
		}
	}
}

func TestAnAPIForOtherMachinesIsOffLoopback(t *testing.T) {
	c := Default()
	require.False(t, c.OffLoopback())
	c.API = "0.0.0.0:7703"
	require.True(t, c.OffLoopback())
}

func TestTheAWSAccountHas12Digits(t *testing.T) {
	c := Default()
	c.Node, c.API, c.AWSAccount = "n1", "127.0.0.1:7703", "000000000000"
	require.NoError(t, c.Validate())
	for _, c.AWSAccount = range []string{"0", "0000000000000", "00000x000000"} {
		require.ErrorContains(t, c.Validate(), "--aws-account: want 12 digits")
	}
}
