package server

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
)

// An earlier release could store an SNS filter that cannot be evaluated. Its topic refuses publishes from
// snstopic.VersionFilters on, so every node looks for such filters in its replicas, also while it does not lead.

const (
	filtersNamed = 3   // in the warning
	filtersPage  = 256 // exchanges or bindings that are read while the state is locked
	// filtersPause is the least time between two searches, as a multiple of the time that the last one took.
	filtersPause = 50
)

const filtersRemedy = "set a valid FilterPolicy through SNS, or correct it in the file of ferry export, and run ferry apply"

// definitionWatch has the result of the last search for definitions with some fault.
type definitionWatch struct {
	mu          sync.Mutex
	found       []string
	definitions []uint64 // see definitionMarks
	ended       time.Time
	took        time.Duration
}

// problem describes what search finds in the groups, after the name of the fault, or returns "".
func (w *definitionWatch) problem(groups []*cluster.Group, fault string, search func([]*cluster.Group) []string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	definitions := definitionMarks(groups)
	if !slices.Equal(definitions, w.definitions) && time.Since(w.ended) > filtersPause*w.took {
		began := time.Now()
		w.found, w.definitions = search(groups), definitions
		w.ended, w.took = time.Now(), time.Since(began)
	}
	if len(w.found) == 0 {
		return ""
	}
	text := fault + ". " + strings.Join(w.found[:min(len(w.found), filtersNamed)], ". ")
	if more := len(w.found) - filtersNamed; more > 0 {
		text += fmt.Sprintf(". And %d more", more)
	}
	return text
}

// definitionMarks returns numbers that change with the definitions in the groups. A restored state counts its changes
// again, but has other stamps.
func definitionMarks(groups []*cluster.Group) (all []uint64) {
	for _, g := range groups {
		g.View(func(v fsm.View) {
			stamp := v.Exchanges().Stamp("")
			all = append(append(all, stamp[:]...), v.Definitions())
		})
	}
	return all
}

// invalidFilters describes each invalid filter that counts, ordered by topic and queue.
func invalidFilters(groups []*cluster.Group) (all []string) {
	for g, e := range exchangesOf(groups) {
		if isSNSTopic(e) {
			all = append(all, invalidFiltersOf(g, e.Name)...)
		}
	}
	slices.Sort(all)
	return all
}

// exchangesOf yields the exchanges of the groups, while no state is locked.
func exchangesOf(groups []*cluster.Group) iter.Seq2[*cluster.Group, api.ExchangeInfo] {
	return func(yield func(*cluster.Group, api.ExchangeInfo) bool) {
		for _, g := range groups {
			for after, more := "", true; more; {
				var page []api.ExchangeInfo
				g.View(func(v fsm.View) { page, more = v.Exchanges().List("", after, filtersPage) })
				for _, e := range page {
					after = e.Name
					if !yield(g, e) {
						return
					}
				}
			}
		}
	}
}

// bindingsFrom is like exchangesOf, for the bindings of a source.
func bindingsFrom(g *cluster.Group, source string) iter.Seq[*api.BindingInfo] {
	return func(yield func(*api.BindingInfo) bool) {
		var after *api.Binding
		for more := true; more; {
			var page []api.BindingInfo
			g.View(func(v fsm.View) { page, more = v.Exchanges().From(source, after, filtersPage) })
			for i := range page {
				after = &page[i].Binding
				if !yield(&page[i]) {
					return
				}
			}
		}
	}
}

func isSNSTopic(e api.ExchangeInfo) bool {
	return slices.ContainsFunc(e.Exchange.Labels, func(l api.Label) bool { return l.Name == snstopic.Label })
}

func invalidFiltersOf(g *cluster.Group, topic string) (all []string) {
	note := func(b *api.Binding, err error) {
		if err != nil {
			all = append(all, fmt.Sprintf("Topic %s, queue %s: %v", topic, b.Destination, err))
		}
	}
	counting := map[string]*api.Binding{} // the highest revision of each subscription
	for info := range bindingsFrom(g, topic) {
		b := &info.Binding
		if snstopic.HasStrayFilter(b) {
			note(b, snstopic.ErrStrayFilter)
		} else if last := counting[b.Key]; snstopic.IsSubscription(topic, b.Destination, b.ToExchange, b.Key) &&
			(last == nil || snstopic.Compare(b.Arguments, last.Arguments) > 0) {
			counting[b.Key] = b
		}
	}
	for _, b := range counting {
		_, err := snstopic.ReadFilter(b.Arguments)
		note(b, err)
	}
	return all
}
