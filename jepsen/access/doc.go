// Package access has the tests of TLS, users and rights that run real processes, as an operator
// would. They need the build tag access: run `make test-access`.
//
// Start reading at harness_test.go.
package access
