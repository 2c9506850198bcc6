//go:build !linux && !darwin && !freebsd

package memory

func machineBytes() (uint64, error) { return 0, ErrUnknown }
