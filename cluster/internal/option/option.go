// Package option fills in the defaults of options and collects their mistakes.
package option

import (
	"errors"
	"fmt"
	"reflect"
)

// Default sets the field to value if it is zero or nil.
func Default[T any](field *T, value T) {
	if reflect.ValueOf(field).Elem().IsZero() {
		*field = value
	}
}

// Mistakes collects the errors of Validate.
type Mistakes []error

// When adds an error if wrong is true.
func (m *Mistakes) When(wrong bool, format string, args ...any) {
	if wrong {
		*m = append(*m, fmt.Errorf("cluster: "+format, args...))
	}
}

// Err returns all errors joined, or nil.
func (m Mistakes) Err() error { return errors.Join(m...) }
