package server

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// Programs renew short-lived certificates, but an open connection shows the old one until its end. So only
	// certificates with these lifetimes, or longer ones, get the warning and the metric of the alert.
	warnedLifetime  = 35 * day
	alertedLifetime = 100 * day
	// certificateWarningShare is the last part of its lifetime in which a certificate has a warning, if that
	// is shorter than expiryWarning. cert-manager renews before that, when a third is left.
	certificateWarningShare = 4

	// certificateMemory is how long a warning outlasts the connection, so that it is steady for
	// clients that connect for each request.
	certificateMemory = 15 * time.Minute
	// certificatesWatchedMax is the number of certificates with a warning that a node remembers.
	certificatesWatchedMax = 4096
	// usersLoggedMax is the number of users that a line of the log names.
	usersLoggedMax = 20

	userCertificateRemedy = "find the user in this node's log, renew the certificate (ferry secure cert USER --user), and restart its clients with the new one"
)

// certificateWatch warns before the certificates of connected users expire. Only the log names the users:
// every user can read the status of the cluster. One goroutine calls follow, and any may read.
type certificateWatch struct {
	due atomic.Pointer[[]transport.UserCertificate] // the first to expire first

	lastUsed map[transport.UserCertificate]time.Time // of those that are due
	loggedAt map[string]time.Time                    // by user, for a day
}

func lifetimeOf(c transport.UserCertificate) time.Duration { return c.NotAfter.Sub(c.NotBefore) }

// follow finds the certificates that are due. used has those that were in use since the last call.
func (w *certificateWatch) follow(used []transport.UserCertificate, now time.Time, log *slog.Logger) {
	lastUsed, renewed := map[transport.UserCertificate]time.Time{}, map[string]bool{}
	for _, c := range used {
		if life := lifetimeOf(c); life >= warnedLifetime && c.NotAfter.Sub(now) <= min(expiryWarning, life/certificateWarningShare) {
			lastUsed[c] = now
		} else {
			renewed[c.User] = true
		}
	}
	for c, at := range w.lastUsed {
		if _, inUse := lastUsed[c]; !inUse && !renewed[c.User] && now.Sub(at) < certificateMemory && len(lastUsed) < certificatesWatchedMax {
			lastUsed[c] = at
		}
	}
	due := slices.SortedFunc(maps.Keys(lastUsed), func(a, b transport.UserCertificate) int { return a.NotAfter.Compare(b.NotAfter) })
	w.lastUsed = lastUsed
	w.due.Store(&due)
	w.logUsers(now, log)
}

// logUsers names each user with a warning once a day. Users who do not fit into the line come with the next call.
func (w *certificateWatch) logUsers(now time.Time, log *slog.Logger) {
	if w.loggedAt == nil {
		w.loggedAt = map[string]time.Time{}
	}
	maps.DeleteFunc(w.loggedAt, func(_ string, at time.Time) bool { return now.Sub(at) >= day })
	var news []transport.UserCertificate
	for _, c := range w.current() {
		if _, logged := w.loggedAt[c.User]; !logged && len(news) < usersLoggedMax {
			w.loggedAt[c.User], news = now, append(news, c)
		}
	}
	if len(news) > 0 {
		log.Warn(certificateProblem(news)+": "+userCertificateRemedy, "warning", warningExpiry, "users", loggedUsers(news))
	}
}

// loggedUsers returns the users of certificates, for a line of the log.
func loggedUsers(list []transport.UserCertificate) (names []string) {
	for _, c := range list {
		if len(names) < usersLoggedMax && !slices.Contains(names, c.User) {
			names = append(names, c.User)
		}
	}
	return names
}

func (w *certificateWatch) current() []transport.UserCertificate {
	if due := w.due.Load(); due != nil {
		return *due
	}
	return nil
}

// problem returns the text of the warning, or "".
func (w *certificateWatch) problem() string { return certificateProblem(w.current()) }

func certificateProblem(due []transport.UserCertificate) string {
	if len(due) == 0 {
		return ""
	}
	text := "a user's certificate is only valid until " + due[0].NotAfter.Format(time.RFC3339)
	if len(due) > 1 {
		text += fmt.Sprintf(", and %s not much longer", api.Count(len(due)-1, "other certificate"))
	}
	return text
}

var userCertificateDaysDesc = prometheus.NewDesc("ferry_server_user_certificate_days_left",
	"Days until the first long-lived certificate of a connected user expires, during the warning certificate_expires.", nil, nil)

func (w *certificateWatch) collect(ch chan<- prometheus.Metric) {
	for _, c := range w.current() {
		if lifetimeOf(c) >= alertedLifetime {
			ch <- prometheus.MustNewConstMetric(userCertificateDaysDesc, prometheus.GaugeValue, float64(time.Until(c.NotAfter))/float64(day))
			return
		}
	}
}
