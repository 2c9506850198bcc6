// Package jwt recognizes JSON Web Tokens by their shape. Package server/oidc verifies them.
package jwt

import (
	"encoding/base64"
	"errors"
	"strings"
)

// MaxBytes limits a JWT. It leaves room for the rest of a login frame of 16 KiB.
const MaxBytes = 15 << 10

// ErrForeign is the error for a JWT that names none of a node's issuers.
var ErrForeign = errors.New("the issuer of the JWT is unknown")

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
