// Package httpapi is the HTTP/JSON door: the routes below /v1, which docs/reference/http-api.md and openapi.yaml
// describe. It translates each request into calls of the Go client. It has no queue logic, no
// rights and no state of its own; package door logs callers in and limits them.
//
// The door refuses what it would have to ignore or change: an unknown field, null, invalid UTF-8, and an
// Idempotency-Key for a queue without a deduplication window. The caller would otherwise rely on something that
// did not happen. A batch whose messages all fail alike gets the status of that error, so that curl --fail
// notices.
//
// Start reading at the table in routes.go. A route names the fields that it accepts (fields.go).
// query.go and json.go read those, and refuse everything else before a handler runs. The handlers
// are in queues.go, topics.go, publish.go, leases.go, exchanges.go, schedules.go, definitions.go, trace.go and
// identity.go. settings.go has the fields for the settings of queues.
//
// The package is a part of the program, not of the library: its API may change in any release. To run a
// broker in a test, use package ferrytest.
package httpapi
