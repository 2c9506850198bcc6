package command

// PacesFailures reports whether the version has the command Pace.
func (v Version) PacesFailures() bool { return v >= 8 }

// Pace slows the first deliveries of a queue for some seconds. Only the leader creates this command, and repeats
// it while failures fill the memory.
type Pace struct {
	Queue       string
	EveryMillis uint32 // the time between two first deliveries, if no message is acked
}

func (*Pace) Kind() Kind { return KindPace }
func (x *Pace) fields(f *codec) {
	f.text(&x.Queue)
	f.uint32(&x.EveryMillis)
}

// Brakes reports whether the version has the command Brake.
func (v Version) Brakes() bool { return v >= 10 }

// Brake keeps all queues of a shard from growing quickly, for some seconds. Only the leader creates this command,
// and repeats it while the memory is short.
type Brake struct {
	Window      uint32 // the leases of a queue without a recent ack
	AckedMillis uint32 // how long an ack is recent
	EveryMillis uint32 // the least time between two tokens of a paced queue

	Widened []uint64 // the queues that may double their leases once, although they are at the window
}

func (*Brake) Kind() Kind { return KindBrake }
func (x *Brake) fields(f *codec) {
	f.uint32(&x.Window)
	f.uint32(&x.AckedMillis)
	f.uint32(&x.EveryMillis)
	f.numbers(&x.Widened)
}
