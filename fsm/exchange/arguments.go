package exchange

import (
	"bytes"
	"slices"

	"github.com/ferrymq/ferrymq/transport/table"
)

// SortArguments returns a copy of the arguments of a binding that is ordered by name, because many
// clients send a table in another order each time. It is false if they are no valid table.
func SortArguments(arguments table.Table) (sorted table.Table, ok bool) {
	if arguments.Check() != nil {
		return nil, false
	}
	type field struct {
		name  []byte
		value table.Value
	}
	var fields []field
	for name, value := range arguments.All() {
		fields = append(fields, field{name, value})
	}
	slices.SortStableFunc(fields, func(a, b field) int { return bytes.Compare(a.name, b.name) })
	for _, f := range fields {
		sorted = table.Append(sorted, string(f.name), f.value)
	}
	return sorted, true
}

// ValidMatch reports whether a headers exchange understands the argument x-match of a binding.
func ValidMatch(arguments table.Table) bool {
	value, given := arguments.Get("x-match")
	mode, _ := value.Text()
	return !given || slices.Contains([]string{"all", "any", "all-with-x", "any-with-x"}, mode)
}
