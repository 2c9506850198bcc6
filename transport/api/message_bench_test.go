package api

import "testing"

func BenchmarkMessageIDText(b *testing.B) {
	id := MessageID{Group: 1, Index: 1234567, Position: 890}
	for b.Loop() {
		_ = id.Text()
	}
}
