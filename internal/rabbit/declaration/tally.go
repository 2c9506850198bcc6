package declaration

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Tally makes one warning for all queues that a change affects in the same way. The zero value is empty.
type Tally struct {
	byText map[string]tallied
}

type tallied struct {
	queues  int
	example string
}

// add counts a queue. The text continues a sentence about several queues.
func (t *Tally) add(queue, text string) {
	if t.byText == nil {
		t.byText = map[string]tallied{}
	}
	had := t.byText[text]
	t.byText[text] = tallied{had.queues + 1, cmp.Or(had.example, queue)}
}

// Warnings returns a sentence for each text.
func (t *Tally) Warnings() (all []string) {
	for _, text := range slices.Sorted(maps.Keys(t.byText)) {
		all = append(all, fmt.Sprintf("%s, such as %q, %s", api.Count(t.byText[text].queues, "queue"), t.byText[text].example, text))
	}
	return all
}
