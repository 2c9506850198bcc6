package hocon

import (
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var quantity = regexp.MustCompile(`^\s*([0-9.]+)\s*([a-zA-Z]*)\s*$`)

// Seconds converts a duration, and rounds down. A number without a unit is in milliseconds.
func Seconds(text string) (int, error) {
	return convert(text, 1e9, "want a duration such as 10 seconds", map[float64]string{
		1: "ns,nano,nanos,nanosecond,nanoseconds", 1e3: "us,micro,micros,microsecond,microseconds", 1e6: ",ms,milli,millis,millisecond,milliseconds",
		1e9: "s,second,seconds", 60e9: "m,minute,minutes", 3600e9: "h,hour,hours", 86400e9: "d,day,days",
	})
}

// Bytes converts a size whose unit is at most a mebibyte.
func Bytes(text string) (int, error) {
	return convert(text, 1, "want a size such as 256 KiB", map[float64]string{
		1: ",B,b,byte,bytes", 1e3: "kB,kilobyte,kilobytes", 1e6: "MB,megabyte,megabytes",
		1 << 10: "K,k,Ki,KiB,kibibyte,kibibytes", 1 << 20: "M,m,Mi,MiB,mebibyte,mebibytes",
	})
}

// Int converts a number, and rounds down.
func Int(text string) (int, error) {
	return convert(text, 1, "want a number", map[float64]string{1: ""})
}

// convert returns a quantity as a multiple of per, but at most the largest int32.
func convert(text string, per float64, want string, units map[float64]string) (int, error) {
	if m := quantity.FindStringSubmatch(text); m != nil {
		n, err := strconv.ParseFloat(m[1], 64)
		for size, names := range units {
			if err == nil && slices.Contains(strings.Split(names, ","), m[2]) {
				return int(min(n*size/per, 1<<31-1)), nil
			}
		}
	}
	return 0, errors.New(want)
}
