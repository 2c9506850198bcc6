package design

import (
	"fmt"
	"math"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	keptKeyBytes = 32 // assumed for the group or tenant of a kept message, on disk and in memory
	keptShare    = 3  // the limits of all histories may add up to a third of a node
	keptMax      = 1 << 50
)

// History is the history of a setup, which keeps its messages for replays.
type History struct {
	Source       string // the topic of the queue, or else the queue
	Messages     uint64
	Disk, Memory uint64                 // bytes on each node
	Settings     client.HistorySettings // its limits have a reserve
}

// History returns the history that the needs ask for, or nil.
func (s *Setup) History() *History {
	n := s.Needs.complete()
	if n.History == 0 {
		return nil
	}
	messages, key := math.Ceil(n.published(n.History)), 0.0
	if n.Groups > 0 || n.Order == OrderTenants {
		key = keptKeyBytes
	}
	disk, memory := messages*(float64(n.Size)+key+api.KeptDiskBytes), messages*(key+api.KeptMemoryBytes)
	limit := func(need float64) uint64 { return min(roundBytes(min(need*headroom, keptMax)), keptMax) }
	h := &History{Source: s.Queue, Messages: whole(messages), Disk: whole(disk), Memory: whole(memory),
		Settings: client.HistorySettings{For: n.History, MaxBytes: limit(disk), MaxMemory: limit(memory)}}
	if s.Topic() != "" {
		h.Source = s.Topic()
	}
	return h
}

// String describes the size of the history.
func (h *History) String() string {
	return fmt.Sprintf("%s messages of %s take %s of disk and %s of memory on each node", Number(float64(h.Messages)),
		duration.Format(h.Settings.For), bytesize.Bytes(h.Disk).Rounded(), bytesize.Bytes(h.Memory).Rounded())
}

// command returns the command that keeps the history of a source.
func (h *History) command(source string) string {
	s := h.Settings
	return remedy.Ferry("keep", source).Flag("--for", duration.Format(s.For)).
		Flag("--max-bytes", sizeText(s.MaxBytes)).Flag("--max-memory", sizeText(s.MaxMemory)).String()
}

// withHistory returns the room that a node needs for some queues and for a history with a limit.
func withHistory(queues float64, limit uint64) float64 {
	return max(queues+float64(limit), keptShare*float64(limit))
}

// keptCost says what a history takes, for the patterns.
var keptCost = fmt.Sprintf("A message takes %d bytes of memory, and on disk its size and %d bytes", api.KeptMemoryBytes, api.KeptDiskBytes)
