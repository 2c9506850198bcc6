package api

// Limits of takes. A take leases at most MaxItems messages.
const (
	MaxTakeBytes = 8 << 20 // of the messages of a take; the first one is taken whatever its size
	MaxTakes     = 131072  // takes of a shard that hold a lease
	MaxDoorBytes = 16      // of the name of a door

	MaxAttemptIDBytes = 128     // of the attempt ID of a take
	AttemptIDMillis   = 300_000 // how long a take can be repeated by its attempt ID
)

// TakeOutcome is the two lowest bits of the value of the result of a take.
type TakeOutcome uint64

// Unless it is TookNothing, the deliveries follow the result, and a Closed follows them.
const (
	TookNothing TakeOutcome = 0
	TookAll     TakeOutcome = 1 // another take would have got nothing
	TookPart    TakeOutcome = 2 // more messages were ready
)

const takeOutcomeBits = 2

// Value returns the value of the result of a take that leaves this number of ready messages.
func (o TakeOutcome) Value(remaining uint64) uint64 { return remaining<<takeOutcomeBits | uint64(o) }

// TakeOutcomeOf returns the parts of the value of a take's result. With TookNothing, remaining is 0.
func TakeOutcomeOf(value uint64) (o TakeOutcome, remaining uint64) {
	return TakeOutcome(value & (1<<takeOutcomeBits - 1)), value >> takeOutcomeBits
}

// Taker says who has taken a message. It is zero for a lease of an ordinary consumer.
type Taker struct {
	User string
	Door string `body:"required"` // through which the take came, such as "http" or "sqs"; "" for the protocol
}

// Text returns "take of user NAME", with the door if there is one. It returns "" for the zero Taker.
func (t Taker) Text() string {
	switch {
	case t.User == "":
		return ""
	case t.Door == "":
		return "take of user " + t.User
	}
	return "take of user " + t.User + " through " + t.Door
}
