package server

import (
	"bytes"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/ferrymq/ferrymq/server/config"
)

// Bounds of the cluster key's file.
const (
	keyBytesMin = 32
	keyFileMax  = 64 << 10
)

// keys are derived from the cluster keys. Links, gossip and logins have different ones, so that
// a leak of one does not affect the others. Each list begins with the key in use; the key that
// is only accepted follows, if there is one.
type keys struct {
	link   [][]byte // nil: links are not authenticated
	gossip [][]byte // nil: gossip is not encrypted
	login  [][]byte // for single sign-on at the console; never empty
	ids    []string // not secret; operators compare them between nodes
}

const (
	derivedKeyBytes = 32
	keyIDBytes      = 4
)

// readKeys reads the files of the cluster key, if the node has one.
func readKeys(c *config.Config) (k keys, err error) {
	if c.ClusterKeyFile == "" {
		// Only this process will accept its logins.
		k.login = [][]byte{make([]byte, derivedKeyBytes)}
		rand.Read(k.login[0])
		return k, nil
	}
	secret, err := readSecret(c.ClusterKeyFile)
	if err == nil {
		err = k.add(c.ClusterKeyFile, secret)
	}
	if err != nil {
		return keys{}, fmt.Errorf("%w: %w", ErrKey, err)
	}
	if c.ClusterKeyAccept == "" {
		return k, nil
	}
	second, err := readSecret(c.ClusterKeyAccept)
	if err == nil && len(second) > 0 && !bytes.Equal(second, secret) {
		err = k.add(c.ClusterKeyAccept, second)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return keys{}, fmt.Errorf("%w: --cluster-key-accept: %w", ErrSecurity, err)
	}
	return k, nil
}

// readSecret ignores white space around the key, which editors add. A byte-order mark is a part of the key:
// without it, the node could not link to those of earlier releases that have the same file.
func readSecret(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	secret, err := io.ReadAll(io.LimitReader(f, keyFileMax))
	return bytes.TrimSpace(secret), errors.Join(err, f.Close())
}

func (k *keys) add(path string, secret []byte) error {
	if len(secret) < keyBytesMin {
		return fmt.Errorf("%s holds %d bytes, at least %d are needed", path, len(secret), keyBytesMin)
	}
	link, err1 := hkdf.Key(sha256.New, secret, nil, "ferrymq link", derivedKeyBytes)
	gossip, err2 := hkdf.Key(sha256.New, secret, nil, "ferrymq gossip", derivedKeyBytes)
	id, err3 := hkdf.Key(sha256.New, secret, nil, "ferrymq key id", keyIDBytes)
	login, err4 := hkdf.Key(sha256.New, secret, nil, "ferrymq console login", derivedKeyBytes)
	k.login = append(k.login, login)
	k.link, k.gossip, k.ids = append(k.link, link), append(k.gossip, gossip), append(k.ids, hex.EncodeToString(id))
	return errors.Join(err1, err2, err3, err4)
}

// useKeys changes the cluster keys of a running node. Open links stay open. Only the supervisor's
// goroutine calls it.
func (n *node) useKeys(k keys) error {
	old := n.keys.Load()
	if slices.EqualFunc(k.link, old.link, bytes.Equal) {
		return nil
	}
	if err := n.gossip.SetKeys(k.gossip); err != nil {
		return err
	}
	n.linkKeys.Set(k.link...)
	n.keys.Store(&k)
	n.log.Info("cluster keys changed", "used", k.ids[0], "also_accepted", k.ids[1:])
	if !slices.Contains(old.ids, k.ids[0]) {
		n.log.Warn("the new cluster key was not in --cluster-key-accept before: nodes that lack it cannot connect to this one")
	}
	return nil
}
