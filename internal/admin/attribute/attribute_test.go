package attribute

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestEveryFieldOfAMessageHasOneRow(t *testing.T) {
	good := map[Kind]string{Text: "a.b", Priority: "0", Duration: "1d1ms", Time: exampleTime}
	wrong := map[Kind]string{Text: "\xff", Priority: "32", Duration: "-1s", Time: "1969-01-01T00:00:00Z"}
	var m client.Message
	for _, a := range All {
		require.Empty(t, a.Format(&m), "%s shares its field", a.Flag)
		require.Error(t, a.Set(&m, wrong[a.Kind]), a.Flag)
		require.Empty(t, a.Format(&m), a.Flag)
		require.NoError(t, a.Set(&m, good[a.Kind]), a.Flag)
		require.Equal(t, good[a.Kind], a.Format(&m), a.Flag)
	}
	var unset []string
	for _, f := range reflect.VisibleFields(reflect.TypeOf(m)) {
		if reflect.ValueOf(m).FieldByIndex(f.Index).IsZero() {
			unset = append(unset, f.Name)
		}
	}
	require.Equal(t, []string{"Body", "Header", "Envelope", "Origin", "ReplyQueue", "ReplayOf"}, unset)
}
