// Package api defines the types that client, broker, state machine and fault suite
// share: settings, codes, causes, limits and descriptions of queues.
//
// It has only data, and the delays and limits that follow from settings: no other rules of
// queues, no connections and no state.
package api
