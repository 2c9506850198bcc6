package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"

	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

// The files in the directory of `ferry server --secure`.
const (
	CAFile          = "ca.pem" // one or more authorities
	NodeCertFile    = "node.pem"
	NodeKeyFile     = "node.key"
	ClusterKeyFile  = "cluster.key"
	AcceptedKeyFile = "cluster-accept.key" // exists only while the cluster key is changed
	SQSKeyFile      = "sqs.key"            // optional
)

// CAKeyFile is the key of the authority. No node needs it.
const CAKeyFile = "ca.key"

const (
	fileBytesMax = 1 << 20
	certBlock    = "CERTIFICATE"
)

// ErrExposed means that every user of the machine has access to a secret.
var ErrExposed = errors.New("other users can read or change it")

// CheckPrivate returns ErrExposed, with the command that helps, if every user can read or change
// the file. Its group may: Kubernetes passes secrets to a container that way.
func CheckPrivate(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if mode := info.Mode().Perm(); mode&0o006 != 0 && runtime.GOOS != "windows" {
		return fmt.Errorf("%s has mode %04o, %w: run chmod 600 %s", path, mode, ErrExposed, path)
	}
	return nil
}

// ReadFile reads a file with certificates or a key.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(f, fileBytesMax+1))
	if len(data) > fileBytesMax {
		err = fmt.Errorf("%s is larger than %d bytes", path, fileBytesMax)
	}
	return data, errors.Join(err, f.Close())
}

// Parse returns the certificates in PEM text, at least one.
func Parse(certPEM []byte) ([]*x509.Certificate, error) {
	text := textfile.DecodeJoined(certPEM)
	var list []*x509.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != certBlock {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %d: %w", len(list)+1, err)
		}
		list = append(list, cert)
	}
	// pem.Decode skips a damaged block, which would silently remove an authority.
	const begin = "-----BEGIN " + certBlock + "-----"
	switch begun := bytes.Count(text, []byte(begin)); {
	case begun == 0:
		return nil, errors.New("no certificate in PEM format (" + begin + ")")
	case begun != len(list):
		return nil, errors.New("a certificate is damaged or cut off")
	}
	return list, nil
}

// parsePair returns a certificate with its key.
func parsePair(certPEM, keyPEM []byte) (tls.Certificate, error) {
	certPEM, keyPEM = textfile.DecodeJoined(certPEM), textfile.DecodeJoined(keyPEM)
	if bytes.Contains(keyPEM, []byte("BEGIN ENCRYPTED")) || bytes.Contains(keyPEM, []byte("4,ENCRYPTED")) {
		return tls.Certificate{}, errors.New("the key has a password: remove it with openssl pkey")
	}
	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return pair, fmt.Errorf("the key does not fit the certificate: %w", err)
	}
	return pair, nil
}

// ReadRole returns the role of the first certificate in a file, without verifying it.
func ReadRole(path string) (Role, error) {
	data, err := ReadFile(path)
	if err != nil {
		return Role{}, err
	}
	chain, err := Parse(data)
	if err != nil {
		return Role{}, fmt.Errorf("%s: %w", path, err)
	}
	return RoleOf(chain[0]), nil
}
