package client

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/sys/wholefile"
	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// Credentials are the content of a credentials file: everything that a client needs to reach a
// secured cluster. `ferry user add` and `ferry secure` write such files. Each part is optional:
//
//	# a comment
//	url: ferrys://a,b,c
//	token: USER.ID.SECRET, or a JWT
//	login: NAME
//	password: PASSWORD
//	the user's certificate with its intermediates, then its key, in PEM format
//	the certificates of the trusted authorities, in PEM format
//
// So ca.pem alone is the credentials file of an anonymous client, and curl accepts a credentials
// file for --cert and --cacert. A file with nothing but a JWT is a credentials file too.
type Credentials struct {
	URL   string
	Token access.Secret
	Cert  []byte        // PEM; a user has a token or a certificate, not both
	Key   access.Secret // PEM
	CA    []byte        // PEM; empty: the authorities of the system

	// Login and Password replace the token or certificate. With ferry:// the network can read them, and
	// only a node with --passwords-without-tls accepts them from another machine.
	Login    string
	Password access.Secret
}

// ErrCredentials means that a credentials file is missing, damaged, or readable by all users of
// the machine. The error also Is ErrInvalid.
var ErrCredentials = errors.New("ferry: unusable credentials")

// credentialsFault is an ErrCredentials with the text of its reason.
type credentialsFault struct{ error }

func (f credentialsFault) Unwrap() []error { return []error{ErrCredentials, f.error} }

func credentialsError(reason error) error {
	return localError(api.CodeInvalid, "credentials", "", "", credentialsFault{reason})
}

// ReadCredentials reads and checks a credentials file. The path may also be a directory with the files
// username and password, or token, and for TLS ca.crt, as Kubernetes mounts secrets. No error quotes a secret.
func ReadCredentials(path string) (Credentials, error) {
	// A secret that was passed in place of a path must not reach the errors below, which quote the path.
	if isToken(path) || strings.Contains(path, "\n") || strings.Contains(path, pemBegin) {
		return Credentials{}, credentialsError(errors.New("expected the path of a credentials file, not a token or the content of the file"))
	}
	var c Credentials
	var err error
	if isDirectory(path) {
		c, err = readSecretDirectory(path)
	} else {
		var text []byte
		if text, err = readRegular(path); err != nil {
			return Credentials{}, credentialsError(err)
		}
		c, err = parseCredentials(string(text))
	}
	if err == nil {
		// validate refuses a password with spaces at its ends, which a file cannot hold. A directory can, so a trimmed
		// copy is checked.
		trimmed := c
		trimmed.Password = access.NewSecret(strings.TrimSpace(c.Password.Reveal()))
		err = trimmed.validate()
	}
	if err != nil {
		return Credentials{}, credentialsError(fmt.Errorf("%s: %w", path, err))
	}
	return c, nil
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// readRegular reads a file, and refuses other things, such as a pipe: the client reads its credentials more than once.
func readRegular(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return certs.ReadFile(path)
}

// The files of a directory with credentials have the names of the keys in Kubernetes' secrets.
const (
	usernameFile = "username"
	passwordFile = "password"
	tokenFile    = "token"
	caFile       = "ca.crt"
	// namespaceFile marks the directory that Kubernetes mounts into every pod. Its ca.crt is that of the API server.
	namespaceFile = "namespace"
)

// readSecretDirectory reads credentials from one file for each part.
func readSecretDirectory(dir string) (c Credentials, err error) {
	if hasTokenFile(dir) {
		token, err := readPart(dir, tokenFile)
		c.Token = access.NewSecret(token)
		if err != nil || hasFile(dir, namespaceFile) {
			return c, err
		}
	} else {
		if c.Login, err = readPart(dir, usernameFile); err != nil {
			return c, err
		}
		password, err := readPart(dir, passwordFile)
		if err != nil {
			return c, err
		}
		c.Password = access.NewSecret(password)
	}
	c.CA, err = readRegular(filepath.Join(dir, caFile))
	if errors.Is(err, os.ErrNotExist) { // ca.crt is optional
		err = nil
	}
	return c, err
}

// readPart reads one file of a directory. It drops the line ends.
func readPart(dir, name string) (string, error) {
	text, err := readRegular(filepath.Join(dir, name))
	if err != nil {
		return "", fmt.Errorf("want a credentials file, or a directory with the files %s and %s, or %s: %w", usernameFile, passwordFile, tokenFile, err)
	}
	line := strings.TrimRight(string(textfile.Decode(text)), "\r\n")
	if name != passwordFile { // a password may have spaces at its ends
		line = strings.TrimSpace(line)
	}
	if line == "" {
		return "", fmt.Errorf("the file %s is empty", name)
	}
	if !utf8.ValidString(line) {
		return "", fmt.Errorf("the file %s is not UTF-8: save it as UTF-8", name)
	}
	return line, nil
}

// hasTokenFile reports whether the secret of a directory is a token. A password beside it wins.
func hasTokenFile(dir string) bool { return hasFile(dir, tokenFile) && !hasFile(dir, passwordFile) }

// hasFile does not follow a link, whose target Kubernetes may be replacing.
func hasFile(dir, name string) bool {
	_, err := os.Lstat(filepath.Join(dir, name))
	return err == nil
}

// secretFile returns the file that has the secret of the credentials at a path.
func secretFile(path string) string {
	switch {
	case !isDirectory(path):
		return path
	case hasTokenFile(path):
		return filepath.Join(path, tokenFile)
	}
	return filepath.Join(path, passwordFile)
}

// isToken reports whether a text has the form of a FerryMQ token or a JWT.
func isToken(text string) bool {
	text = strings.TrimSpace(text)
	_, err := access.ParseToken(access.NewSecret(text))
	return err == nil || jwt.Is(text)
}

const (
	pemBegin = "-----BEGIN "
	pemEnd   = "-----END "
)

// parseCredentials reads the format that is described at Credentials. An error names the line, but never quotes it.
func parseCredentials(text string) (c Credentials, err error) {
	text = string(textfile.DecodeJoined([]byte(text)))
	if strings.ContainsRune(text, 0) {
		return c, errors.New("the file is binary, or UTF-16 without a byte-order mark: save it as UTF-8")
	}
	var block []byte      // the PEM block that has begun
	number, first := 0, 0 // the current line, and the line at which the current field or block began
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		number++
		if block == nil {
			first = number
		}
		switch {
		case block != nil || strings.HasPrefix(line, pemBegin):
			block = append(append(block, line...), '\n')
			if strings.HasPrefix(line, pemEnd) {
				err, block = c.addBlock(block), nil
			}
		case jwt.Is(line):
			err = c.addField("token: " + line)
		case line != "" && line[0] != '#':
			err = c.addField(line)
		}
		if err != nil {
			return c, fmt.Errorf("line %d: %w", first, err)
		}
	}
	if block != nil {
		return c, fmt.Errorf("line %d: the PEM block is cut off", first)
	}
	return c, nil
}

// addField adds a line of the form "name: value".
func (c *Credentials) addField(line string) error {
	name, value, _ := strings.Cut(line, ":")
	switch value = strings.TrimSpace(value); {
	case name != "url" && name != "token" && name != "login" && name != "password":
		return errors.New(`expected "url:", "token:", "login:", "password:", a JWT, a PEM block or a comment`)
	case value == "":
		return fmt.Errorf("%s has no value", name)
	case !utf8.ValidString(value):
		return fmt.Errorf("%s is not UTF-8: save the file as UTF-8", name)
	case name == "url" && c.URL == "":
		c.URL = value
	case name == "token" && c.Token.IsZero():
		c.Token = access.NewSecret(value)
	case name == "login" && c.Login == "":
		c.Login = value
	case name == "password" && c.Password.IsZero():
		c.Password = access.NewSecret(value)
	default:
		return fmt.Errorf("%s is given twice", name)
	}
	return nil
}

// addBlock adds a PEM block. A key turns the certificates before it into the user's.
func (c *Credentials) addBlock(text []byte) error {
	switch block, _ := pem.Decode(text); {
	case block == nil || bytes.Count(text, []byte(pemBegin)) > 1: // a second BEGIN means that the first block has no END
		return errors.New("the PEM block is damaged")
	case block.Type == "CERTIFICATE":
		c.CA = append(c.CA, text...) // an authority, unless a key follows
	case block.Type == "EC PARAMETERS": // openssl writes them before a key, which repeats them
	case !strings.HasSuffix(block.Type, "PRIVATE KEY"):
		return errors.New("the PEM block is neither a certificate nor a private key")
	case !c.Key.IsZero():
		return errors.New("a second private key")
	case len(c.CA) == 0:
		return errors.New("the key must follow the user's certificate")
	default:
		c.Cert, c.Key, c.CA = c.CA, access.NewSecret(string(text)), nil
	}
	return nil
}

// validate checks that the parts are well-formed, and that at most one way to log in is given.
func (c Credentials) validate() error {
	switch {
	case (c.Login == "") != c.Password.IsZero():
		return errors.New(`"login:" and "password:" are needed together`)
	case c.Login != "" && (!c.Token.IsZero() || len(c.Cert) > 0):
		return errors.New("it has a password beside a token or a user's certificate: remove one of them")
	case !fitsLine(c.Login) || !fitsLine(c.Password.Reveal()):
		return errors.New("the login and the password must each be one line, without spaces at its ends")
	case c.URL == "" && !c.hasSecret() && !c.needTLS():
		return errors.New("the file is empty")
	case !c.Token.IsZero() && len(c.Cert) > 0:
		return errors.New("it has a token and a user's certificate: remove one of them")
	case !c.Token.IsZero() && !isToken(c.Token.Reveal()):
		return access.ErrMalformed
	}
	if c.URL != "" {
		if _, err := parseURL(c.URL); err != nil {
			return fmt.Errorf("url: %s", asError(err).Detail)
		}
	}
	_, err := c.tlsConfig("") // only to check the certificates and the key
	return err
}

// fitsLine reports whether a value is read from a file as it was written.
func fitsLine(value string) bool {
	return value == strings.TrimSpace(value) && !strings.ContainsAny(value, "\r\n\x00")
}

func (c Credentials) hasSecret() bool {
	return !c.Password.IsZero() || !c.Token.IsZero() || !c.Key.IsZero()
}
func (c Credentials) needTLS() bool { return len(c.CA) > 0 || len(c.Cert) > 0 }

// Encode returns the text of the credentials file, with its secrets.
func (c Credentials) Encode() []byte {
	b := []byte("# FerryMQ credentials. Keep this file private, and put its path in FERRY_CREDENTIALS.\n")
	add := func(label, text string) {
		if text != "" {
			b = fmt.Appendf(b, "%s%s\n", label, strings.TrimSpace(text))
		}
	}
	add("url: ", c.URL)
	add("token: ", c.Token.Reveal())
	add("login: ", c.Login)
	add("password: ", c.Password.Reveal())
	add("# The user's certificate and key:\n", onlyBlocks(string(c.Cert))+onlyBlocks(c.Key.Reveal()))
	add("# Trusted authorities:\n", onlyBlocks(string(c.CA)))
	return b
}

// onlyBlocks removes the descriptions that some tools write between PEM blocks.
func onlyBlocks(text string) string {
	var blocks []byte
	for block, rest := pem.Decode(textfile.DecodeJoined([]byte(text))); block != nil; block, rest = pem.Decode(rest) {
		blocks = append(blocks, pem.EncodeToMemory(block)...)
	}
	return string(blocks)
}

// Write writes the credentials to a file that only its owner can read. It replaces an existing
// file in one step, so a running client never reads a part.
func (c Credentials) Write(path string) error {
	if err := c.validate(); err != nil {
		return credentialsError(fmt.Errorf("%s: %w", path, err))
	}
	return wholefile.Write(path, c.Encode(), 0o600)
}
