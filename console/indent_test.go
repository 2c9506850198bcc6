package console

import (
	"bytes"
	"encoding/json"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func TestDeeplyNestedBodyTakesLittleMemory(t *testing.T) {
	open := strings.Repeat("[", 10_000)
	for _, body := range []string{open, open + strings.Repeat("]", 10_000), open[:200] + strings.Repeat("0,", 30_000) + "0" + strings.Repeat("]", 200)} {
		var before, after runtime.MemStats
		var d messageData
		runtime.ReadMemStats(&before)
		d.show(&client.Message{Body: []byte(body)})
		runtime.ReadMemStats(&after)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(4<<20))
		require.True(t, d.Body == body && d.Editable, "it is shown as it is")
	}
	var d messageData
	d.show(&client.Message{Body: []byte(`{"a":"` + open + `"}`)})
	require.Equal(t, "JSON", d.Kind, "brackets in a string are no depth")
}

func FuzzIndentedSizeIsAnUpperBound(f *testing.F) {
	for _, body := range []string{`{"a":[1,2,{"b":"\"[,"}],"c":{}}`, `[[[[`, `]]][[1]]`, `["\\",[1]]`, " 1 \n"} {
		f.Add([]byte(body))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		var b bytes.Buffer
		if size := indentedSize(body); size <= indentedMax && json.Indent(&b, body, "", indentStep) == nil {
			require.LessOrEqual(t, b.Len(), size)
		}
	})
}
