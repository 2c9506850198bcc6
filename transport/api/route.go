package api

// Limits of the address of a routed message.
const (
	MaxRouteKeys     = 1000
	MaxRouteKeyBytes = 255
)
