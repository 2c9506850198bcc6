package modeltest

import (
	"encoding/binary"
	"strings"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// awaitsDeliveryTime reports whether the header of a routed message delays it in a queue, beyond its attributes.
func (m *Model) awaitsDeliveryTime(q *queue, d Draft) bool {
	declaration := q.options.labels[vhost.DeclarationLabel]
	classic := declaration != "" && !strings.Contains(declaration, vhost.QuorumType)
	wait, _ := d.wait(m.clock.WallMillis)
	return m.version >= 11 && d.Address.DelayIfDelayed && !d.Address.DeadLetter && !classic && d.DeliveryTime > m.clock.WallMillis+wait
}

// addDeliveryTime gives some routed drafts an envelope with that header. The model compares the contents of
// duplicates without envelopes, so a draft with an ID gets none.
func (g *generator) addDeliveryTime(t *rapid.T, d *Draft) {
	if g.m.version < 10 || d.Fault != api.CodeOK || d.Trace != "" || d.DedupID != "" || percent(t, "has a delivery time") >= 20 {
		return
	}
	d.DeliveryTime = g.m.clock.WallMillis + int64(choose(t, "delivery time", -10, 1, 100, 2000))
	p := table.Properties{Headers: table.Append(nil, "x-opt-delivery-time", table.Int(d.DeliveryTime))}
	envelope := p.AppendTo([]byte{0, 1, 0}) // the exchange "" and one key ""
	attributes := d.Record[16 : 16+binary.BigEndian.Uint16(d.Record[6:])]
	d.Record = record(2, attributes, append(envelope, d.Content...))
	binary.BigEndian.PutUint32(d.Record[12:], uint32(len(envelope)))
	d.Size, d.headers = uint64(len(envelope)+len(d.Content)), uint64(len(envelope))
}
