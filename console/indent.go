package console

import (
	"bytes"
	"encoding/json"
)

// indentedMax limits indented JSON. Its size grows with the square of its depth: 20 KB of nested
// arrays would become 200 MB.
const indentedMax = 4 * bodyShownMax

const indentStep = "  "

// indented returns JSON on several lines. It is not ok for other texts, or above indentedMax.
func indented(body []byte) (_ string, ok bool) {
	var b bytes.Buffer
	if indentedSize(body) > indentedMax || json.Indent(&b, body, "", indentStep) != nil {
		return "", false
	}
	return b.String(), true
}

// indentedSize returns how many bytes json.Indent writes at most, also before it finds a mistake.
func indentedSize(body []byte) int {
	size, depth, inString := len(body), 0, false
	for i := 0; i < len(body) && size <= indentedMax; i++ {
		switch c := body[i]; {
		case c == '"':
			inString = !inString
		case inString && c == '\\':
			i++
		case inString:
		case c == ':':
			size++
		case c == '[' || c == '{':
			depth++
			size += 1 + depth*len(indentStep)
		case c == ']' || c == '}':
			depth = max(0, depth-1)
			fallthrough
		case c == ',':
			size += 1 + depth*len(indentStep)
		}
	}
	return size
}
