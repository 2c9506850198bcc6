package bytesize

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseReadsDecimalAndBinaryUnits(t *testing.T) {
	for text, want := range map[string]Bytes{
		"0": 0, "17": 17, "017": 17, "17B": 17, "2KiB": 2048, " 3 MiB": 3 << 20, "1GiB": 1 << 30, "2TiB": 2 << 40,
		"1kB": 1000, "5MB": 5e6, "1GB": 1e9, "1 gb": 1e9, "1TB": 1e12, "1.5GB": 15e8, "1.5MiB": 3 << 19, "0.1KiB": 102,
	} {
		got, err := Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
}

func TestAWrongSizeGetsAnExample(t *testing.T) {
	for _, text := range []string{"", "-1", "MiB", "1G", "1e3", "1,5GB", "1.5", "0.0001KB", "0x10"} {
		_, err := Parse(text)
		require.ErrorContains(t, err, "such as", text)
	}
	_, err := Parse("9000000TiB")
	require.ErrorContains(t, err, "too large")
}

func TestStringUsesTheLargestExactUnit(t *testing.T) {
	for size, want := range map[Bytes]string{0: "0", 1000: "1000", 2048: "2KiB", 5e6: "5MB", 1e9: "1GB", 1 << 40: "1024GiB"} {
		require.Equal(t, want, size.String())
	}
}

func FuzzParse(f *testing.F) {
	f.Add("1.5GB")
	f.Add("64 MiB")
	f.Fuzz(func(t *testing.T, text string) {
		if size, err := Parse(text); err == nil {
			again, err := Parse(size.String())
			require.NoError(t, err)
			require.Equal(t, size, again)
		}
	})
}
