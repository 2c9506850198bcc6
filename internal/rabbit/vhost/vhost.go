// Package vhost maps the names of AMQP queues and exchanges to native names.
//
// AMQP allows any text of 255 bytes as a name, once in each virtual host. Native names have few
// characters and one name space. The mapping is a pure function, so every node finds a queue without
// a lookup. Stored names depend on it: it must never change.
package vhost

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Name is the name of a virtual host, as programs know it.
type Name string

// Default is the virtual host whose queues have no prefix.
const Default Name = "/"

// DirectReplyTo begins the names of the queues for direct replies. The user and a random word follow.
const DirectReplyTo = "amq.rabbitmq.reply-to"

// GeneratedPrefix begins the names that the server chooses for queues.
const GeneratedPrefix = "amq.gen-"

// IsGenerated reports whether the server has chosen the name of a queue. The state machine uses it.
func IsGenerated(native string) bool {
	return strings.HasPrefix(native[len(PrefixOf(native)):], GeneratedPrefix)
}

// NameLabel is the label that keeps the original name of a queue or exchange whose native name ends
// with a hash.
const NameLabel = "amqp.name"

// DeclarationLabel is the label that keeps the declaration of a queue or exchange, as JSON.
const DeclarationLabel = "amqp.declaration"

// BindingKeysLabel marks a queue or exchange that an import has created as the destination of bindings with
// arguments. The management API gives these RabbitMQ's properties_key, by which Terraform's state knows them.
// An existing destination never gets the label, because a state may have our own keys of its bindings.
const BindingKeysLabel = "amqp.binding-keys"

// AtLeastOnce is in the DeclarationLabel of a queue with this strategy, by an argument or by a policy. No text
// value can contain it, because JSON escapes quotes. The state machine looks for it, so it never changes.
const AtLeastOnce = `-dead-letter-strategy":"at-least-once"`

// QuorumType is in the DeclarationLabel of a quorum queue. Like AtLeastOnce, it never changes.
const QuorumType = `"x-queue-type":"quorum"`

// ByteLimit is in the DeclarationLabel of a queue with max-length-bytes, by an argument or by a policy. Like
// AtLeastOnce, it never changes.
const ByteLimit = `max-length-bytes":`

// MaxPriority returns the argument x-max-priority in a DeclarationLabel, or 0. The state machine calls it, so its
// answers never change.
func MaxPriority(declaration string) uint8 {
	_, value, _ := strings.Cut(declaration, `"x-max-priority":`)
	digits := value[:len(value)-len(strings.TrimLeft(value, "0123456789"))]
	if digits == "" {
		return 0
	}
	n, _ := strconv.ParseUint(digits, 10, 8) // 255 if it is larger
	return uint8(n)
}

// PolicyField is the field of the DeclarationLabel that has the definition of the queue's policies. The state
// machine looks for it too.
const PolicyField = "policy_definition"

// Further fields of the DeclarationLabel that the state machine knows.
const (
	SettingsField = "policy_settings"        // FerryMQ's own keys of the queue's policies
	WaitsField    = "policy_waits_for_retry" // a policy has switched on wait-for-retry; it is the first field
)

const (
	maxBytes   = 255      // of the name of a virtual host
	maxWord    = 64       // the bytes that stand for it in native names
	Root       = "vhost." // begins the native names of all virtual hosts but Default
	hashMark   = "--"
	hashDigits = 16
	maxStem    = api.MaxNameBytes - len(hashMark) - hashDigits
)

// Parse returns the virtual host with the given name, or why there cannot be one.
func Parse(s string) (Name, error) {
	if s == "" || len(s) > maxBytes || !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl) {
		return "", fmt.Errorf("the name of a vhost has 1 to %d bytes of UTF-8, without control characters", maxBytes)
	}
	return Name(s), nil
}

// Of returns the virtual host to which a native name belongs. If its name was too long for its word, Of
// returns the word, which maps all names in the same way.
func Of(native string) Name {
	if prefix := PrefixOf(native); prefix != "" {
		return ofWord(prefix[len(Root) : len(prefix)-1])
	}
	return Default
}

// PrefixOf returns the Prefix of the virtual host to which a native name belongs. It computes no hash.
func PrefixOf(native string) string {
	if rest, ok := strings.CutPrefix(native, Root); ok {
		if word, _, ok := strings.Cut(rest, "."); ok && isWord(word) {
			return native[:len(Root)+len(word)+1]
		}
	}
	return ""
}

// Has reports whether a native name belongs to the virtual host.
func (v Name) Has(native string) bool { return Of(native).Is(string(v)) }

// Is reports whether a name stands for the virtual host. That can be the word of a long one: see Of.
func (v Name) Is(name string) bool {
	return string(v) == name || ((IsHashed(string(v)) || IsHashed(name)) && v.word() == Name(name).word())
}

// word returns what stands for the virtual host in native names. A name that is no word is escaped as in a
// URL, with _ for %, and gets a hash: "/shop" begins with "_2Fshop--".
func (v Name) word() string {
	if v == Default || isWord(string(v)) {
		return string(v)
	}
	stem := make([]byte, 0, maxWord)
	for _, c := range []byte(v) {
		if c == '.' || c == '_' || !api.NameByte(c) {
			stem = fmt.Appendf(stem, "_%02X", c)
		} else {
			stem = append(stem, c)
		}
	}
	return withHash(stem[:min(len(stem), maxWord-len(hashMark)-hashDigits)], string(v))
}

func ofWord(word string) Name {
	if IsHashed(word) {
		text, _ := url.PathUnescape(strings.ReplaceAll(word[:len(word)-len(hashMark)-hashDigits], "_", "%"))
		if v, err := Parse(text); err == nil && v.word() == word {
			return v
		}
	}
	return Name(word)
}

// Prefix returns the text with which the native names of the virtual host begin.
func (v Name) Prefix() string {
	if v == Default {
		return ""
	}
	return Root + v.word() + "."
}

// Clean removes CR and LF from a name, as RabbitMQ does.
func Clean(original string) string {
	return strings.ReplaceAll(strings.ReplaceAll(original, "\r", ""), "\n", "")
}

// Map returns the native name of a queue or exchange. The empty name, which is the default exchange,
// stays empty. For an ordinary name of Default it does not allocate.
func (v Name) Map(original string) string {
	original = Clean(original)
	if original == "" {
		return ""
	}
	native := v.Prefix() + original
	foreign := v == Default && strings.HasPrefix(original, Root)
	if !foreign && isPlain(native) {
		return native
	}
	stem := []byte(native[:min(len(native), maxStem)])
	for i := range stem {
		if offends(native, i) {
			stem[i] = '_'
		}
	}
	if foreign { // else the rights and the shard of another virtual host would apply
		stem[len(Root)-1] = '_'
	}
	return withHash(stem, v.word()+"\x00"+original)
}

func withHash(stem []byte, of string) string {
	sum := sha256.Sum256([]byte(of))
	return string(hex.AppendEncode(append(stem, hashMark...), sum[:hashDigits/2]))
}

// Original returns the name by which AMQP programs know a queue or exchange. labels may be nil. It
// ignores a NameLabel that does not map to the native name, because any manager can set labels.
func Original(native string, labels map[string]string) string {
	v := Of(native)
	if name, ok := labels[NameLabel]; ok && v.Map(name) == native {
		return name
	}
	return strings.TrimPrefix(native, v.Prefix())
}

// Title returns how tools show a queue: one of AMQP by its own name and virtual host, and any other by its
// native name. amqpName is that of api.QueueInfo.
func Title(native, amqpName string) string {
	queue, letters := strings.CutSuffix(native, api.DeadLetterSuffix)
	v := Of(queue)
	if !IsHashed(queue) {
		amqpName = strings.TrimPrefix(queue, v.Prefix())
	}
	if amqpName == "" || amqpName == queue {
		return native
	}
	title := amqpName + " in vhost " + string(v)
	if letters {
		title += ", dead letters"
	}
	return title
}

// IsHashed reports whether a native name ends with a hash, so that Original needs its labels.
func IsHashed(native string) bool {
	at := len(native) - hashDigits
	return at >= 0 && strings.HasSuffix(native[:at], hashMark) && strings.TrimLeft(native[at:], "0123456789abcdef") == ""
}

// Extends reports whether a native name is longer than a prefix, begins with it, and did so before Map. So
// the prefix must name the virtual host, and match neither a hash nor a _ that may be a replacement. The
// state machine uses it.
func Extends(native, prefix string) bool {
	if len(native) <= len(prefix) || !strings.HasPrefix(native, prefix) {
		return false
	}
	local, named := prefix, true
	if strings.HasPrefix(native, Root) {
		_, local, named = strings.Cut(strings.TrimPrefix(prefix, Root), ".")
	}
	return named && (!IsHashed(native) || (len(prefix) < len(native)-len(hashMark)-hashDigits && !strings.Contains(local, "_")))
}

// isPlain reports whether a user may create a queue with the name, every pattern can match it, and no
// other name maps to it.
func isPlain(name string) bool {
	for i := range len(name) {
		if offends(name, i) {
			return false
		}
	}
	return len(name) <= api.MaxNameBytes && !strings.HasSuffix(name, api.DeadLetterSuffix) && !IsHashed(name)
}

// offends reports whether byte i is no character of native names, or a dot beside an empty word.
func offends(name string, i int) bool {
	if name[i] == '.' {
		return i == 0 || i == len(name)-1 || name[i-1] == '.'
	}
	return !api.NameByte(name[i])
}

func isWord(s string) bool {
	for i := range len(s) {
		if s[i] == '.' || !api.NameByte(s[i]) {
			return false
		}
	}
	return s != "" && len(s) <= maxWord
}
