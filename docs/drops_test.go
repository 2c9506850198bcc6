package docs

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

func TestEveryDropReasonIsInItsTable(t *testing.T) {
	page, err := os.ReadFile("reference/drops.md")
	require.NoError(t, err)
	asked, unasked, _ := strings.Cut(string(page), "### Unexpected message loss")
	tables := map[bool]string{true: asked, false: unasked}
	for reason := api.DropExpired; reason <= api.DropReasons; reason++ {
		require.Contains(t, tables[reason.Asked()], "\n| `"+reason.String()+"` |")
	}
}
