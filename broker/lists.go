package broker

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// Queues, topics, exchanges, schedules and consumers are spread over the shards, but a client asks for one
// list, page by page. This file builds such a page: it asks the shards in parallel for their next pages,
// merges these in order, and cuts the result to the size of one page.
//
// If a shard does not answer, the query fails. A client that has set Query.Partial gets the items of the
// other shards instead, with the names of the missing shards.

// listTimeout limits how long a list waits for a shard. It is above replicaTimeout, the wait for one replica.
const listTimeout = 3 * time.Second

// listedShards returns the shards that must be asked for the names that begin with prefix. It leaves out
// those that cannot own such a name, and those that are known to be empty: a shard that has never been open
// is empty, unless it starts from existing data, such as a backup.
func listedShards(l *layout.Layout, all []*shard, prefix string) []*shard {
	owners := ownersOf(l, prefix)
	listed := slices.DeleteFunc(slices.Clone(all), func(sh *shard) bool {
		s := l.Shard(sh.id)
		if prefix != "" && !owners[sh.id] {
			return true
		}
		// A shard's Raft groups are numbered as generations, and a restore or recovery begins a new one. Created is
		// the shard's first generation, and Opened the newest that was opened. So a lower Opened means none was.
		neverOpened := s.Opened < s.Created
		return neverOpened && !s.NeedsSource
	})
	if len(listed) == 0 {
		return all[:1] // main, whose leader knows whether the other shards have opened meanwhile
	}
	return listed
}

// ownersOf returns the groups that may own a name that begins with prefix. The result can have groups that
// own no such name, but it never lacks an owner.
//
// The layout assigns names to groups by patterns. A pattern is an exact name, or a wildcard such as
// "billing.>". The most specific pattern that matches a name decides, and main owns the names that match
// none. A dead-letter queue is always in the group of its queue. So a name with the prefix can get its owner
// in three ways. With the prefix "billing.d", for example:
//
//	billing.de.vat  by the pattern "billing.de.>", which begins with the prefix  groupsInsidePrefix
//	billing.daily   by the pattern "billing.>", which covers the whole prefix    groupsCoveringPrefix
//	billing.dlq     by the pattern "billing", as that queue's dead-letter queue  groupsOfDeadLetterQueues
func ownersOf(l *layout.Layout, prefix string) map[uint32]bool {
	owners := map[uint32]bool{}
	groups := slices.Concat(groupsInsidePrefix(l, prefix), groupsCoveringPrefix(l, prefix), groupsOfDeadLetterQueues(l, prefix))
	for _, group := range groups {
		owners[group] = true
	}
	return owners
}

// groupsInsidePrefix returns the groups of all patterns that begin with prefix.
func groupsInsidePrefix(l *layout.Layout, prefix string) (groups []uint32) {
	for _, assignment := range l.Names {
		start, _ := route.Prefix(assignment.Pattern)
		if strings.HasPrefix(start, prefix) {
			groups = append(groups, assignment.Groups...)
		}
	}
	return groups
}

// groupsCoveringPrefix returns the groups of the longest wildcard that covers the whole prefix, or main if
// there is no such wildcard. They own the names with the prefix that no more specific pattern matches.
func groupsCoveringPrefix(l *layout.Layout, prefix string) []uint32 {
	groups, longest := []uint32{route.Main}, 0
	for _, assignment := range l.Names {
		start, wildcard := route.Prefix(assignment.Pattern)
		covers := wildcard && strings.HasPrefix(prefix, start)
		if covers && len(start) > longest {
			groups, longest = assignment.Groups, len(start)
		}
	}
	return groups
}

// groupsOfDeadLetterQueues reads prefix as the whole name of a queue, followed by the beginning of the
// suffix ".dlq": "", ".", ".d", ".dl" or ".dlq". For each such reading, it returns the owner of that
// queue's dead-letter queue.
func groupsOfDeadLetterQueues(l *layout.Layout, prefix string) (groups []uint32) {
	for length := range len(api.DeadLetterSuffix) + 1 {
		partOfSuffix := api.DeadLetterSuffix[:length]
		if queue, ok := strings.CutSuffix(prefix, partOfSuffix); ok {
			groups = append(groups, l.Owner(queue+api.DeadLetterSuffix))
		}
	}
	return groups
}

// mergedList answers a query for a list that concerns several shards.
func (qs *queries) mergedList(ctx context.Context, x *routedQuery) (transport.QueryReply, error) {
	switch x.Kind {
	case transport.QueryQueues, transport.QueryHistories:
		var all transport.QueueList
		return mergePages(ctx, qs, x, &all, func(l *transport.QueueList) {
			all.Queues, all.More = mergeByName(all.Queues, l.Queues, all.More || l.More, page(x.Limit), func(i *api.QueueInfo) string { return i.Name })
		})
	case transport.QuerySummaries:
		var all transport.SummaryList
		return mergePages(ctx, qs, x, &all, func(l *transport.SummaryList) {
			all.Queues, all.More = mergeByName(all.Queues, l.Queues, all.More || l.More, page(x.Limit), func(i *api.QueueSummary) string { return i.Name })
		})
	case transport.QueryExchanges, transport.QueryBuiltInExchanges:
		var all transport.ExchangeList
		return mergePages(ctx, qs, x, &all, func(l *transport.ExchangeList) {
			if x.Kind == transport.QueryBuiltInExchanges {
				// Several shards can list the same built-in exchange. Keep one item, with the sum of their
				// counters.
				l.Exchanges = addTraffic(all.Exchanges, l.Exchanges)
			}
			all.Exchanges, all.More = mergeByName(all.Exchanges, l.Exchanges, all.More || l.More, exchangePage(x.Limit), func(i *api.ExchangeInfo) string { return i.Name })
		})
	case transport.QuerySchedules, transport.QuerySchedulesNamed, transport.QuerySchedulesLate:
		var all transport.ScheduleList
		return mergePages(ctx, qs, x, &all, func(l *transport.ScheduleList) { all = mergeSchedules(all, *l, x.Limit) })
	case transport.QueryDrops:
		var all transport.DropList
		return mergePages(ctx, qs, x, &all, func(l *transport.DropList) { all.Drops = latestDrops(append(all.Drops, l.Drops...)) })
	case transport.QueryTopics:
		var all transport.TopicList
		return mergePages(ctx, qs, x, &all, func(l *transport.TopicList) {
			all.Topics, all.More = mergeByName(all.Topics, l.Topics, all.More || l.More, page(x.Limit), func(i *api.TopicInfo) string { return i.Name })
		})
	}
	// The remaining kind is the list of consumers. It is ordered by group, so the shards before the
	// client's position have nothing more.
	after, err := parseConsumerKey(x.After)
	if err != nil {
		return transport.QueryReply{}, err
	}
	rest := *x
	rest.shards = slices.DeleteFunc(slices.Clone(x.shards), func(sh *shard) bool { return sh.id < after.group })
	var all transport.ConsumerList
	return mergePages(ctx, qs, &rest, &all, func(l *transport.ConsumerList) {
		all.Consumers, all.More = cut(append(all.Consumers, l.Consumers...), all.More || l.More, page(x.Limit))
		all.Faults = sortFaults(append(all.Faults, l.Faults...))
	})
}

// mergeByName joins two pages, sorts their items by name, and cuts the result to limit.
func mergeByName[T any](a, b []T, more bool, limit int, name func(*T) string) ([]T, bool) {
	a = append(a, b...)
	slices.SortStableFunc(a, func(x, y T) int { return strings.Compare(name(&x), name(&y)) })
	return cut(a, more, limit)
}

// cut returns the items that fit into a page, at most limit, and whether the list goes on after them. more says
// that it goes on after the given items. Shards cut their pages by the same rule, so a merged page never goes
// beyond the last item of a shard that has more.
func cut[T any](items []T, more bool, limit int) ([]T, bool) {
	n := 0
	for bytes := 0; n < min(len(items), limit) && bytes <= exchangePageBytes; n++ {
		bytes += bytesInPage(&items[n])
	}
	return items[:n], more || len(items) > n
}

// mergePages asks all shards of a query at once, and calls add with each page in the order of the groups. add
// must merge the page into all, which becomes the body of the reply.
func mergePages[L any](ctx context.Context, qs *queries, x *routedQuery, all *L, add func(*L)) (transport.QueryReply, error) {
	type part struct {
		reply transport.QueryReply
		list  L
		err   error
	}
	parts := inParallel(x.shards, func(sh *shard) (p part) {
		if p.reply, p.err = qs.askForPage(ctx, x, sh); p.err == nil {
			p.err = transport.Unmarshal(p.reply.Body, &p.list)
		}
		return p
	})
	merged := transport.QueryReply{Stale: x.Stale}
	var why error // the first failure
	for i := range parts {
		p, sh := &parts[i], x.shards[i]
		if p.err != nil {
			merged.Missing = append(merged.Missing, x.layout.NameOf(sh.id))
			if why == nil {
				why = p.err
			}
			continue
		}
		add(&p.list)
		merged.Stale = merged.Stale || p.reply.Stale
		merged.Unapplied += p.reply.Unapplied
		// Indexes of different logs cannot be merged, so the reply has that of main.
		if sh == qs.shards.main {
			merged.Index = p.reply.Index
		}
	}
	if why != nil && !x.Partial {
		e := queryError(why)
		return transport.QueryReply{}, transport.Errorf(e.Code, "the list lacks %s: %s", namedShards(merged.Missing), e.Message)
	}
	merged.Body = transport.Marshal(all)
	return merged, nil
}

// askForPage returns the page of one shard. If the shard's leader has just failed to answer the comparison of
// the access rules (compare.go), it returns that error and does not wait a second time. Consumers are listed
// anyway, because any replica can list them.
func (qs *queries) askForPage(ctx context.Context, x *routedQuery, sh *shard) (transport.QueryReply, error) {
	if err := x.notCompared[sh.id]; err != nil && x.Kind != transport.QueryConsumers {
		return transport.QueryReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	reply, err := qs.ask(ctx, x, sh)
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, api.CodeTimeout) {
		err = transport.Errorf(api.CodeNoLeader, "no answer within %v", listTimeout)
	}
	return reply, err
}
