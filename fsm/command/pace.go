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
