// Package sqsqueue has the settings, labels and limits of an SQS queue, on which the SQS door and the
// reader of ElasticMQ's configuration must agree.
package sqsqueue

import (
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Limits of SQS.
const (
	MaxDelaySeconds      = 15 * 60
	MaxWaitSeconds       = 20
	MaxVisibilitySeconds = 12 * 3600
	MinRetentionSeconds  = 60
	MaxRetentionSeconds  = 14 * 86400
	MinMessageLimit      = 1 << 10
	MaxMessageBytes      = 1 << 20
	MaxReceiveCount      = 1000
	MaxBatch             = 10 // also in the door's tags of the lists of entries
)

// The names of labels begin with these.
const (
	AttributeLabel = "sqs."
	TagLabel       = "sqs.tag."
)

// These labels name the queues that get a copy of each send, or the send itself, as in ElasticMQ.
const (
	CopyToLabel = AttributeLabel + "CopyTo"
	MoveToLabel = AttributeLabel + "MoveTo"
)

// MaxForwards limits the sends that these labels cause for one request, because targets have targets.
const MaxForwards = 16

// FIFOSuffix ends the name of a FIFO queue.
const FIFOSuffix = ".fifo"

// Settings returns the settings that make a queue behave like one of SQS.
func Settings(name string) client.QueueSettings {
	s := client.QueueSettings{Lease: 30 * time.Second, Retry: client.RetryPolicy{Kind: client.RetryImmediate}, FailureLimit: client.FailureLimitUnlimited}
	if s.Fair = !strings.HasSuffix(name, FIFOSuffix); !s.Fair {
		s.GroupBatch, s.Dedup, s.DedupCapacity = MaxBatch, 5*time.Minute, client.MaxDedupCapacity
	}
	return s
}
