package view

import (
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

// User is the JSON of a user, without the hashes of the tokens.
type User struct {
	access.User
	Tokens              []Token  `json:"tokens"`
	Logins              []string `json:"logins,omitempty"` // the login names of its passwords
	CertificatesRefused bool     `json:"certificates_refused,omitempty"`
}

// Token is a token of a user, without its hash.
type Token struct {
	ID      string `json:"id"`
	Created string `json:"created,omitempty"` // RFC 3339
	Expires string `json:"expires,omitempty"`
}

// UserOf converts one of all users.
func UserOf(all client.Access, u *access.User) User {
	v := User{User: *u, Tokens: []Token{}, Logins: LoginsOf(&all.Extras, u.Name), CertificatesRefused: slices.Contains(all.CertificatesRefused, u.Name)}
	for _, t := range u.Tokens {
		v.Tokens = append(v.Tokens, Token{ID: t.ID, Created: Time(t.Created), Expires: Time(t.Expires)})
	}
	return v
}

// LoginsOf returns the login names of a user's passwords.
func LoginsOf(x *access.Extras, user string) (logins []string) {
	for _, p := range x.Passwords {
		if p.User == user {
			logins = append(logins, p.Login)
		}
	}
	return logins
}

// Issued is the JSON of new credentials.
type Issued struct {
	User        string `json:"user"`
	TokenID     string `json:"token_id"`
	File        string `json:"file,omitempty"`        // with --out
	Credentials string `json:"credentials,omitempty"` // without --out: the text of the file
}

// Applied is the JSON of the changes of `ferry access apply`.
type Applied struct {
	Revision uint64   `json:"revision"`
	DryRun   bool     `json:"dry_run"`
	Added    []string `json:"added"`
	Changed  []string `json:"changed"`
	Removed  []string `json:"removed"`
}

// Secure is the JSON of the paths that `ferry secure init` has written.
type Secure struct {
	CA          string            `json:"ca"`
	CAKey       string            `json:"ca_key"`
	Credentials string            `json:"credentials"`
	Nodes       map[string]string `json:"nodes"`
}

// Console is the JSON of the address of `ferry console`.
type Console struct {
	Address string `json:"address"`
}

// AWSKeys is the JSON of the keys of a token for AWS SDKs.
type AWSKeys struct {
	AccessKeyID     string `json:"access_key_id"`
	SecretAccessKey string `json:"secret_access_key"`
	User            string `json:"user"`
	Node            string `json:"node"`       // that has computed the secret
	SQSKeyID        string `json:"sqs_key_id"` // of that node
}
