package access

import (
	"slices"
	"strings"
)

// A client cannot parse a document with patterns or fields of a later machine version than its own. It gets
// one without them, and its changes keep them.

// The machine versions that have added to the document.
const (
	VersionFirst        = 2
	VersionDefaultVhost = 4
	VersionParts        = 5 // Rest, the parts of rights, and User.RabbitMQ
)

func versionOf(entry string) int {
	switch {
	case strings.HasSuffix(entry, Rest), strings.Contains(entry, partMark):
		return VersionParts
	case entry == DefaultVhost:
		return VersionDefaultVhost
	}
	return VersionFirst
}

// Lists returns the lists of a user for changing, in the order of NameVerbs.
func (u *User) Lists() [len(NameVerbs)]*[]string {
	return [...]*[]string{&u.Publish, &u.Consume, &u.Manage, &u.Look}
}

// Version returns the machine version that the document needs.
func (d Document) Version() int {
	version := VersionFirst
	for _, u := range d.Users {
		if u.RabbitMQ != nil {
			return VersionParts
		}
		for _, list := range u.Lists() {
			for _, entry := range *list {
				version = max(version, versionOf(entry))
			}
		}
	}
	return version
}

// Version returns the machine version that the document of the rules needs.
func (r *Rules) Version() int { return r.version }

// UsesDefaultVhost reports whether a user has the pattern DefaultVhost.
func (d Document) UsesDefaultVhost() bool {
	return slices.ContainsFunc(d.Users, func(u User) bool {
		return slices.ContainsFunc(NameVerbs[:], func(v Verb) bool { return slices.Contains(u.Patterns(v), DefaultVhost) })
	})
}

// TextForOldClients is TextFor with VersionFirst.
func (r *Rules) TextForOldClients() []byte { return r.TextFor(VersionFirst) }

// TextFor is like Text, but leaves out all that needs a later machine version.
func (r *Rules) TextFor(version int) []byte {
	if r.version <= version {
		return r.text
	}
	d := r.Document()
	for i := range d.Users {
		d.Users[i].RabbitMQ = nil
		for _, list := range d.Users[i].Lists() {
			*list = slices.DeleteFunc(*list, func(entry string) bool { return versionOf(entry) > version })
		}
	}
	return d.Encode()
}

// CompleteText is CompleteTextOf with VersionFirst.
func (r *Rules) CompleteText(text []byte) []byte { return r.CompleteTextOf(VersionFirst, text) }

// CompleteTextOf adds all that TextFor leaves out to the users that a changed document still has. It returns
// an invalid document as it is.
func (r *Rules) CompleteTextOf(version int, text []byte) []byte {
	if r.version <= version {
		return text
	}
	d, err := Parse(text)
	if err != nil || d.Version() >= VersionParts { // invalid for the builds whose clients send it
		return text
	}
	for i := range d.Users {
		was := r.users[d.Users[i].Name]
		if was == nil {
			continue
		}
		d.Users[i].RabbitMQ = was.RabbitMQ
		for v, list := range d.Users[i].Lists() {
			for _, entry := range *was.Lists()[v] {
				if versionOf(entry) > version && !slices.Contains(*list, entry) {
					*list = append(*list, entry)
				}
			}
		}
	}
	return d.Encode()
}
