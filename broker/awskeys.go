package broker

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// AWS SDKs do not send a token. They sign each request with a key ID and a secret key. So each token has such
// a pair of keys, which every node computes from the token and a secret that the nodes share, the SQS key. A
// client asks for the keys of its own token (awsKeys), and the SQS server logs in with the signature of a
// request (verifySignature).

// SQSKey is the secret from which every node computes the keys of tokens. Zero means none.
type SQSKey struct {
	Secret access.Secret
	ID     string // not secret; operators compare it between nodes
}

// Signature is the proof of a request that was signed with the keys of a token.
type Signature struct {
	Of     access.Principal         // named by the key ID, and not verified
	Signed func(secret string) bool // reports whether this secret key made the signature
}

func errNoSQSKey(node string) error {
	return fmt.Errorf("node %s has no SQS key: give all nodes the same --sqs-key-file, or sqs.key in the directory of --secure", node)
}

// verifySignature returns the principal that has signed a request. Failures are counted as in
// loginFailures.verify, with two differences:
//
//   - A right signature always passes, even if its address has failed too often. SQS workers share the
//     address of their load balancer and one key, and the secret key is too long to be guessed.
//   - All wrong signatures of a key count as one failure, because one wrong secret gives another signature
//     for each request.
func verifySignature(o *Options, f *loginFailures, rules *access.Rules, s *Signature, remote string) (access.Principal, time.Duration, error) {
	key, now := o.SQSKey(), time.Now()
	if key.Secret.IsZero() {
		return access.Principal{}, 0, errNoSQSKey(o.Node)
	}
	if err := rules.VerifyKey(s.Of, key.Secret, now, s.Signed); err != nil {
		// The empty secret makes all wrong signatures of the key the same attempt.
		return f.record(f.attempt(rules, s.Of, access.Secret{}, remote), now, err)
	}
	return s.Of, 0, nil
}

// awsKeys answers the control "aws-keys" with the keys of the token that the client has logged in
// with. A login of the console or a signature also names a token, but does not prove it.
func awsKeys(o *Options, c *caller, rules *access.Rules) (transport.QueryReply, error) {
	p, key := c.principal, o.SQSKey()
	switch {
	case p.Identity.Issuer != "": // the keys would outlast the JWT
		return transport.QueryReply{}, transport.Errorf(api.CodeInvalid,
			"SQS has no single sign-on: its keys belong to a token, so use the credentials file of ferry user add or ferry user token")
	// Only a client of the native protocol gets keys, because its login with a token always proves that token.
	case p.Token == "" || c.protocol != ProtocolTCP:
		return transport.QueryReply{}, transport.Errorf(api.CodeInvalid,
			"keys belong to a token, and user %s has logged in without one: use the credentials file of ferry user add or ferry user token", p.User)
	case key.Secret.IsZero():
		return transport.QueryReply{}, transport.Errorf(api.CodeUnsupported, "%v", errNoSQSKey(o.Node))
	}
	secret, err := rules.KeySecret(p, key.Secret, time.Now())
	if err != nil {
		return transport.QueryReply{}, asDenied(err)
	}
	keys := transport.AWSKeys{KeyID: p.KeyID(), Secret: secret.Reveal(), Node: o.Node, SQSKeyID: key.ID}
	return transport.QueryReply{Body: transport.Marshal(&keys)}, nil
}
