// Package routed defines the encoding of a routed message: an address, which names an exchange and
// keys, and behind it a record (package record). Client, broker and state machine share it.
//
// The package is no library for users: its names may change.
package routed

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/ferrymq/ferrymq/transport/api"
)

// A routed message, big endian:
//
//	flags u8 | exchange | keys | except, only of a dead letter | checksum u64, only with its flag | record
//
// A text is its length as u8 and its bytes. A list is the number of its texts as u16, and the texts.

const (
	flagDelayIfDelayed = 1 << iota
	flagDeadLetter

	markShift = 2
	markFlags = 3 << markShift

	flagChecksum  = 1 << 4 // only with a mark
	checksumBytes = 8

	knownFlags = flagDelayIfDelayed | flagDeadLetter | markFlags | flagChecksum
)

// Mark says which part of a notification of SNS a message is. Marks need machine version 11.
type Mark uint8

const (
	Unmarked Mark = iota // no part of a notification
	First                // its first copy
	Further              // another copy, which follows the first in the same operation
	Filtered             // it stands for a notification that has passed no filter
)

func (m Mark) String() string { return [...]string{"", "first", "further", "filtered"}[m] }

// Begins reports whether a message with this mark begins a notification.
func (m Mark) Begins() bool { return m == First || m == Filtered }

// ErrAddress is wrapped by the errors of this package.
var ErrAddress = errors.New("invalid address")

// Address says where a message goes.
type Address struct {
	Exchange string   // "": the default exchange, whose keys are names of queues
	Keys     []string // at least one
	Except   []string // of a dead letter: queues that must not get it

	DelayIfDelayed bool // the record's delay holds only in queues behind a delayed exchange
	DeadLetter     bool // it may enter an internal exchange, and is unroutable if its exchange is missing
	Mark           Mark
	// Checksum needs a Mark. Unless it is 0, the topic refuses the message if its transport.KeyList has another by now.
	Checksum uint64

	// RetryOf is sent in the record, as record.TagRetryOf, because older nodes refuse a longer address.
	RetryOf string
}

// Name returns the name whose shard the message belongs to.
func (a *Address) Name() string {
	if a.Exchange == "" && len(a.Keys) > 0 {
		return a.Keys[0]
	}
	return a.Exchange
}

// Check returns why the address cannot be encoded, or nil.
func (a *Address) Check() error {
	switch {
	case len(a.Exchange) > api.MaxRouteKeyBytes:
		return fmt.Errorf("%w: the name of the exchange has more than %d bytes", ErrAddress, api.MaxRouteKeyBytes)
	case len(a.Keys) == 0:
		return fmt.Errorf("%w: no key", ErrAddress)
	case len(a.Except) > 0 && !a.DeadLetter:
		return fmt.Errorf("%w: only a dead letter can leave out queues", ErrAddress)
	case a.Mark != Unmarked && a.DeadLetter:
		return fmt.Errorf("%w: a dead letter cannot have a mark", ErrAddress)
	case a.Mark == Unmarked && a.Checksum != 0:
		return fmt.Errorf("%w: a checksum needs a mark", ErrAddress)
	}
	return errors.Join(checkList("key", a.Keys), checkList("queue to leave out", a.Except))
}

func checkList(what string, texts []string) error {
	if len(texts) > api.MaxRouteKeys {
		return fmt.Errorf("%w: %d times a %s, at most %d", ErrAddress, len(texts), what, api.MaxRouteKeys)
	}
	for _, text := range texts {
		if len(text) > api.MaxRouteKeyBytes {
			return fmt.Errorf("%w: a %s of %d bytes, at most %d", ErrAddress, what, len(text), api.MaxRouteKeyBytes)
		}
	}
	return nil
}

// Size returns the size of the encoded address. A nil address has no bytes.
func (a *Address) Size() int {
	if a == nil {
		return 0
	}
	size := 2 + len(a.Exchange) + listSize(a.Keys)
	if a.DeadLetter {
		size += listSize(a.Except)
	}
	if a.Checksum != 0 {
		size += checksumBytes
	}
	return size
}

func listSize(texts []string) int {
	size := 2
	for _, text := range texts {
		size += 1 + len(text)
	}
	return size
}

// AppendTo appends an address that Check has accepted. A nil address has no bytes.
func (a *Address) AppendTo(b []byte) []byte {
	if a == nil {
		return b
	}
	flags := byte(a.Mark) << markShift
	if a.DelayIfDelayed {
		flags |= flagDelayIfDelayed
	}
	if a.DeadLetter {
		flags |= flagDeadLetter
	}
	if a.Checksum != 0 {
		flags |= flagChecksum
	}
	b = appendList(appendText(append(b, flags), a.Exchange), a.Keys)
	if a.DeadLetter {
		b = appendList(b, a.Except)
	}
	if a.Checksum != 0 {
		b = binary.BigEndian.AppendUint64(b, a.Checksum)
	}
	return b
}

func appendText(b []byte, text string) []byte { return append(append(b, byte(len(text))), text...) }

func appendList(b []byte, texts []string) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(len(texts)))
	for _, text := range texts {
		b = appendText(b, text)
	}
	return b
}

// Split checks the address of a routed message, and returns its two parts. It does not look at the record.
func Split(message []byte) (address, record []byte, err error) {
	if len(message) < 2 {
		return nil, nil, errTruncated
	}
	flags := message[0]
	if flags&^knownFlags != 0 || (flags&markFlags != 0 && flags&flagDeadLetter != 0) || flags&(markFlags|flagChecksum) == flagChecksum {
		return nil, nil, unknownFlags(flags)
	}
	end, err := skipList(message, 2+int(message[1]), 1)
	if err == nil && flags&flagDeadLetter != 0 {
		end, err = skipList(message, end, 0)
	}
	if err == nil && flags&flagChecksum != 0 {
		end, err = skipChecksum(message, end)
	}
	if err != nil {
		return nil, nil, err
	}
	return message[:end:end], message[end:], nil
}

// SplitUnmarked is Split as it was before there were marks.
func SplitUnmarked(message []byte) (address, record []byte, err error) {
	if len(message) >= 2 && message[0]&markFlags != 0 {
		return nil, nil, unknownFlags(message[0])
	}
	return Split(message)
}

var errTruncated = fmt.Errorf("%w: truncated", ErrAddress)

func unknownFlags(flags byte) error { return fmt.Errorf("%w: unknown flags %#x", ErrAddress, flags) }

// skipList returns the end of the list that begins at an offset.
func skipList(b []byte, at, least int) (end int, err error) {
	if at+2 > len(b) {
		return 0, errTruncated
	}
	n := int(binary.BigEndian.Uint16(b[at:]))
	if n < least || n > api.MaxRouteKeys {
		return 0, fmt.Errorf("%w: a list of %d, must be %d to %d", ErrAddress, n, least, api.MaxRouteKeys)
	}
	for end = at + 2; n > 0 && end < len(b); n-- {
		end += 1 + int(b[end])
	}
	if n > 0 || end > len(b) {
		return 0, errTruncated
	}
	return end, nil
}

func skipChecksum(b []byte, at int) (end int, err error) {
	switch end = at + checksumBytes; {
	case end > len(b):
		return 0, errTruncated
	case binary.BigEndian.Uint64(b[at:]) == 0:
		return 0, fmt.Errorf("%w: a checksum of 0", ErrAddress)
	}
	return end, nil
}

// Read decodes an address that Split has returned. It reuses the memory of the lists, and all texts
// are parts of encoded.
func (a *Address) Read(encoded string) {
	flags := encoded[0]
	a.DelayIfDelayed, a.DeadLetter = flags&flagDelayIfDelayed != 0, flags&flagDeadLetter != 0
	a.Mark = Mark(flags & markFlags >> markShift)
	var rest string
	a.Exchange, rest = cutText(encoded[1:])
	a.Keys, rest = cutList(a.Keys[:0], rest)
	a.Except, a.Checksum = a.Except[:0], 0
	if a.DeadLetter {
		a.Except, _ = cutList(a.Except, rest)
	}
	if flags&flagChecksum != 0 {
		a.Checksum = binary.BigEndian.Uint64([]byte(rest))
	}
}

func cutText(s string) (text, rest string) {
	end := 1 + int(s[0])
	return s[1:end], s[end:]
}

func cutList(texts []string, s string) (all []string, rest string) {
	rest = s[2:]
	for range int(s[0])<<8 | int(s[1]) {
		var text string
		text, rest = cutText(rest)
		texts = append(texts, text)
	}
	return texts, rest
}
