package httpapi

import (
	"regexp"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The headers of W3C Trace Context, in HTTP and in messages.
const (
	traceParent = "traceparent"
	traceState  = "tracestate"
)

const (
	maxTraceStateBytes = 512
	// traceRoom is more than both headers and the encoded lengths of all others need.
	traceRoom = 2 << 10
)

// Versions after 00 may append fields, which are passed on. Version ff and IDs of zeros are forbidden.
var (
	validTraceParent     = regexp.MustCompile(`^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-[ -~]{0,200})?$`)
	forbiddenTraceParent = regexp.MustCompile(`^(ff|00.{54}|..-0{32}|.{35}-0{16})`)
)

// addTrace gives the trace context of the request to the messages that have none. The messages share one
// limit of size. A proxy may have added the context, so it is left out if it is malformed or might not fit.
func (c *call) addTrace(all []client.Message) {
	parents := c.HTTP.Header.Values(traceParent)
	if len(parents) != 1 || !validTraceParent.MatchString(parents[0]) || forbiddenTraceParent.MatchString(parents[0]) {
		return
	}
	state := strings.Join(c.HTTP.Header.Values(traceState), ",")
	size, most := totalBytes(all), api.MaxMessageBytes
	if size > most {
		most = c.TxMax()
	}
	if size+len(all)*traceRoom > most {
		return
	}
	for i := range all {
		m := &all[i]
		if !takesTrace(m) {
			continue
		}
		if m.Header == nil {
			m.Header = client.Header{}
		}
		m.Header.Set(traceParent, parents[0])
		if state != "" && checkText(state, maxTraceStateBytes) == nil {
			m.Header.Set(traceState, state)
		}
	}
}

// totalBytes returns the size of the headers and bodies of messages.
func totalBytes(all []client.Message) (size int) {
	for i := range all {
		size += contentBytes(&all[i])
	}
	return size
}

// takesTrace reports whether the headers of a message have no trace context, and room for one. The context must
// not make the message large, because some consumers cannot get such messages.
func takesTrace(m *client.Message) bool {
	if !isLarge(m) && contentBytes(m)+traceRoom > api.MaxMessageBytes {
		return false
	}
	count := 0
	for name, all := range m.Header {
		if strings.EqualFold(name, traceParent) || strings.EqualFold(name, traceState) {
			return false
		}
		count += len(all)
	}
	return count+2 <= client.MaxHeaders && contentBytes(m)-len(m.Body)+traceRoom <= client.MaxHeaderBytes
}
