package textfile

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestDecodeChangesOnlyTheMarkUTF16AndALoneCR(t *testing.T) {
	for data, want := range map[string]string{
		"":                           "",
		"a":                          "a",
		"a\r\nb\rc\r":                "a\r\nb\nc\n",
		"\ufeffgr\xfc\ufeff":         "gr\xfc\ufeff",
		"\xff\xfe\xfc\x00\r\x00":     "ü\n",
		"\xfe\xff\x00\xfc\x00\n\x00": "ü\n\ufffd",
	} {
		given := []byte(data)
		assert.Equal(t, want, string(Decode(given)))
		assert.Equal(t, data, string(given))
	}
	assert.Equal(t, "a\nb\n", string(DecodeJoined([]byte("\ufeffa\n\ufeffb\r"))))
}
