package access

import (
	"fmt"
	"io"
)

const hidden = "[secret]"

// Secret is a text that must not be shown. Packages fmt, slog and json print it as [secret].
// The zero value is empty.
type Secret struct {
	text *string // a pointer, because fmt prints unexported fields without calling their methods
}

// NewSecret returns a secret with the text.
func NewSecret(text string) Secret {
	if text == "" {
		return Secret{}
	}
	return Secret{&text}
}

// Reveal returns the text.
func (s Secret) Reveal() string {
	if s.text == nil {
		return ""
	}
	return *s.text
}

// IsZero reports whether the secret is empty.
func (s Secret) IsZero() bool { return s.text == nil }

func (Secret) String() string               { return hidden }
func (Secret) Format(f fmt.State, _ rune)   { _, _ = io.WriteString(f, hidden) }
func (Secret) MarshalText() ([]byte, error) { return []byte(hidden), nil }
