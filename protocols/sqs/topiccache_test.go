package sqs

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/table"
)

// smallCache has 8 MiB, which is room for 16 pages of filterPage.
func smallCache() *topicCache { return newTopicCache(&budget.New(budget.Options{Memory: 1}).Filters) }

// filterPage returns a page with one subscription, whose key is the number of the page.
func filterPage(first string, pages int, value string) transport.KeyList {
	n, _ := strconv.Atoi(first)
	policy := `{"a":["` + value + strings.Repeat("x", 250_000) + `"]}`
	keys := transport.KeyList{Keys: []transport.KeyInfo{{Key: fmt.Sprintf("%03d", n), Arguments: table.Append(nil, snstopic.FilterPolicy, table.Text(policy))}}}
	if n+1 < pages {
		keys.Next = fmt.Sprintf("%03d", n+1)
	}
	return keys
}

// walk visits a topic like a publish. It returns its subscribers, and the number of pages that it had to read.
func walk(t *testing.T, c *topicCache, name, stamp string, page func(first string) transport.KeyList) (all []subscriber, reads int) {
	known := c.renew(name, stamp)
	defer c.done(known)
	for first := ""; first != "" || all == nil; {
		pages, err := c.pagesFrom(known, first, func() (transport.KeyList, error) {
			reads++
			return page(first), nil
		})
		require.NoError(t, err)
		for _, p := range pages {
			all, first = append(all, p.subscribers...), p.next
		}
	}
	return all, reads
}

func TestTheTopicCacheParsesOnlyChangedFilters(t *testing.T) {
	for _, stamps := range [][]string{{"1", "2"}, {"", ""}} { // a leader of 0.10.0 sends none
		c := smallCache()
		before, _ := walk(t, c, "t", stamps[0], func(first string) transport.KeyList { return filterPage(first, 3, "") })
		after, reads := walk(t, c, "t", stamps[1], func(first string) transport.KeyList {
			return filterPage(first, 3, map[string]string{"001": "changed"}[first])
		})
		require.Equal(t, 3, reads)
		for i, same := range []bool{true, false, true} {
			require.Equal(t, same, before[i].Policy == after[i].Policy, i)
		}
	}
}

func TestTheTopicCacheKeepsWhatFitsAndEvictsOnlyIdleTopics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := smallCache()
		reads := func(name string, pages int) int {
			all, reads := walk(t, c, name, "1", func(first string) transport.KeyList { return filterPage(first, pages, "") })
			require.Len(t, all, pages)
			require.LessOrEqual(t, c.memory.Pool().Used(), c.memory.Pool().Limit())
			return reads
		}
		require.Equal(t, []int{14, 2}, []int{reads("large", 14), reads("large", 14)}, "one topic has three quarters")
		require.Equal(t, []int{2, 0}, []int{reads("small", 2), reads("small", 2)})
		require.Equal(t, []int{5, 3, 2}, []int{reads("late", 5), reads("late", 5), reads("large", 14)}, "busy topics stay")
		time.Sleep(topicBusyTime)
		require.Equal(t, []int{0, 3, 0, 0}, []int{reads("small", 2), reads("late", 5), reads("late", 5), reads("small", 2)})
		require.Empty(t, c.find("large").stamp)
		time.Sleep(topicIdleTime + time.Second)
		require.Zero(t, c.memory.Pool().Used())
	})
}

func TestPublishesShareTheReadOfAPageButNotItsErrorAndOtherTopicsGoOn(t *testing.T) {
	for failure, wantReads := range map[error]int{nil: 0, errors.New("denied"): 1} {
		synctest.Test(t, func(t *testing.T) {
			c, answer := smallCache(), make(chan struct{})
			one := func(first string) transport.KeyList { return filterPage(first, 1, "") }
			var publishes sync.WaitGroup
			publishes.Go(func() {
				_, err := c.pagesFrom(c.renew("slow", "1"), "", func() (transport.KeyList, error) {
					<-answer
					return one(""), failure
				})
				assert.Equal(t, failure, err)
			})
			synctest.Wait()
			publishes.Go(func() {
				_, reads := walk(t, c, "slow", "1", one)
				assert.Equal(t, wantReads, reads)
			})
			synctest.Wait()
			walk(t, c, "other", "1", one)
			close(answer)
			publishes.Wait()
		})
	}
}
