// Package bytesize reads and writes sizes like 64MiB and 1GB.
package bytesize

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// Bytes is a size, written like 64MiB, 1GB, 1.5GiB or 1000.
type Bytes uint64

// units has the largest unit first. String writes only those that it marks.
var units = []struct {
	name    string
	size    int64
	written bool
}{
	{"TiB", 1 << 40, false}, {"TB", 1e12, false},
	{"GiB", 1 << 30, true}, {"GB", 1e9, true},
	{"MiB", 1 << 20, true}, {"MB", 1e6, true},
	{"KiB", 1 << 10, true}, {"KB", 1e3, false},
	{"B", 1, false}, {"", 1, false},
}

// sizeForm matches a number and its unit. It bounds the digits.
var sizeForm = regexp.MustCompile(`^(\d{1,64}(?:\.\d{1,64})?)[\s\p{Z}]*([A-Za-z]*)$`)

// Parse reads a number of bytes, or a number with a unit in upper or lower
// case. KB, MB, GB and TB are powers of 1000, and KiB, MiB, GiB and TiB powers
// of 1024. It refuses a bare K, M or G, which other programs read either way.
// It drops a fraction of a byte, unless nothing would be left.
func Parse(text string) (Bytes, error) {
	parts := sizeForm.FindStringSubmatch(strings.TrimSpace(text))
	for _, u := range units {
		if parts == nil || !strings.EqualFold(parts[2], u.name) {
			continue
		}
		exact, _ := new(big.Rat).SetString(parts[1]) // sizeForm has checked it
		exact.Mul(exact, big.NewRat(u.size, 1))
		whole := new(big.Int).Quo(exact.Num(), exact.Denom())
		switch {
		case !whole.IsInt64():
			return 0, fmt.Errorf("%q is too large", text)
		case !exact.IsInt() && (u.size == 1 || whole.Sign() == 0):
			return 0, fmt.Errorf("%q is not a whole number of bytes: want a size such as 1000, 64MiB or 1.5GB", text)
		}
		return Bytes(whole.Int64()), nil
	}
	return 0, fmt.Errorf("%q is not a size: want a number of bytes, or one with KB, MB, GB, KiB, MiB or GiB, such as 64MiB or 1GB", text)
}

// String returns the size in the largest unit without a remainder.
func (b Bytes) String() string {
	for _, u := range units {
		if size := Bytes(u.size); u.written && b >= size && b%size == 0 {
			return strconv.FormatUint(uint64(b/size), 10) + u.name
		}
	}
	return strconv.FormatUint(uint64(b), 10)
}

// Rounded returns the size for people, like 1.5 MiB.
func (b Bytes) Rounded() string {
	const unit = 1024
	if b < unit {
		return fmt.Sprintf("%d B", uint64(b))
	}
	value, i := float64(b)/unit, 0
	for value >= unit && i < 4 {
		value, i = value/unit, i+1
	}
	return fmt.Sprintf("%.1f %ciB", value, "KMGTP"[i])
}
