package routed

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/transport/api"
)

var samples = []Address{
	{Keys: []string{""}},
	{Exchange: "orders", Keys: []string{"eu.new", "", strings.Repeat("k", 255)}, DelayIfDelayed: true},
	{Exchange: "events", Keys: []string{"k"}, Mark: First},
	{Exchange: "events", Keys: []string{""}, Mark: Filtered},
	{Exchange: "events", Keys: []string{"k"}, Mark: Further, Checksum: 1<<63 | 1},
	{Exchange: "dead", Keys: []string{"k"}, DeadLetter: true},
	{Keys: slices.Repeat([]string{"q"}, api.MaxRouteKeys), DeadLetter: true, Except: []string{"a", "b"}},
}

func TestAnAddressIsReadAsItWasWritten(t *testing.T) {
	var got Address
	for _, a := range samples {
		message := append(a.AppendTo(nil), "record"...)
		address, record, err := Split(message)
		if err != nil || a.Check() != nil || string(record) != "record" || len(address) != a.Size() {
			t.Fatalf("%+v: %d bytes of address, record %q, %v", a, len(address), record, err)
		}
		got.Read(string(address))
		if got.Exchange != a.Exchange || !slices.Equal(got.Keys, a.Keys) || !slices.Equal(got.Except, a.Except) ||
			got.DeadLetter != a.DeadLetter || got.DelayIfDelayed != a.DelayIfDelayed || got.Mark != a.Mark || got.Checksum != a.Checksum {
			t.Errorf("read %+v, want %+v", got, a)
		}
		if _, _, err := SplitUnmarked(message); (err == nil) != (a.Mark == Unmarked) {
			t.Errorf("%+v without marks: %v", a, err)
		}
		for n := range len(address) {
			if _, _, err := Split(address[:n]); !errors.Is(err, ErrAddress) {
				t.Fatalf("%d of %d bytes: %v", n, len(address), err)
			}
		}
	}
}

func TestInvalidAddressesAreRefused(t *testing.T) {
	long := strings.Repeat("x", 256)
	for want, a := range map[string]Address{
		"no key":               {},
		"name of the exchange": {Exchange: long, Keys: []string{""}},
		"a key of 256 bytes":   {Keys: []string{long}},
		"at most 1000":         {Keys: make([]string, api.MaxRouteKeys+1)},
		"cannot have a mark":   {Keys: []string{""}, DeadLetter: true, Mark: First},
		"needs a mark":         {Keys: []string{""}, Checksum: 1},
		"only a dead letter":   {Keys: []string{""}, Except: []string{"q"}},
	} {
		if err := a.Check(); !errors.Is(err, ErrAddress) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v lacks %q", err, want)
		}
	}
	for want, message := range map[string]string{
		"unknown flags 0x10": "\x10\x00\x00\x01\x00", "unknown flags 0x6": "\x06\x00\x00\x01\x00\x00\x00", "a list of 0": "\x00\x00\x00\x00",
		"a checksum of 0": "\x14\x00\x00\x01\x00" + strings.Repeat("\x00", 8),
	} {
		if _, _, err := Split([]byte(message)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v lacks %q", err, want)
		}
	}
}

func FuzzSplit(f *testing.F) {
	for _, a := range samples {
		f.Add(append(a.AppendTo(nil), "record"...))
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		address, record, err := Split(message)
		if err != nil {
			return
		}
		var a Address
		a.Read(string(address))
		if again := append(a.AppendTo(nil), record...); a.Check() != nil || !bytes.Equal(again, message) {
			t.Fatalf("%x is written as %x: %v", message, again, a.Check())
		}
	})
}
