// Package certs issues, reads and verifies the certificates of nodes and users, and builds the
// TLS settings of nodes and clients. It opens no connection; package transport does that.
//
// Where to start reading: role.go says what a certificate stands for, and verify.go when it is
// trusted. authority.go issues certificates, files.go reads them, and holder.go keeps the
// current ones of a node.
//
// The package is no library for users: its names may change.
package certs
