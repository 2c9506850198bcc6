package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	issuerFlags = "--oidc-issuer=https://id.example --oidc-audience=mq --oidc-user=ops:groups=CN=mq,OU=it "
	issuerFile  = "oidc-issuers:\n- issuer: https://pods.example\n  audience: mq\n  user: ['shop:sub=a:b,c', 'ops:x=y']\n"
)

func TestIssuersComeFromFlagsAndTheFile(t *testing.T) {
	c, err := load(t, strings.Fields(issuerFlags+"--oidc-user=dev:a=b"), nil, "\ufeff"+strings.ReplaceAll(issuerFile, "\n", "\r\n"))
	require.NoError(t, err)
	require.Equal(t, []string{"ops:groups=CN=mq,OU=it", "dev:a=b"}, c.Issuers()[0].Users)
	require.Equal(t, []string{"shop:sub=a:b,c", "ops:x=y"}, c.Issuers()[1].Users)
	again, err := load(t, nil, nil, c.Print())
	require.NoError(t, err)
	require.Equal(t, c.Issuers(), again.Issuers())
}

func TestMistakesInIssuersAreNamed(t *testing.T) {
	for _, c := range []struct{ flags, file, want string }{
		{"--oidc-audience=mq", "", "--oidc-issuer: want a URL"},
		{"--oidc-issuer=http://id.example", "", "needs https"},
		{"--oidc-issuer=https://id.example", "", "--oidc-audience: required"},
		{"--oidc-issuer=https://id.example", "", "--oidc-user: required"},
		{issuerFlags + "--oidc-issuer=https://other.example", "", "--oidc-issuer: given twice"},
		{issuerFlags + "--oidc-user=admin:a=b", "", "built-in user admin"},
		{issuerFlags + "--oidc-user=anonymous:a=b", "", "built-in user anonymous"},
		{issuerFlags + "--oidc-user=ops:a=", "", "is not USER:CLAIM=VALUE"},
		{issuerFlags + "--oidc-user=ops:a=b,dev:a=c", "", "several rules"},
		{issuerFlags + "--oidc-scopes=email", "", "--oidc-client-id: required"},
		{issuerFlags + "--oidc-client-id=mq", "", "--console-url"},
		{issuerFlags + "--oidc-client-id=mq --console-url=https://example.com/mq", "", "another path"},
		{issuerFlags + "--oidc-client-id=mq", issuerFile + "  client-id: mq", "only one issuer"},
		{"--oidc-issuer=https://pods.example", issuerFile, "is given twice"},
		{"", issuerFile + "  users: x", ":5: users: no such setting"},
		{"", issuerFile + "- issuer: https://id.example", "oidc-issuers, entry 2: audience: required"},
		{"", "oidc-issuers: x", "want a list"},
	} {
		_, err := load(t, strings.Fields(c.flags), nil, c.file)
		require.ErrorContains(t, err, c.want)
	}
}
