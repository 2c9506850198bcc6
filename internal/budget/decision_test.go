package budget

import (
	"fmt"
	"os"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheManualHasEveryMark(t *testing.T) {
	page, err := os.ReadFile("../../docs/internals/memory.md")
	require.NoError(t, err)
	const limit = 1024 * mib
	messages := messageMarksOf(limit / MessagesPart)
	for _, marks := range [][2]any{{heapMarksOf(limit, 1), heapMarksOf(limit, 2)}, {messages, messages}} {
		alone, shared := reflect.ValueOf(marks[0]), reflect.ValueOf(marks[1])
		for i := range alone.NumField() {
			size := fmt.Sprint(alone.Field(i).Int() / mib)
			if other := shared.Field(i).Int(); other != alone.Field(i).Int() {
				size += fmt.Sprint(" or ", other/mib)
			}
			require.Regexp(t, fmt.Sprintf("\\| `%s` \\|[^|]+\\| %s \\|", alone.Type().Field(i).Name, size), string(page))
		}
	}
}

func TestAPublishedDecisionNeverChanges(t *testing.T) {
	b := New(Options{Memory: 800})
	shares := join(b, false, false)
	update(shares, Usage{FreeDisk: plenty}, Usage{FreeDisk: plenty})
	b.NoteHeap(Heap{Live: 100, Limit: 800})
	d := b.decision.Load()
	text := func() string { return fmt.Sprint(*d, *d.of(shares[0]), *d.of(shares[1])) }
	before := text()

	b.NoteHeap(Heap{Live: 700, Limit: 800})
	require.Equal(t, []Shortage{Memory | Disk, Memory | Disk}, update(shares, Usage{}, Usage{}))
	shares[1].Leave()
	require.Equal(t, before, text())
	require.Len(t, b.decision.Load().replicas, 1)
}
