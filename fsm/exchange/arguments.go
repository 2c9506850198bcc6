package exchange

import "github.com/ferrymq/ferrymq/transport/table"

// SortArguments returns a copy of the arguments of a binding that is ordered by name, because many
// clients send a table in another order each time. It is false if they are no valid table.
func SortArguments(arguments table.Table) (sorted table.Table, ok bool) {
	if arguments.Check() != nil {
		return nil, false
	}
	return arguments.Sorted(), true
}
