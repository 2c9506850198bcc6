package definitions_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestFilesOfADirectoryCountAsOne(t *testing.T) {
	dir := t.TempDir()
	add := func(name, text string) (*definitions.Document, error) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		data, err := definitions.Load(dir)
		if err != nil {
			return nil, err
		}
		return definitions.Read(dir, data)
	}
	_, err := add("README", "text")
	require.ErrorContains(t, err, "is a directory without")
	_, err = add("1.json", `{"users": [{"name": "app", "password": "old", "tags": "administrator"}], "bindings": null,
		"queues": [{"name": "a", "vhost": "/", "durable": true}]}`+"\n")
	require.NoError(t, err)
	d, err := add("2.json", "\ufeff"+`{"users": [{"name": "app", "password": "new", "tags": ""}], "queues": [{"name": "b", "vhost": "/", "durable": true}],
		"permissions": [{"user": "app", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
		"bindings": [{"source": "amq.topic", "vhost": "/", "destination": "a", "destination_type": "queue", "routing_key": "k"}]}`)
	require.NoError(t, err)
	require.Len(t, d.Queues, 2)
	require.Equal(t, 3, d.Queues[1].Line)
	require.Len(t, d.Bindings, 1)
	var users access.Document
	added, _, err := d.AddUsers(&users, &access.Extras{})
	require.NoError(t, err)
	require.Equal(t, []string{"app"}, added)
	require.False(t, users.Users[0].Admin, "the later file counts")

	for text, want := range map[string]string{
		"{\n\"queues\": [":             "3.json:2",
		`{"queues": 1}`:                "want a list",
		`{"original_vhost_name": "v"}`: "apply it alone",
		`{"users": [], "users": [{}]}`: "twice",
	} {
		_, err = add("3.json", text)
		require.ErrorContains(t, err, want)
	}
}
