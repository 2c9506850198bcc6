package transport

import "github.com/ferrymq/ferrymq/transport/api"

// AuthToken is the value of Hello.Auth for a token in Hello.AuthData.
const AuthToken = "token"

// AuthPassword is the value of Hello.Auth for a login name, a zero byte and a password in Hello.AuthData.
const AuthPassword = "password"

// Kinds of Query and Control for the users of a cluster, with the types of the bodies.
const (
	QueryAccess = "access" // -> AccessDocument
	// QueryExtras needs no right. Its reply has only Extras, with the user's vhosts and their policies.
	QueryExtras = "extras" // -> AccessDocument

	// ControlSetAccess replaces the document if the cluster still has the given revision.
	// Otherwise the error is CodeConflict. The reply has the new revision.
	ControlSetAccess = "set-access" // AccessDocument -> AccessDocument

	// ControlSetExtras is like ControlSetAccess, but also replaces the extras, and can take away
	// access.DefaultVhost. Its Revision is a FullRevision. Without a Document, the users stay.
	ControlSetExtras = "set-extras" // AccessDocument -> AccessDocument

	// ControlSetUsers is like ControlSetExtras, but can also take away all that access.VersionParts has added.
	ControlSetUsers = "set-users" // AccessDocument -> AccessDocument

	// ControlSetUsersKeepRoutes is like ControlSetUsers, but bindings, alternates and dead-letter exchanges that
	// work go on working.
	ControlSetUsersKeepRoutes = "set-users-keep-routes" // AccessDocument -> AccessDocument

	// ControlSetCertificates allows or refuses the certificates of a user.
	ControlSetCertificates = "set-certificates" // UserCertificates -> nothing

	// ControlAWSKeys returns the keys of the token with which the client has logged in.
	ControlAWSKeys = "aws-keys" // nothing -> AWSKeys
)

// AccessDocument has the users of a cluster. A cluster without users has revision 0 and
// access.OpenDocument.
type AccessDocument struct {
	Revision uint64
	Document []byte `body:"required"` // see access.Parse

	// Added later:

	// CertificatesRefused are the users of the document whose certificates are refused. Only replies
	// have it.
	CertificatesRefused []string

	Extras []byte // see access.ParseExtras
	// FullRevision also counts the changes of extras in a cluster without users. Only replies to QueryAccess have it.
	FullRevision uint64
	// A node of 0.10.0 leaves newer patterns out of Document. The last of these two that is set then has them all.
	FullDocument  []byte
	PartsDocument []byte
	// OwnAlternates are the exchanges that keep their alternates, although the policies in Extras no longer give
	// them. Only changes have it.
	OwnAlternates []string
	// ListsAlternates is false for an older client. The leader then removes no alternate in its place.
	ListsAlternates bool
	// Unfinished are the newest unfinished changes of policies, the oldest first. Only replies to QueryAccess have them.
	Unfinished []api.PolicyChange
}

func (d AccessDocument) AppendTo(dst []byte) []byte   { return appendBody(dst, &d) }
func (d *AccessDocument) Decode(payload []byte) error { return Unmarshal(payload, d) }

// UserCertificates says whether a user may log in by certificate.
type UserCertificates struct {
	User    string
	Allowed bool `body:"required"`
}

func (c UserCertificates) AppendTo(dst []byte) []byte   { return appendBody(dst, &c) }
func (c *UserCertificates) Decode(payload []byte) error { return Unmarshal(payload, c) }

// AWSKeys are the keys of a token for AWS SDKs.
type AWSKeys struct {
	KeyID    string
	Secret   string
	Node     string // that has computed the secret
	SQSKeyID string `body:"required"` // of that node; not secret
}
