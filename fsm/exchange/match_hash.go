package exchange

import (
	"encoding/binary"
	"math/bits"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// A consistent-hash exchange uses weighted rendezvous hashing. A key and a destination hash to a number u
// between 0 and 1, and the binding with the least -log(u)/weight gets the message. The choice depends only on
// names and weights, so there is no ring to store, and the order of the binds does not matter. A new binding
// takes keys from the others, and no key moves between those.
//
// Users rely on a key keeping its queue, so these hashes must not change, even with a machine version.

// hashWords is the work of scoring a binding whose destination has a short name.
const hashWords = 2

// passByHash passes the message through one binding of a consistent-hash exchange.
func (w *Walker) passByHash(e *Exchange) {
	value := w.hashedValue(e)
	key := xxhash.Sum64(value)
	w.spend(w.search + len(value)/64)
	w.reach.Since = max(w.reach.Since, e.since) // an unbind moves keys to the other queues

	var best, stopped *Binding
	var bestDistance, bestWeight uint64
	for b := range w.store.From(e.Name) {
		if !w.spend(hashWords + (len(b.Destination)+len(b.Key))/64) {
			return
		}
		switch {
		case w.store.Dangles(&b.Binding):
		case b.Stopped:
			stopped = b
		default:
			d, weight := distance(key, b), uint64(api.BindingWeight(b.Key))
			if best == nil || d*bestWeight < bestDistance*weight {
				best, bestDistance, bestWeight = b, d, weight
			}
		}
	}
	if best != nil {
		w.pass(best)
	} else if stopped != nil {
		w.pass(stopped) // only notes why the message is dropped
	}
}

// hashedValue returns the part of the message that an exchange hashes. A missing part is empty.
func (w *Walker) hashedValue(e *Exchange) []byte {
	switch {
	case e.HashHeader != "":
		w.headers.load(w)
		v, _ := w.headers.find([]byte(e.HashHeader))
		if n, ok := v.Int(); ok { // libraries differ in the width of integers, and other protocols have only text
			return strconv.AppendInt(nil, n, 10)
		}
		return v.Raw
	case e.HashProperty == "":
		return []byte(w.keys[0])
	}
	w.reach.ByHeaders = true
	w.spend(min(len(w.record), record.EnvelopeKeysMax) / 16) // the properties come after the envelope's keys
	correlationID, messageID, timestamp := record.Identifiers(w.record)
	switch e.HashProperty {
	case api.HashCorrelationID:
		return correlationID
	case api.HashMessageID:
		return messageID
	}
	return strconv.AppendUint(nil, timestamp, 10)
}

// distance returns -log2(u) for a key and a binding, with 32 bits of fraction. It uses integers, because
// the results of math.Log differ between CPUs.
func distance(key uint64, b *Binding) uint64 {
	var pair [17]byte
	binary.LittleEndian.PutUint64(pair[:], key)
	binary.LittleEndian.PutUint64(pair[8:], xxhash.Sum64String(b.Destination))
	if b.ToExchange {
		pair[16] = 1
	}
	u := xxhash.Sum64(pair[:]) | 1
	zeros := bits.LeadingZeros64(u)
	u <<= zeros
	var fraction uint64
	for range 32 { // each squaring of the mantissa gives one bit of its logarithm
		u, _ = bits.Mul64(u, u)
		bit := u >> 63
		fraction, u = fraction<<1|bit, u<<(bit^1)
	}
	return uint64(zeros+1)<<32 - fraction
}
