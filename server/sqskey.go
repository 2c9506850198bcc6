package server

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// readSQSKey returns the SQS key of a node, or zero if it has none. White space and a byte order mark,
// which editors add, are no part of the key.
func readSQSKey(c *config.Config) (broker.SQSKey, error) {
	path := c.SQSKeyPath()
	if path == "" {
		return broker.SQSKey{}, nil
	}
	text, err := certs.ReadFile(path)
	// A key may have any bytes, so its CRs must stay. Reading from memory cannot fail.
	text, _ = io.ReadAll(textfile.NewReader(bytes.NewReader(text)))
	secret := bytes.TrimSpace(text)
	switch {
	case errors.Is(err, fs.ErrNotExist) && c.SQSKeyFile == "":
		return broker.SQSKey{}, nil
	case err != nil:
		return broker.SQSKey{}, err
	case len(secret) < keyBytesMin:
		return broker.SQSKey{}, fmt.Errorf("%s holds %d bytes, at least %d are needed", path, len(secret), keyBytesMin)
	}
	id, err := hkdf.Key(sha256.New, secret, nil, "ferrymq sqs key id", keyIDBytes)
	return broker.SQSKey{Secret: access.NewSecret(string(secret)), ID: hex.EncodeToString(id)}, err
}

// loadSQSKey reads the SQS key, at the start and at each reload. After an error the old key stays.
func (s *security) loadSQSKey() error {
	path, old := s.conf.SQSKeyPath(), s.sqsKey.Load()
	if old != nil && isPipe(path) {
		return nil
	}
	key, err := readSQSKey(s.conf)
	if err == nil {
		err, _ = s.exposed(path)
	}
	if err != nil {
		return fmt.Errorf("--sqs-key-file: %w", err)
	}
	s.sqsKey.Store(&key)
	switch {
	case old != nil && old.ID != "" && old.ID != key.ID:
		s.log.Warn("SQS key changed: the old secret keys no longer work at this node", "id", key.ID, "was", old.ID)
	case key.ID != "" && (old == nil || old.ID == ""):
		s.log.Info("SQS key loaded", "id", key.ID)
	}
	return nil
}

func (s *security) currentSQSKey() broker.SQSKey { return *s.sqsKey.Load() }
