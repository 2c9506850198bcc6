// Package view defines the JSON in which FerryMQ describes queues, messages, clients and the cluster
// to programs, and converts the types of the Go client to it. `ferry -o json` prints it, and the HTTP
// door sends it. settings.go adds the settings of a queue from their table.
//
// Programs rely on the names of the fields: one may be added, but none renamed or removed. Times are
// in RFC 3339 and UTC, and names that end in _ms are milliseconds.
//
// The package neither prints nor connects, and imports no package of the server. Start reading at
// Queue in queue.go.
package view

import (
	"encoding/hex"
	"time"
)

// Time returns a time in RFC 3339, "" for the zero time.
func Time(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// sessionText returns a session ID in hex, "" for none.
func sessionText(id [16]byte) string {
	if id == [16]byte{} {
		return ""
	}
	return hex.EncodeToString(id[:])
}
