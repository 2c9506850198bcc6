package logentry

import (
	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// routedMessages is like messages, and adds their addresses. If one is invalid, it adds none.
func routedMessages(all []byte, count uint32) logjson.Messages {
	var records []byte
	var addresses []logjson.Address
	for c := wire.NewCursor(all); c.Left() > 0; {
		address, record, err := routed.Split(c.Bytes())
		if err != nil {
			return messages(all, count)
		}
		var a routed.Address
		a.Read(string(address))
		records = wire.AppendBytes(records, record)
		addresses = append(addresses, logjson.Address{Exchange: a.Exchange, Keys: a.Keys, Except: a.Except,
			DelayIfDelayed: a.DelayIfDelayed, DeadLetter: a.DeadLetter, Mark: a.Mark.String(), Checksum: a.Checksum})
	}
	converted := messages(records, count)
	converted.Addresses = addresses
	return converted
}
