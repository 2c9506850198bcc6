package access

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Users with a special meaning.
const (
	// AdminUser logs in by certificate only, has every right, and is in no document.
	AdminUser = "admin"
	// AnonymousUser is every client without credentials.
	AnonymousUser = "anonymous"
	// DevUser is the administrator that a closed `ferry dev` adds for the commands that run beside it.
	DevUser = "ferry-dev"
	// NodeUserPrefix begins the name of the administrator for commands beside a node of `ferry server`.
	NodeUserPrefix = "ferry-node_"
)

// WarningOpen is the warning of a node that other machines can reach while AnonymousUser is an
// administrator, or while it accepts links with neither a cluster key nor a certificate.
const (
	WarningOpen = "open"
	OpenProblem = "every client that reaches this node is an administrator"
	OpenRemedy  = "use ferry secure init and --secure, add users, then run ferry user remove anonymous, which locks out clients without credentials; --without-auth silences this warning"
)

// Limits of a document.
const (
	MaxDocumentBytes = 256 << 10            // as Encode returns it
	MaxTextBytes     = 8 * MaxDocumentBytes // as Parse accepts it, with white space
	MaxUserNameBytes = 64
	MaxPatterns      = 256 // of one verb of a user
	MaxTokens        = 2   // of a user
	MaxLimit         = 1_000_000_000
)

// Document lists all users of a cluster. Its format is JSON.
type Document struct {
	Users []User `json:"users"`
}

// User has the rights, limits and tokens of a user. The lists have patterns of names, which may be
// limited to a part of the right: see Verb.Split.
type User struct {
	Name    string   `json:"name"`
	Admin   bool     `json:"admin,omitempty"` // has every right
	Publish []string `json:"publish,omitempty"`
	Consume []string `json:"consume,omitempty"`
	Manage  []string `json:"manage,omitempty"`
	Look    []string `json:"look,omitempty"`

	PublishRate int `json:"publish_rate,omitempty"` // messages per second at each node; 0: no limit
	Connections int `json:"connections,omitempty"`  // at each node; 0: no limit

	Tokens []Token `json:"tokens,omitempty"`

	RabbitMQ *Account `json:"rabbitmq,omitempty"`
}

// Account has the tags and permissions of RabbitMQ from which the rights of a user were translated. The management
// API shows it to tools, which compare it with what they wrote. It gives no right, except that a tag can show all
// connections and totals, and a permission allows direct reply-to. It needs machine version 5.
type Account struct {
	Tags        []string     `json:"tags,omitempty"`
	Permissions []Permission `json:"permissions,omitempty"`
}

// Permission has the regular expressions of a user in one virtual host.
type Permission struct {
	Vhost     string `json:"vhost"`
	Configure string `json:"configure"`
	Write     string `json:"write"`
	Read      string `json:"read"`
}

// Monitors reports whether the user has a tag with which RabbitMQ shows all connections and totals. The right look
// on all names cannot stand for it, because that also shows the queues of other virtual hosts. A nil user has none.
func (u *User) Monitors() bool {
	if u == nil || u.RabbitMQ == nil {
		return false
	}
	return slices.Contains(u.RabbitMQ.Tags, "monitoring") || slices.Contains(u.RabbitMQ.Tags, "administrator")
}

// HasPermissionFor reports whether the user has a Permission in the virtual host of a name, even an empty one.
// A nil user has none.
func (u *User) HasPermissionFor(name string) bool {
	if u == nil || u.RabbitMQ == nil {
		return false
	}
	v := vhost.Of(name)
	return slices.ContainsFunc(u.RabbitMQ.Permissions, func(p Permission) bool { return v.Is(p.Vhost) })
}

// OwnsReplyQueue reports whether a name is that of a queue for the user's direct replies, in a virtual host where
// the user has a Permission. RabbitMQ asks for no right on it. May ignores this, because the state machine uses May.
func (u *User) OwnsReplyQueue(name string) bool {
	rest, isReply := strings.CutPrefix(vhost.Original(name, nil), vhost.DirectReplyTo+".")
	user, random, _ := strings.Cut(rest, ".")
	return isReply && u.HasPermissionFor(name) && user == u.Name && isWord(random)
}

// Patterns returns the patterns of a verb. Only NameVerbs have some.
func (u *User) Patterns(v Verb) []string {
	switch v {
	case Publish:
		return u.Publish
	case Consume:
		return u.Consume
	case Manage:
		return u.Manage
	case Look:
		return u.Look
	}
	return nil
}

// OpenDocument returns the document of a cluster without users: every client has every right.
func OpenDocument() Document { return Document{Users: []User{{Name: AnonymousUser, Admin: true}}} }

// User returns a user for reading or changing, or nil.
func (d *Document) User(name string) *User {
	for i := range d.Users {
		if d.Users[i].Name == name {
			return &d.Users[i]
		}
	}
	return nil
}

// Remove removes a user, and reports whether the user existed.
func (d *Document) Remove(name string) bool {
	n := len(d.Users)
	d.Users = slices.DeleteFunc(d.Users, func(u User) bool { return u.Name == name })
	return len(d.Users) < n
}

// Encode returns the document as compact JSON, with the users ordered by name. It returns nil
// if a token has a time that Validate refuses.
func (d Document) Encode() []byte {
	d.Users = append([]User{}, d.Users...)
	slices.SortStableFunc(d.Users, func(a, b User) int { return strings.Compare(a.Name, b.Name) })
	var b bytes.Buffer
	e := jsonv1.NewEncoder(&b)
	e.SetEscapeHTML(false) // patterns have ">"
	if e.Encode(d) != nil {
		return nil
	}
	return bytes.TrimSpace(b.Bytes())
}

// Parse decodes and validates a document. It refuses unknown and repeated fields. The case of a field's name does not matter.
func Parse(text []byte) (Document, error) {
	if len(text) > MaxTextBytes {
		return Document{}, fmt.Errorf("the access document has %d bytes, at most %d", len(text), MaxTextBytes)
	}
	switch text = textfile.Decode(text); {
	case bytes.IndexByte(text, 0) >= 0:
		return Document{}, errors.New("the access document is binary, or UTF-16 without a byte-order mark: save it as UTF-8")
	case len(bytes.TrimSpace(text)) == 0:
		return Document{}, errors.New("the access document is empty")
	}
	var d Document
	err := json.Unmarshal(text, &d, json.RejectUnknownMembers(true), json.MatchCaseInsensitiveNames(true), jsonv1.MatchCaseSensitiveDelimiter(true))
	if err != nil {
		return Document{}, jsonError(text, err)
	}
	if d.Users == nil {
		return Document{}, errors.New(`the access document has no list "users"`)
	}
	return d, d.Validate()
}

// jsonError adds the line to an error of the decoder. It quotes no value, which may be a misplaced token.
func jsonError(text []byte, err error) error {
	at := func(offset int64, format string, args ...any) error {
		return fmt.Errorf("the access document, line %d: %.200s", 1+bytes.Count(text[:offset], []byte("\n")), fmt.Sprintf(format, args...))
	}
	syntax, _ := errors.AsType[*jsontext.SyntacticError](err)
	meaning, _ := errors.AsType[*json.SemanticError](err)
	switch {
	case syntax != nil && syntax.Err == jsontext.ErrDuplicateName:
		return at(syntax.ByteOffset, "the field %q is given twice", syntax.JSONPointer.LastToken())
	case syntax != nil:
		return at(syntax.ByteOffset, "it is not JSON: %v", syntax.Err)
	case meaning != nil && meaning.Err == json.ErrUnknownName:
		return at(meaning.ByteOffset, "unknown field %q", meaning.JSONPointer.LastToken())
	case meaning != nil:
		return at(meaning.ByteOffset, "want a value of type %v in %s", meaning.GoType, meaning.JSONPointer)
	}
	return fmt.Errorf("the access document: %w", err)
}

// Validate returns the first mistake in the document.
func (d Document) Validate() error {
	seen := make(map[string]bool, len(d.Users))
	for i := range d.Users {
		u := &d.Users[i]
		if err := CheckUserName(u.Name); err != nil {
			return err
		}
		if seen[u.Name] {
			return fmt.Errorf("user %s is listed twice", u.Name)
		}
		seen[u.Name] = true
		if err := u.validate(); err != nil {
			return fmt.Errorf("user %s: %w", u.Name, err)
		}
	}
	if n := len(d.Encode()); n > MaxDocumentBytes {
		return fmt.Errorf("the users take %d bytes, at most %d", n, MaxDocumentBytes)
	}
	return nil
}

// CheckUserName returns why the name of a user is invalid, or nil.
func CheckUserName(name string) error {
	if len(name) > MaxUserNameBytes || !isWord(name) {
		// The name may be a token that was pasted in the wrong place.
		return fmt.Errorf("invalid user name %.20q: use 1 to %d of A-Z a-z 0-9 _ -", name, MaxUserNameBytes)
	}
	return nil
}

func isWord(text string) bool {
	for i := range len(text) {
		if text[i] == '.' || !api.NameByte(text[i]) {
			return false
		}
	}
	return text != ""
}

func (u *User) validate() error {
	switch {
	case u.Name == AdminUser:
		return errors.New("this user is built in and logs in by certificate only: choose another name")
	case u.Name == AnonymousUser && len(u.Tokens) > 0:
		return errors.New("clients without credentials cannot have a token")
	case len(u.Tokens) > MaxTokens:
		return fmt.Errorf("%d tokens, at most %d: remove one first", len(u.Tokens), MaxTokens)
	case u.PublishRate < 0 || u.PublishRate > MaxLimit:
		return fmt.Errorf("publish_rate %d is not within 0 and %d", u.PublishRate, MaxLimit)
	case u.Connections < 0 || u.Connections > MaxLimit:
		return fmt.Errorf("connections %d is not within 0 and %d", u.Connections, MaxLimit)
	}
	for _, v := range NameVerbs {
		if n := len(u.Patterns(v)); n > MaxPatterns {
			return fmt.Errorf("%v: %d patterns, at most %d", v, n, MaxPatterns)
		}
		for _, p := range u.Patterns(v) {
			if err := v.Check(p); err != nil {
				return fmt.Errorf("%v: %w", v, err)
			}
		}
	}
	for i := range u.Tokens {
		t := &u.Tokens[i]
		if err := t.validate(); err != nil {
			return fmt.Errorf("token %d: %w", i+1, err)
		}
		if u.token(t.ID) != t {
			return fmt.Errorf("token %s is listed twice", t.ID)
		}
	}
	return nil
}
