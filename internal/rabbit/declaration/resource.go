package declaration

import (
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
)

// ReservedPrefix begins the names that only the server gives.
const ReservedPrefix = "amq."

// Kind says whether a resource is a queue or an exchange.
type Kind string

// The kinds, as RabbitMQ's errors and definitions name them.
const (
	KindQueue    Kind = "queue"
	KindExchange Kind = "exchange"
)

// Resource is a queue or exchange, which need not exist.
type Resource struct {
	Kind   Kind
	Vhost  vhost.Name
	Name   string // as programs know it
	Native string
}

// NewResource returns the queue or exchange that a program means by a name.
func NewResource(kind Kind, v vhost.Name, name string) Resource {
	return Resource{kind, v, vhost.Clean(name), v.Map(name)}
}

// String returns the words by which RabbitMQ's errors name a resource.
func (r Resource) String() string {
	return fmt.Sprintf("%s '%s' in vhost '%s'", r.Kind, r.Name, r.Vhost)
}

// labels returns the labels of a new resource.
func (r Resource) labels(d Declaration) (map[string]string, error) {
	if !utf8.ValidString(r.Name) {
		return nil, &Error{r, "invalid name", errors.New("it is not UTF-8")}
	}
	labels := map[string]string{vhost.DeclarationLabel: d.entries.String()}
	if vhost.IsHashed(r.Native) {
		labels[vhost.NameLabel] = r.Name
	}
	return labels, nil
}

// Error says why a resource cannot be declared so. It Is errors.ErrUnsupported if the declaration may
// be valid for RabbitMQ.
type Error struct {
	Resource Resource
	Part     string // such as "invalid arg 'x-expires'"
	Cause    error
}

// Error begins like the text of RabbitMQ.
func (e *Error) Error() string { return fmt.Sprintf("%s for %s: %v", e.Part, e.Resource, e.Cause) }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

func (r Resource) errArgument(name string, cause error) error {
	return &Error{r, fmt.Sprintf("invalid arg '%s'", name), cause}
}

// unsupported is the text of an error that Is errors.ErrUnsupported.
type unsupported string

func (u unsupported) Error() string      { return string(u) }
func (unsupported) Is(target error) bool { return target == errors.ErrUnsupported }
