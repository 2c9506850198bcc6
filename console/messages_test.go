package console

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestOnlyBodiesShownAsTheyAreCanBeEdited(t *testing.T) {
	for body, want := range map[string]bool{
		"text\n": true, `{"order": 1}`: true,
		"a\u202eb": false, "{\"note\": \"a\u202eb\"}": false, "\xff": false,
	} {
		var d messageData
		d.show(&client.Message{Body: []byte(body)})
		require.Equal(t, want, d.Editable, "%q is shown as %q", body, d.Body)
	}
}

func TestMendedMessage(t *testing.T) {
	old := client.Message{Body: []byte(`{"order": 1}`), DedupID: "1", Delay: time.Hour, GroupKey: "customer 7"}
	require.Equal(t, client.Message{Body: []byte(`{"order":2}`), DedupID: "1", Delay: time.Hour, GroupKey: "customer 7"}, mended(old, "{\n  \"order\": 2\n}"))
	old.Body = []byte("{\n}")
	require.Equal(t, "{\n}\n", string(mended(old, "{\n}\n").Body))
}
