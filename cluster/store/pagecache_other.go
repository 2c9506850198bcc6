//go:build !linux

package store

func dropCache(descriptor, int64, int64) {}
func prefetch(descriptor, int64, int64)  {}
