package httpapi

import (
	"errors"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/protocols/door"
)

// readQuery adds the parameters of a URL to v. It stops at the first mistake, so it keeps no more
// than the allowed parameters can hold.
func readQuery(query string, allowed fields, v values) error {
	var h headers
	for pair := range strings.SplitSeq(query, "&") {
		if pair == "" {
			continue
		}
		name, escaped, _ := strings.Cut(pair, "=")
		f, err := allowed.named("parameter", name)
		if err != nil {
			return door.Invalid("%v", err)
		}
		if v[f], err = readParameter(f, escaped, v.has(f), &h); err != nil {
			return at(f.name, err)
		}
	}
	return nil
}

func readParameter(f *field, escaped string, again bool, h *headers) (any, error) {
	s, err := url.QueryUnescape(escaped)
	switch {
	case err != nil:
		return nil, err
	case f.kind == headerKind:
		name, value, ok := strings.Cut(s, "=")
		if !ok {
			return nil, errors.New("write it as header=NAME=VALUE")
		}
		err = h.add(name, value)
		return h.all, err
	case again:
		return nil, errTwice
	}
	return f.parse(s)
}
