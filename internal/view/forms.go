package view

import (
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// The words that stand for no limit.
const (
	Unlimited = "unlimited"
	Off       = "off"
)

// form says how people write the values of a setting.
type form struct {
	parse  func(string) (any, error)
	format func(any) string
}

func formOf[V any](parse func(string) (V, error), format func(V) string) form {
	return form{func(text string) (any, error) { return parse(text) }, func(v any) string { return format(v.(V)) }}
}

// usualForm returns the form of values that have the type of zero.
func usualForm(zero any) form {
	switch zero.(type) {
	case uint64:
		return formOf(parseWhole[uint64], func(n uint64) string { return strconv.FormatUint(n, 10) })
	case int:
		return formOf(parseWhole[int], strconv.Itoa)
	case bool:
		return formOf(parseSwitch, strconv.FormatBool)
	case time.Duration:
		return formOf(duration.Parse, duration.Format)
	}
	return formOf(plain[string], func(word string) string { return word })
}

var sizeForm = formOf(func(text string) (uint64, error) {
	n, err := bytesize.Parse(text)
	return uint64(n), err
}, func(n uint64) string { return bytesize.Bytes(n).String() })

// countOr returns the form of a positive number, or of a word that stands for the value none.
func countOr(word string, none int) form {
	return formOf(func(text string) (int, error) {
		if text == word {
			return none, nil
		}
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil || n < 1 {
			return 0, fmt.Errorf("%q is neither %q nor a number within 1 and %d", text, word, math.MaxInt32)
		}
		return int(n), nil
	}, func(n int) string {
		if n == none {
			return word
		}
		return strconv.Itoa(n)
	})
}

func parseWhole[V uint64 | int](text string) (V, error) {
	if n, err := strconv.ParseUint(text, 10, 64); err == nil && V(n) >= 0 && uint64(V(n)) == n {
		return V(n), nil
	}
	if n, err := strconv.Atoi(text); err == nil && V(n) < 0 { // the setting names its bounds
		return V(n), nil
	}
	return 0, fmt.Errorf("%q is not a whole number of 0 or more, or is too large", text)
}

func parseSwitch(text string) (bool, error) {
	if text != "true" && text != "false" {
		return false, fmt.Errorf("%q is neither true nor false", text)
	}
	return text == "true", nil
}
