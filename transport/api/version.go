package api

// The oldest release that this build works with. It opens the data of older ones, but does not run beside them.
const (
	ReleaseServed = "0.10.0"
	VersionServed = 10 // the machine version of that release
)
