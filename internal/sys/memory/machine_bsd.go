//go:build darwin || freebsd

package memory

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

func machineBytes() (uint64, error) {
	name := "hw.memsize"
	if runtime.GOOS == "freebsd" {
		name = "hw.physmem"
	}
	n, err := unix.SysctlUint64(name)
	if err != nil {
		return 0, fmt.Errorf("%w: sysctl %s: %w", ErrUnknown, name, err)
	}
	return n, nil
}
