// Package access has the users of a cluster, their rights and their tokens.
//
// A Document lists the users. It is part of the replicated state. Compile makes Rules of it,
// which never change, and Rules.May is the only function that decides on a stored right. Rules only
// allow: there is no rule that denies. Nodes add what the Account of a RabbitMQ user gives.
//
// The package does no I/O and does not read the clock. The state machine uses Parse, Compile,
// May, Narrows, the Refusals and the Extras, so a change of their results needs a new machine version.
//
// Start reading at document.go, then rules.go and pattern.go. versions.go serves older clients.
// Tokens are in token.go, refused
// certificates in certificates.go, and the logins of the console in login.go. Passwords, vhosts and
// policies are stored beside the document: see extras.go and password.go.
package access
