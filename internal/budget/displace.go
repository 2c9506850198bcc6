package budget

import "time"

const (
	// displaceWait limits the wait of a new connection for blocked ones to end, which takes a commit.
	displaceWait = 5 * time.Second
	displacePoll = 2 * time.Millisecond
	// displaceMax limits the connections that are closed at once for one new connection.
	displaceMax = 64
)

// Displacer begins to close up to n blocked connections of a user, or of any user for "". It returns nil if
// there are none, and otherwise a function that reports whether they have ended.
type Displacer func(user string, n int) (ended func() bool)

// SetDisplacer is called by the door whose publishers wait during an alarm. The other doors refuse theirs.
func (b *Budget) SetDisplacer(d Displacer) { b.displacer.Store(&d) }

// Admit calls take until that returns true, and closes blocked connections in between. Otherwise these could
// keep out the consumer that would end their alarm. take takes a place under a limit that they count against:
// that of a user, or one of the node for "". Admit reports whether take has succeeded.
func (b *Budget) Admit(user string, take func() bool) bool {
	if take() {
		return true
	}
	displace, deadline := b.displacer.Load(), time.Now().Add(displaceWait)
	for n := 1; displace != nil && time.Now().Before(deadline); n = min(2*n, displaceMax) {
		ended := (*displace)(user, n)
		if ended == nil {
			break
		}
		b.displaced.Store(true)
		for last := false; !last && time.Now().Before(deadline); {
			last = ended()
			time.Sleep(displacePoll) // also after the end, which the broker notices a moment later
			if take() {
				return true
			}
		}
	}
	return false
}

// AdmitBytes is Admit for the memory of an account of Connections.
func (b *Budget) AdmitBytes(a *Account, bytes int) bool {
	return b.Admit("", func() bool { return a.Take(bytes) })
}
