package fsm

import (
	"math/rand/v2"
	"testing"
)

// Random entries have the same outcome on a replica that is restored before each of them, and on one that
// packs all its pages.
// Every invariant holds after each entry, even if it leaves work for the next.
func TestRandomReplicas(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for range 60 {
		randomReplicas(t, rand.Uint64())
	}
}

// The short form of TestRandomReplicas.
func TestAFewRandomReplicas(t *testing.T) {
	for seed := range uint64(4) {
		randomReplicas(t, seed)
	}
}

func randomReplicas(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := prepared(t)
	s.bounds = lowBounds(rng)
	var lease int64
	for range 60 {
		in := &fuzzInput{b: make([]byte, 400)}
		for i := range in.b {
			in.b[i] = byte(rng.Uint32())
		}
		r := copyOf(t, s)
		packAll(s)
		entry := in.entry(&lease)
		_, err := s.Apply(s.Index()+1, entry)
		_, again := r.Apply(r.Index()+1, append([]byte(nil), entry...))
		if (err == nil) != (again == nil) {
			t.Fatalf("seed %d: %v, %v", seed, err, again)
		}
		if err != nil {
			break
		}
		if err := s.Check(); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if s.Hash() != r.Hash() || s.Digest() != r.Digest() {
			t.Fatalf("seed %d: the replica differs", seed)
		}
	}
}

// lowBounds makes most entries leave work for the next.
func lowBounds(rng *rand.Rand) Bounds {
	b := newState(1).bounds
	for _, bound := range []*int{&b.Evictions, &b.Tenants, &b.Groups, &b.Collect, &b.Move, &b.Due, &b.Subqueues, &b.FanOut, &b.Held} {
		if n := rng.IntN(4); n > 0 {
			*bound = n
		}
	}
	return b
}
