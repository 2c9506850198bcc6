package transport

// QueryIdentity is the Query.Kind with which a client asks who it is. It needs no right. Its reply is
// an Identity.
const QueryIdentity = "identity"

// Values of Identity.Login.
const (
	LoginNone        = "none"
	LoginToken       = "token"
	LoginCertificate = "certificate"
	LoginOIDC        = "oidc"
)

// Identity is the user of a connection, with the rights and limits of access.User.
type Identity struct {
	User           string
	Login          string
	TokenID        string
	TokenExpiresMs int64 // Unix milliseconds; 0: never
	WithoutUsers   bool  // the cluster has never had users
	Admin          bool
	Publish        []string
	Consume        []string
	Manage         []string
	Look           []string
	PublishRate    uint32
	Connections    uint32
	Node           string `body:"required"` // that has answered

	Person  string // with LoginOIDC, like Subject and Issuer
	Subject string
	Issuer  string

	QueueType string // the node's default for the virtual hosts that have none; "": classic
}
