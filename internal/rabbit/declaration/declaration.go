// Package declaration turns the declaration of an AMQP queue or exchange into native settings and
// options. The AMQP door and the reader of RabbitMQ's definitions both use it, so they make the same.
//
// A label keeps each declaration. A later one is compared with what a program has declared, and not
// with settings that come from a policy or that an operator has changed since.
//
// Start at Declarer, and at SetPolicy. arguments.go has the table of arguments.
package declaration

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The names in a declaration that are no arguments.
const (
	fieldType          = "type"
	fieldDurable       = "durable"
	fieldAutoDelete    = "auto_delete"
	fieldInternal      = "internal"
	fieldTypeByDefault = "type_by_default"   // see WithDefaults
	fieldUnlimited     = "no_delivery_limit" // likewise
	fieldPolicy        = "policy"            // see WithPolicy
	fieldOperator      = policy.OperatorField
	fieldDefinition    = vhost.PolicyField
	fieldSettings      = vhost.SettingsField           // see protection.go
	fieldWaits         = vhost.WaitsField              // see withOrder
	fieldTypeImplied   = "type_implied"                // x-queue-type is the default of the virtual host, and was not given
	fieldIgnored       = "ignored"                     // see withIgnored
	fieldUnknown       = "unknown"                     // the names of unknown arguments
	fieldStrategy      = "policy-dead-letter-strategy" // see vhost.AtLeastOnce
)

// fields are the parts of a declaration that come from the method itself, in the order of comparison.
var fields = []string{fieldType, fieldDurable, fieldAutoDelete, fieldInternal}

// Declaration has the fields and the known arguments with which a queue or exchange is declared.
type Declaration struct {
	entries table.Table
}

// inLabels returns the declaration that labels keep. There is none if a native client has created
// the queue or exchange, or if an operator has removed or spoiled the label.
func inLabels(labels map[string]string) (d Declaration, ok bool) {
	entries, err := table.FromJSON([]byte(labels[vhost.DeclarationLabel]))
	return Declaration{entries: entries}, err == nil && len(entries) > 0
}

func (d Declaration) with(name string, v table.Value) Declaration {
	d.entries = d.entries.With(name, v)
	return d
}

// withArguments adds those of a method's arguments that are known, or returns why one is invalid.
func (d Declaration) withArguments(r Resource, known []argument, given table.Table) (Declaration, error) {
	for _, a := range known {
		if v, ok := given.Get(a.name); ok {
			v, err := a.read(v)
			if err != nil {
				return d, r.errArgument(a.name, err)
			}
			d = d.with(a.name, v)
		}
	}
	return d, nil
}

func (d Declaration) number(name string) (int64, bool) {
	v, _ := d.argument(name)
	return v.Int()
}

func (d Declaration) text(name string) (string, bool) {
	v, _ := d.argument(name)
	return v.Text()
}

func (d Declaration) is(name, word string) bool {
	text, _ := d.text(name)
	return text == word
}

func (d Declaration) flag(name string) bool {
	v, _ := d.argument(name)
	set, _ := v.Bool()
	return set
}

// compare returns RabbitMQ's error for the first difference from the current Declaration, or nil.
func (d Declaration) compare(r Resource, known []argument, current Declaration) error {
	names := slices.Clone(fields)
	for _, a := range known {
		names = append(names, a.name)
	}
	for _, name := range names {
		received, isReceived := d.entries.Get(name)
		kept, isKept := current.entries.Get(name)
		var difference string
		switch {
		case isReceived && !isKept:
			difference = fmt.Sprintf("received %s but current is none", describe(received))
		case !isReceived && isKept:
			difference = "received none but current is " + describe(kept)
		case isReceived && !table.Equal(received, kept):
			difference = fmt.Sprintf("received '%s' but current is '%s'", received, kept)
		default:
			continue
		}
		return &Error{r, fmt.Sprintf("inequivalent arg '%s'", name), errors.New(difference)}
	}
	return nil
}

// describe returns a value with RabbitMQ's name of its type. A declaration keeps no width of a number.
func describe(v table.Value) string {
	kind := "longstr"
	if n, ok := v.Int(); ok && n == int64(int32(n)) {
		kind = "signedint"
	} else if ok {
		kind = "long"
	} else if _, ok := v.Bool(); ok {
		kind = "bool"
	}
	return fmt.Sprintf("the value '%s' of type '%s'", v, kind)
}
