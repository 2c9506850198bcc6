// Package sigv4 checks AWS Signature Version 4 in the Authorization header of an SQS or SNS request. It knows
// no users and no secrets.
//
// Parse reads the header, which names the key. Check refuses a signature that covers too little or
// is too old, and needs no secret. Matches compares the signature with the one that a secret gives.
package sigv4

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	// MaxSkew is how far the date of a request may be from the node's time.
	MaxSkew = 15 * time.Minute

	maxHeaderBytes   = 2048 // of Authorization
	maxSignedHeaders = 64

	algorithm  = "AWS4-HMAC-SHA256"
	service    = "sqs"
	serviceSNS = "sns"
	serviceSTS = "sts" // for GetCallerIdentity
	terminator = "aws4_request"
	dateLayout = "20060102T150405Z"
)

// Errors of Parse and Check.
var (
	ErrIncomplete = errors.New("the signature is incomplete")
	ErrExpired    = errors.New("the signature has expired or is not yet valid")
)

// Signature is the signature of one request. The zero value stands for a request without one.
type Signature struct {
	KeyID  string
	Region string

	request *http.Request
	scope   []string // day, region, service and terminator
	headers []string // the names of the signed ones
	sum     string   // hexadecimal
}

// Parse returns the signature of a request. The error Is ErrIncomplete, and quotes nothing of the header.
func Parse(r *http.Request) (Signature, error) {
	values := r.Header["Authorization"]
	if len(values) == 0 {
		return Signature{}, nil
	}
	if scheme, _, _ := strings.Cut(values[0], " "); strings.EqualFold(scheme, "Bearer") {
		return Signature{}, incomplete("SQS accepts no JWT or other bearer token: sign with %s and the keys that ferry user aws-keys prints", algorithm)
	}
	parts, ok := strings.CutPrefix(values[0], algorithm+" ")
	if !ok || len(values) > 1 || len(parts) > maxHeaderBytes {
		return Signature{}, incomplete("SQS requests need one Authorization header of at most %d bytes with %s", maxHeaderBytes, algorithm)
	}
	fields := map[string]string{}
	for part := range strings.SplitSeq(parts, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		fields[name] = value
	}
	credential := strings.Split(fields["Credential"], "/")
	s := Signature{request: r, headers: strings.Split(fields["SignedHeaders"], ";"), sum: fields["Signature"]}
	if strings.Count(parts, ",") != 2 || len(credential) < 5 || s.headers[0] == "" || s.sum == "" {
		return Signature{}, incomplete("Authorization needs Credential=KEY/DAY/REGION/%s/%s, SignedHeaders and Signature", service, terminator)
	}
	id := len(credential) - 4
	s.KeyID, s.scope = strings.Join(credential[:id], "/"), credential[id:]
	s.Region = s.scope[1]
	return s, nil
}

func incomplete(format string, a ...any) error {
	return fmt.Errorf("%w: %s", ErrIncomplete, fmt.Sprintf(format, a...))
}

// Check returns an error unless the signature is for SQS, covers the host and the action, and has a date
// near now. The body and the date are part of every signature that Matches accepts.
func (s Signature) Check(now time.Time) error {
	if s.request == nil {
		return incomplete("the request has no Authorization header")
	}
	date, err := s.date()
	switch {
	case err != nil:
		return incomplete("the request needs the header X-Amz-Date, like %s", dateLayout)
	case s.scope[0] != date.Format("20060102") || !slices.Contains([]string{service, serviceSNS, serviceSTS}, s.scope[2]) || s.scope[3] != terminator:
		return incomplete("Credential must end with the day of the request, a region, %s or %s, and %s", service, serviceSNS, terminator)
	case len(s.headers) > maxSignedHeaders || !ascending(s.headers):
		return incomplete("SignedHeaders must have at most %d different names in lower case and in order", maxSignedHeaders)
	case !slices.Contains(s.headers, "host"):
		return incomplete("SignedHeaders lacks host")
	case len(s.request.Header["X-Amz-Target"]) > 0 && !slices.Contains(s.headers, "x-amz-target"):
		return incomplete("SignedHeaders lacks x-amz-target")
	case now.Sub(date).Abs() > MaxSkew:
		return fmt.Errorf("%w: its date is %s and the node's clock shows %s; they may differ by %v",
			ErrExpired, date.Format(dateLayout), now.UTC().Format(dateLayout), MaxSkew)
	}
	return nil
}

// ascending reports whether each name is in lower case and after the one before. A repeated name would let
// a small request have a large header hashed many times.
func ascending(names []string) bool {
	for i, name := range names {
		if name != strings.ToLower(name) || (i > 0 && name <= names[i-1]) {
			return false
		}
	}
	return true
}

func (s Signature) date() (time.Time, error) {
	if text := s.request.Header.Get("X-Amz-Date"); text != "" {
		return time.Parse(dateLayout, text)
	}
	date, err := http.ParseTime(s.request.Header.Get("Date"))
	return date.UTC(), err
}

// Matches reports whether the request with this body was signed with the secret. Call Check first.
func (s Signature) Matches(secret string, body []byte) bool {
	return hmac.Equal([]byte(s.Sum(secret, body)), []byte(s.sum))
}

// Sum returns the signature that a secret gives for the request, whose URL must have no query.
func (s Signature) Sum(secret string, body []byte) string {
	date, _ := s.date() // Check refuses a request without one
	key := []byte("AWS4" + secret)
	for _, part := range s.scope {
		key = mac(key, part)
	}
	text := strings.Join([]string{algorithm, date.Format(dateLayout), strings.Join(s.scope, "/"), hash([]byte(s.canonical(body)))}, "\n")
	return hex.EncodeToString(mac(key, text))
}

// canonical returns the request in the form that is signed.
func (s Signature) canonical(body []byte) string {
	lines := make([]string, 0, len(s.headers)+6)
	lines = append(lines, s.request.Method, canonicalPath(s.request.URL.EscapedPath()), s.request.URL.RawQuery)
	for _, name := range s.headers {
		lines = append(lines, name+":"+s.canonicalValue(name))
	}
	return strings.Join(append(lines, "", strings.Join(s.headers, ";"), hash(body)), "\n")
}

func (s Signature) canonicalValue(name string) string {
	if name == "host" {
		return s.request.Host
	}
	var values []string
	for _, value := range s.request.Header.Values(name) {
		values = append(values, strings.Join(strings.Fields(value), " "))
	}
	return strings.Join(values, ",")
}

// canonicalPath escapes an escaped path once more, as all services but S3 expect.
func canonicalPath(path string) string {
	if path == "" {
		return "/"
	}
	var b strings.Builder
	for _, c := range []byte(path) {
		if (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || strings.IndexByte("/-_.~", c) >= 0 {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

func hash(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}
