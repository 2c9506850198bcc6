// Package jwt recognizes JSON Web Tokens by their shape. Package server/oidc verifies them.
package jwt

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
)

// MaxBytes limits a JWT. It leaves room for the rest of a login frame of 16 KiB.
const MaxBytes = 15 << 10

// ErrForeign is the error for a JWT that names none of a node's issuers.
var ErrForeign = errors.New("the issuer of the JWT is unknown")

// UnmatchedError is the error for a verified JWT that no rule matches.
type UnmatchedError struct {
	Reason string
	// Claims describes the received values. It is only for the log, because it tells which claims the rules name.
	Claims string
}

func (e *UnmatchedError) Error() string { return e.Reason }

// CheckSize returns an error for a JWT above MaxBytes.
func CheckSize(text string) error {
	if len(text) > MaxBytes {
		return fmt.Errorf("the JWT is too large: %d bytes, at most %d; let the issuer put fewer groups or claims into it", len(text), MaxBytes)
	}
	return nil
}

// Is reports whether text has the shape of a JWT: three parts in base64url, of which the first is a JSON object
// with an algorithm.
func Is(text string) bool {
	const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."
	if !strings.HasPrefix(text, "e") || strings.Count(text, ".") != 2 || strings.TrimLeft(text, alphabet) != "" {
		return false
	}
	first, _, _ := strings.Cut(text, ".")
	header, err := base64.RawURLEncoding.DecodeString(first)
	return err == nil && header[0] == '{' && strings.Contains(string(header), `"alg"`)
}
