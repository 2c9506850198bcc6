package record

// Home says where a routed dead letter has died, and how it had come there. A letter that is moved back is
// delivered with this exchange and key: workers choose their handler by them, and Celery publishes its
// retries to them. The header x-death cannot serve, because programs publish it again.
//
//	flags u8 | queue | exchange | key
//
// Each name is a length (uvarint) and bytes.
type Home struct {
	Queue         string // the native name; "": the message has no home
	Exchange, Key string // as in an Envelope
	Copied        bool   // the dead-letter exchange has routed it to several queues
	Looped        bool   // the dead-letter exchange has routed it to Queue, so it is no returned letter there
}

const (
	homeCopied = 1 << iota
	homeLooped
)

// homeMax is the size of the largest encoded Home.
const homeMax = 1 + 3*(2+EnvelopeNameMax)

// Encode returns the value of TagHome.
func (h Home) Encode() string {
	if h.Queue == "" {
		return ""
	}
	var flags byte
	if h.Copied {
		flags |= homeCopied
	}
	if h.Looped {
		flags |= homeLooped
	}
	return string(appendText(appendText(appendText([]byte{flags}, h.Queue), h.Exchange), h.Key))
}

// HomeOf returns the home in the record b, or the zero Home if it is missing or malformed. It verifies nothing.
func HomeOf(b []byte) Home {
	h, err := scanHead(b)
	if err != nil {
		return Home{}
	}
	for a := h.eachAttribute(b); a.more(); {
		switch t, value, err := a.next(); {
		case err != nil:
			return Home{}
		case t == TagHome:
			return decodeHome(value)
		}
	}
	return Home{}
}

func decodeHome(b []byte) Home {
	if len(b) == 0 {
		return Home{}
	}
	h, off := Home{Copied: b[0]&homeCopied != 0, Looped: b[0]&homeLooped != 0}, 1
	for _, name := range [...]*string{&h.Queue, &h.Exchange, &h.Key} {
		text, next, err := nextText(b, off, len(b), "attributes")
		if err != nil || len(text) > EnvelopeNameMax {
			return Home{}
		}
		*name, off = string(text), next
	}
	return h
}

// Returned reports whether a message in this queue is a dead letter that was moved back.
func (h Home) Returned(queue string) bool { return h.Queue != "" && h.Queue == queue && !h.Looped }

// Restore gives the envelope of the record b the exchange and key of its home, if the message has returned
// to this queue. e may be nil.
func (e *Envelope) Restore(b []byte, queue string) {
	if e == nil {
		return
	}
	if h := HomeOf(b); h.Returned(queue) {
		e.Exchange, e.Keys[0] = h.Exchange, h.Key
	}
}
