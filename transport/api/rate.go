package api

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Rate is a number of deliveries in a second, a minute or an hour. The zero value is no limit.
type Rate struct {
	Count   uint32
	Seconds uint32 `body:"required"` // 1, 60 or 3,600
}

var rateUnits = map[uint32]struct{ suffix, words string }{1: {"/s", "a second"}, 60: {"/m", "a minute"}, 3600: {"/h", "an hour"}}

// ParseRate reads a rate such as "100/s", "12/m" or "1000/h". A number alone is per second, and "0" is no limit.
func ParseRate(text string) (Rate, error) {
	number, r := text, Rate{Seconds: 1}
	for seconds, unit := range rateUnits {
		if before, found := strings.CutSuffix(text, unit.suffix); found {
			number, r.Seconds = before, seconds
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	switch {
	case err == nil && n == 0 && number == text:
		return Rate{}, nil
	case err != nil || n < 1 || n > math.MaxUint32:
		return Rate{}, fmt.Errorf("%.40q is not a rate: use a whole number within 1 and %d, as in 100/s, 12/m or 1000/h, or 0 for no limit",
			text, uint32(math.MaxUint32))
	}
	r.Count = uint32(n)
	return r, nil
}

// String returns the text that ParseRate reads.
func (r Rate) String() string { return fmt.Sprint(r.Count, rateUnits[r.Seconds].suffix) }

// Text describes a rate that is set: "12 messages a minute".
func (r Rate) Text() string { return Count(r.Count, "message") + " " + rateUnits[r.Seconds].words }

// IsQuota reports whether the rate is a limit per minute or per hour.
func (r Rate) IsQuota() bool { return r.Count > 0 && (r.Seconds == 60 || r.Seconds == 3600) }

// Or returns r if it is a quota, and otherwise a rate per second.
func (r Rate) Or(perSecond uint32) Rate {
	if r.IsQuota() {
		return r
	}
	return Rate{Count: perSecond, Seconds: 1}
}

// RoundedUp returns the deliveries per second, as QueueSettings.DispatchRate has them.
func (r Rate) RoundedUp() uint32 {
	if r.Count == 0 {
		return 0
	}
	return (r.Count-1)/max(1, r.Seconds) + 1
}

// Below reports whether r allows fewer deliveries than another rate.
func (r Rate) Below(other Rate) bool {
	return r.Count > 0 && (other.Count == 0 || uint64(r.Count)*uint64(other.Seconds) < uint64(other.Count)*uint64(r.Seconds))
}
