package main

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyAReadyNodePasses(t *testing.T) {
	for _, status := range []int{http.StatusOK, http.StatusServiceUnavailable} {
		mux := http.NewServeMux()
		mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
		node := httptest.NewServer(mux)
		require.Equal(t, status == http.StatusOK, ready(node.Listener.Addr().String()))
		node.Close()
	}
	require.False(t, ready("off"))
}
