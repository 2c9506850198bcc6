package restore

import (
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Histories returns the histories of a backup, ordered by name. A pattern selects one by its own name, or by that
// of its source.
func (c Contents) Histories(pattern string) (all []Saved) {
	for _, x := range c {
		histories, _ := x.state.Histories("", "", api.MaxHistories)
		for _, h := range histories {
			if selectsHistory(pattern, h) {
				all = append(all, Saved{h, x.Section, x.state})
			}
		}
	}
	slices.SortFunc(all, func(a, b Saved) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func selectsHistory(pattern string, h api.QueueInfo) bool {
	return selects(pattern, h.Name) || selects(pattern, h.History.Settings.Source)
}

// onlyWhole says why a history is left out. Published again, its messages would lose their times.
const onlyWhole = "Only a restore without --queues brings back a history"

func (r *Restore) leaveOutHistory(h api.QueueInfo) {
	r.o.Note("Left out: the history %s, with %s. %s, and `ferry keep` starts a new one.", h.Name, api.Count(h.History.Messages, "message"), onlyWhole)
}

// checkHistory names the history of a new topic or exchange, unless the pattern has selected it.
func (r *Restore) checkHistory(x resource) {
	for _, from := range r.contents {
		h, _ := from.state.Queue(x.name + api.HistorySuffix)
		if h.History != nil && h.History.Settings.Exchange == (x.kind == kindExchange) && !selectsHistory(r.o.Pattern, h) {
			r.leaveOutHistory(h)
		}
	}
}
