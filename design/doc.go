// Package design designs a queue. From the load of a queue, and from the outages that it must
// survive, it chooses the settings and the number of handlers, and predicts waiting times,
// backlog, memory, disk and network.
//
// It only calculates: it reads no files and connects to nothing. `ferry design` and the
// console show its results.
//
// Start with Needs and Plan, then Setup.Forecast. Questions and Patterns are the decision
// table of `ferry choose`.
package design
