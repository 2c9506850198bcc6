package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

func TestDigestRing(t *testing.T) {
	var r digestRing
	if _, ok := r.last(); ok {
		t.Fatal("empty")
	}
	for i := uint64(1); i <= digestsMax+100; i++ {
		r.add(2*i, [32]byte{byte(i)})
	}
	if _, known := r.at(2 * 100); known {
		t.Fatal("older than the ring")
	}
	if d, known := r.at(2 * 101); !known || d[0] != 101 {
		t.Fatal("oldest")
	}
	last := uint64(digestsMax + 100)
	if d, known := r.at(2 * last); !known || d[0] != byte(last) {
		t.Fatal("newest")
	}
	if _, known := r.at(2*last - 1); known {
		t.Fatal("an index between")
	}
	if d, ok := r.last(); !ok || d.Index != 2*last {
		t.Fatal("last")
	}
}

func TestProgress(t *testing.T) {
	var p appliedIndex
	p.advance(5)
	if err := p.wait(t.Context(), 5); err != nil {
		t.Fatal(err)
	}
	waited := make(chan error, 1)
	go func() { waited <- p.wait(context.Background(), 7) }()
	p.advance(6)
	p.advance(7)
	if err := <-waited; err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.wait(ctx, 8); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	go func() { waited <- p.wait(context.Background(), 9) }()
	p.close()
	if err := <-waited; !errors.Is(err, ErrClosed) {
		t.Fatal(err)
	}
}

func TestProposalGateClosesAndDrains(t *testing.T) {
	var g proposalGate
	if !g.begin() || !g.close() || g.close() || g.begin() {
		t.Fatal("a gate closes once and stays closed")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := g.pending.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	g.end()
	if err := g.pending.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestNodeMetaFits(t *testing.T) {
	m := NodeMeta{Node: strings.Repeat("n", 100), ServerID: strings.Repeat("n", 109), PeerAddr: strings.Repeat("h", 100), ClientAddr: strings.Repeat("c", 100), ClusterID: newClusterID(), HasState: true, Expect: 3}
	b, err := m.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := DecodeNodeMeta(b); err != nil || got != m {
		t.Fatalf("%+v %v", got, err)
	}
	m.PeerAddr = strings.Repeat("h", 500)
	if _, err := m.Encode(); !errors.Is(err, ErrMeta) {
		t.Fatal(err)
	}
	if _, err := DecodeNodeMeta([]byte{0xff, 1, 2}); !errors.Is(err, ErrMeta) {
		t.Fatal(err)
	}
}
