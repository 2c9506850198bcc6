package server

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func TestSQSKeyIsReadAsEditorsSaveIt(t *testing.T) {
	key, c := strings.Repeat("k", keyBytesMin), &config.Config{SQSKeyFile: filepath.Join(t.TempDir(), "key")}
	_, err := readSQSKey(c)
	require.ErrorIs(t, err, os.ErrNotExist)
	for _, text := range []string{key, key + "\n", "\uFEFF" + key + "\r\n\r\n", "  " + key + "\t", "\xff\xfe" + strings.Repeat("k\x00", keyBytesMin)} {
		require.NoError(t, os.WriteFile(c.SQSKeyFile, []byte(text), 0o600))
		got, err := readSQSKey(c)
		require.NoError(t, err)
		require.Equal(t, key, got.Secret.Reveal())
	}
	require.NoError(t, os.WriteFile(c.SQSKeyFile, []byte("\xfc\r"+key), 0o600))
	got, err := readSQSKey(c)
	require.NoError(t, err)
	require.Equal(t, "\xfc\r"+key, got.Secret.Reveal())
	for want, text := range map[string]string{
		"0 bytes": "\n", "31 bytes": key[1:] + "\n", "larger than": strings.Repeat(key, 1<<16),
	} {
		require.NoError(t, os.WriteFile(c.SQSKeyFile, []byte(text), 0o600))
		_, err := readSQSKey(c)
		require.ErrorContains(t, err, want)
	}
}

func TestSQSKeyOfTheSecureFolderIsReloaded(t *testing.T) {
	c := &config.Config{Secure: t.TempDir(), Listen: "0.0.0.0:7700"}
	path := filepath.Join(c.Secure, certs.SQSKeyFile)
	s, err := loadSecurity(c, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer s.refusals.Close()
	reloaded := func(text string, mode os.FileMode) string {
		require.NoError(t, os.WriteFile(path, []byte(text), mode))
		require.NoError(t, os.Chmod(path, mode))
		s.reload(nil)
		return s.currentSQSKey().ID
	}
	require.Zero(t, s.currentSQSKey())
	first := reloaded(strings.Repeat("a", keyBytesMin), 0o600)
	require.Len(t, first, 2*keyIDBytes)
	require.Equal(t, first, reloaded("half", 0o600))
	require.Contains(t, s.notReloaded.Load(), "--sqs-key-file")
	require.Equal(t, first, reloaded(strings.Repeat("b", keyBytesMin), 0o644))
	_, err = loadSecurity(c, slog.New(slog.DiscardHandler))
	require.ErrorIs(t, err, certs.ErrExposed)
	require.NotEqual(t, first, reloaded(strings.Repeat("b", keyBytesMin), 0o640))
	require.Empty(t, s.notReloaded.Load())

	require.NoError(t, os.Remove(path))
	s.reload(nil)
	require.Zero(t, s.currentSQSKey())
}

func TestKeysFromAnotherMachineNeedTLS(t *testing.T) {
	c := nodeConfig(t, config.ConsoleRead)
	node, signed := doorNode{httpAccess{c, startReady(t, c).runningBroker}}, func(string) bool { return true }
	r := httptest.NewRequest(http.MethodPost, "/", nil) // its address is not loopback
	_, err := node.LoginWithKey(r, "sqs", "ann.0123abcd", signed)
	require.ErrorContains(t, err, "only with TLS")
	p, err := node.LoginWithKey(r, "sqs", "dummy", signed)
	require.NoError(t, err)
	require.Equal(t, access.AnonymousUser, p.User)

	r.RemoteAddr = "127.0.0.1:1"
	_, err = node.LoginWithKey(r, "sqs", "ann.0123abcd", signed)
	require.ErrorContains(t, err, "--sqs-key-file")
}
