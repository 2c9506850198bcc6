// Package errtext turns the errors of the Go client into texts for users of the command line, the console and
// the other protocols, who need no prefix that names a Go package.
package errtext

import "strings"

// Prefix begins each error of the Go client.
const Prefix = "ferry: "

// wrapped removes Prefix where one error wraps or joins another. It stays in a name, as in "open /data/ferry: ".
var wrapped = strings.NewReplacer(": "+Prefix, ": ", "; "+Prefix, "; ", "\n"+Prefix, "\n", "("+Prefix, "(")

// Plain returns the text of an error without Prefix.
func Plain(text string) string { return wrapped.Replace(strings.TrimPrefix(text, Prefix)) }

// Line is like Plain, and puts joined errors on one line.
func Line(err error) string { return strings.ReplaceAll(Plain(err.Error()), "\n", "; ") }
