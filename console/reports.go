package console

import (
	"crypto/rand"
	"slices"
	"sync"
	"time"
)

const (
	reportParameter = "done"
	reportLifetime  = 2 * time.Minute
	reportsMax      = 1000
)

// report is the outcome of an action, for its user.
type report struct {
	Text           string
	Warns          bool // the action has not had the effect that the user may expect
	Link, LinkText string
}

// reports keeps each report for the page that follows its action. The address of that page has only a
// random key, so no link can make the console say something.
type reports struct {
	mu  sync.Mutex
	all []keptReport // the oldest first
}

type keptReport struct {
	report
	key, user string
	until     time.Time
}

// add keeps a report for a user, and returns its key.
func (n *reports) add(user string, x report) string {
	key := rand.Text()
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.all) == reportsMax {
		n.all = slices.Delete(n.all, 0, 1)
	}
	n.all = append(n.all, keptReport{x, key, user, time.Now().Add(reportLifetime)})
	return key
}

// get returns the report with a key, or the zero report.
func (n *reports) get(user, key string) report {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, x := range n.all {
		if x.key == key && x.user == user && time.Now().Before(x.until) {
			return x.report
		}
	}
	return report{}
}
