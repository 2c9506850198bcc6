package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Verb is a kind of right.
type Verb uint8

// No verb includes another one, except that Admin includes all.
const (
	Publish Verb = iota + 1
	Consume
	Manage
	Look
	Admin // does not depend on a name
	Any   // only for Rules.May: one of the other verbs
)

// The parts of Publish and Manage, which RabbitMQ's permissions give separately. A whole right includes its
// parts, but Bind takes all of BindVerbs. Giving only a part needs machine version 5.
const (
	ToQueue    Verb = Any + 1 + iota // publish through the default exchange
	ToExchange                       // publish to an exchange
	Declare                          // create and delete a queue or exchange
	Bind                             // be the destination of a binding
	Purge
)

// partMark stands between the name of a part and its pattern.
const partMark = ":"

// Whole returns the right of which v is a part, or else v.
func (v Verb) Whole() Verb {
	switch v {
	case ToQueue, ToExchange:
		return Publish
	case Declare, Bind, Purge:
		return Manage
	}
	return v
}

// Entry returns the entry in the list of v.Whole that gives v on a pattern, such as "bind:orders.>".
func (v Verb) Entry(pattern string) string {
	if v == v.Whole() {
		return pattern
	}
	return v.String() + partMark + pattern
}

// Split returns the right that an entry in the list of v gives, and its pattern.
func (v Verb) Split(entry string) (Verb, string) {
	if name, pattern, ok := strings.Cut(entry, partMark); ok {
		for part := ToQueue; part <= Purge; part++ {
			if part.Whole() == v && part.String() == name {
				return part, pattern
			}
		}
	}
	return v, entry
}

// PatternOf returns the pattern of a valid entry in any list.
func PatternOf(entry string) string { return entry[strings.Index(entry, partMark)+1:] }

// Check returns why the list of v cannot have an entry, or nil.
func (v Verb) Check(entry string) error {
	_, pattern := v.Split(entry)
	err := CheckPattern(pattern)
	if err != nil && strings.Contains(pattern, partMark) {
		return fmt.Errorf("%w; publish has the parts queues: and exchanges:, and manage has declare:, bind: and purge:, each before a pattern", err)
	}
	return err
}

// NameVerbs are the verbs that are given for patterns of names.
var NameVerbs = [...]Verb{Publish, Consume, Manage, Look}

var verbNames = map[Verb]string{Publish: "publish", Consume: "consume", Manage: "manage", Look: "look", Admin: "admin", Any: "any",
	ToQueue: "queues", ToExchange: "exchanges", Declare: "declare", Bind: "bind", Purge: "purge"}

func (v Verb) String() string { return verbNames[v] }

// Principal is a user who has logged in.
type Principal struct {
	User  string
	Token string // ID of the token or password; "" with a certificate or without credentials
	// Certificate is set if the login was by certificate, and ends when the user's are refused.
	Certificate bool
	// Identity is set if the login was by single sign-on.
	Identity Identity
}

// Identity is a person or program that an OpenID Connect issuer has vouched for.
type Identity struct {
	Issuer  string
	Subject string
	Name    string // for the audit log and for people, such as an email address
	Expires int64  // the end of the login in Unix seconds, with the leeway for clocks
}

// Rules are a compiled document. They never change, so all goroutines may use them.
type Rules struct {
	revision uint64
	text     []byte
	users    map[string]*User
	refusals Refusals

	hasUsers bool
	version  int // see Document.Version

	extras    Extras
	logins    map[string]*Password
	passwords map[Principal]*Password
}

var (
	builtInAdmin = &User{Name: AdminUser, Admin: true}
	openRules, _ = Compile(0, OpenDocument().Encode())
	noRules, _   = Compile(0, Document{}.Encode())
)

// OpenRules returns the rules of a cluster without users. Their revision is 0.
func OpenRules() *Rules { return openRules }

// ClosedRules returns rules that let in only AdminUser. Their revision is 0.
func ClosedRules() *Rules { return noRules }

// Compile returns the rules of an encoded document.
func Compile(revision uint64, text []byte) (*Rules, error) {
	d, err := Parse(text)
	if err != nil {
		return nil, err
	}
	r := &Rules{revision: revision, text: slices.Clone(text), users: map[string]*User{AdminUser: builtInAdmin}}
	r.hasUsers, r.version = revision > 0, d.Version()
	for i := range d.Users {
		r.users[d.Users[i].Name] = &d.Users[i]
	}
	return r, nil
}

// Revision returns the revision of the document and the extras. It is 0 if the cluster has never had either.
func (r *Rules) Revision() uint64 { return r.revision }

// WithRevision returns the same rules with another revision.
func (r *Rules) WithRevision(revision uint64) *Rules {
	next := *r
	next.revision = revision
	return &next
}

// HasUsers reports whether the cluster has ever had a document.
func (r *Rules) HasUsers() bool { return r.hasUsers }

// OnlyAnonymous reports whether AnonymousUser is the only user besides AdminUser, as in a cluster without users.
func (r *Rules) OnlyAnonymous() bool { return len(r.users) == 2 && !r.lacks(AnonymousUser) }

// Text returns the encoded document. The caller must not change it.
func (r *Rules) Text() []byte { return r.text }

// Document returns a copy of the document.
func (r *Rules) Document() Document {
	d, _ := Parse(r.text) // Compile has checked it
	return d
}

// User returns a user, or nil. The caller must not change it.
func (r *Rules) User(name string) *User { return r.users[name] }

// May reports whether a user has a right on the name of a queue or topic, or on All.
func (r *Rules) May(user string, verb Verb, name string) bool {
	return r.users[user].May(verb, name)
}

// May reports whether the user has a right on the name of a queue or topic, or on All.
func (u *User) May(verb Verb, name string) bool {
	return u.has(verb, func(granted string) bool { return allows(granted, name) })
}

// MayAll reports whether a single pattern gives the user a right on all names of another pattern.
func (u *User) MayAll(verb Verb, pattern string) bool {
	return u.has(verb, func(granted string) bool { return includes(granted, pattern) })
}

// has reports whether the user has a right on a pattern that fits. A nil user has none.
func (u *User) has(verb Verb, fits func(pattern string) bool) bool {
	switch {
	case u == nil:
		return false
	case u.Admin, verb == Bind && u.has(Manage, fits) && u.has(Publish, fits):
		return true
	}
	for _, list := range NameVerbs {
		if verb != Any && verb.Whole() != list {
			continue
		}
		for _, entry := range u.Patterns(list) {
			if given, pattern := list.Split(entry); (verb == Any || given == verb || (given == list && verb != Bind)) && fits(pattern) {
				return true
			}
		}
	}
	return false
}

// MaySome reports whether a user has a right of NameVerbs on at least one name.
func (r *Rules) MaySome(user string, verb Verb) bool {
	return r.users[user].has(verb, func(string) bool { return true })
}

// MayUnder reports whether a user has any right on a name that begins with a prefix, which ends with a
// dot. The prefix "" stands for the names of DefaultVhost.
func (r *Rules) MayUnder(user, prefix string) bool { return r.MaySomeUnder(user, Any, prefix) }

// MaySomeUnder is like MayUnder, for one right.
func (r *Rules) MaySomeUnder(user string, verb Verb, prefix string) bool {
	return r.users[user].has(verb, func(granted string) bool { return reachesBelow(granted, prefix) })
}

// MaySubscribe reports whether a user may own a subscription of a topic.
func (r *Rules) MaySubscribe(user, topic string, required bool) bool {
	return !slices.ContainsFunc(SubscribeVerbs(required), func(v Verb) bool { return !r.May(user, v, topic) })
}

// SubscribeVerbs returns the rights on a topic that the owner of a subscription needs. A required
// subscription can hold up all publishers.
func SubscribeVerbs(required bool) []Verb {
	if required {
		return []Verb{Consume, Manage}
	}
	return []Verb{Consume}
}

// MayMove reports whether a user may move messages from one queue to another.
func (r *Rules) MayMove(user, from, to string) bool {
	return r.May(user, Publish, to) && !slices.ContainsFunc(MoveVerbs(), func(v Verb) bool { return !r.May(user, v, from) })
}

// MayForward reports whether a user has the rights to route the letters of a dead-letter queue through an
// exchange. The default exchange, "", needs the right publish on each queue instead.
func (r *Rules) MayForward(user, from, exchange string) bool {
	return r.May(user, Consume, from) && (exchange == "" || r.May(user, ToExchange, exchange))
}

// MoveVerbs returns the rights that a move needs on the queue that the messages leave.
func MoveVerbs() []Verb { return []Verb{Manage, Consume} }

// Narrows reports whether r removes a user of the old rules, or a right of that user. A pattern
// counts as kept if a single new pattern includes it.
func (r *Rules) Narrows(old *Rules, user string) bool {
	was, is := old.users[user], r.users[user]
	switch {
	case was == nil:
		return false
	case is == nil:
		return true
	case was.Admin:
		return !is.Admin
	}
	for _, v := range NameVerbs {
		if !slices.Equal(was.Patterns(v), is.Patterns(v)) &&
			slices.ContainsFunc(was.Patterns(v), func(p string) bool { return !is.MayAll(v.Split(p)) }) {
			return true
		}
	}
	return false
}

// Revoked returns the users for which Narrows is true. It also reports whether r removes or
// changes a token or password of the old rules.
func (r *Rules) Revoked(old *Rules) (users map[string]bool, tokens bool) {
	users = map[string]bool{}
	for name, was := range old.users {
		if r.Narrows(old, name) {
			users[name] = true
		}
		for _, t := range was.Tokens {
			is := r.users[name].token(t.ID)
			tokens = tokens || is == nil || is.Hash != t.Hash || !is.Expires.Equal(t.Expires)
		}
	}
	for p := range old.passwords {
		tokens = tokens || !r.ByPassword(p)
	}
	return users, tokens
}

// CheckChange returns why r cannot follow the old rules, or nil. An open connection knows only the
// ID of its token, so a new secret needs a new ID.
func (r *Rules) CheckChange(old *Rules) error {
	for _, name := range slices.Sorted(maps.Keys(old.users)) {
		for _, was := range old.users[name].Tokens {
			if is := r.users[name].token(was.ID); is != nil && is.Hash != was.Hash {
				return fmt.Errorf("token %s of user %s has another hash: give a new token a new id", was.ID, name)
			}
		}
	}
	return nil
}
