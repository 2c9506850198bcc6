// Package latency collects durations and computes percentiles.
package latency
