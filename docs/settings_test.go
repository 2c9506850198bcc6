package docs

import (
	"reflect"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/client"
)

// TestEveryQueueSettingHasOneRow compares the rows of queue-settings.md with the fields of
// client.QueueSettings.
func TestEveryQueueSettingHasOneRow(t *testing.T) {
	var rows []string
	for _, row := range regexp.MustCompile("(?m)^\\| `--[a-z-]+` \\| `([\\w.]+)` \\|(?: [^|]+ \\|){4}$").FindAllStringSubmatch(read(t, "queue-settings.md"), -1) {
		rows = append(rows, row[1])
	}
	assert.ElementsMatch(t, fieldPaths(reflect.TypeFor[client.QueueSettings](), ""), rows)
}

// fieldPaths returns the fields of a struct. Those of a struct in it are written Outer.Inner.
func fieldPaths(of reflect.Type, prefix string) (paths []string) {
	for field := range of.Fields() {
		if field.Type.Kind() == reflect.Struct {
			paths = append(paths, fieldPaths(field.Type, prefix+field.Name+".")...)
		} else {
			paths = append(paths, prefix+field.Name)
		}
	}
	return paths
}
