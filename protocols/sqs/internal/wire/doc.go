// Package wire reads the requests and writes the answers of the two forms of the SQS protocol. New
// SDKs send and receive JSON. Older ones send the Query form, which is URL-encoded, and receive XML. SNS has only a
// variant of the Query form.
//
// The package knows no action. The parameters and the result of an action are structs, and one struct
// serves both forms. Its fields are strings, Text, Binary, numbers, booleans, structs, pointers to
// these for optional values, and slices. These tags describe a field:
//
//	json:"tags"    its name, if that is not the name of the field
//	query:"Tag"    another name in the Query form and in XML, where it stands before each element of a slice
//	max:"50"       the largest length of a slice in a request; without it, the slice must be empty
//	is:"map"       the elements have two fields, key and value; JSON has them as an object
//	is:"batch"     the slice has the entries of a batch, so too many have an error code of their own
//
// A decoder follows the struct and refuses the first name, index or value that has no place in it.
// So a request cannot choose how deep it nests or how many values are allocated.
//
// form.go is the entry. shape.go reads the tags, json.go and query.go have one form each, and
// error.go has the error codes.
package wire
