// Package logentry keeps the released name of the function that converts an entry of the Raft log.
// The code is in internal/logentry, which all code of this module uses instead.
package logentry

import (
	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/internal/logentry"
	"github.com/ferrymq/ferrymq/internal/logjson"
)

// Of converts an entry of the log.
func Of(l *raft.Log) (logjson.Entry, error) { return logentry.Of(l) }
