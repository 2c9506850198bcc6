package console

import (
	"net/http"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/transport/access"
)

type queueData struct {
	client.QueueInfo
	Waiting   uint64
	State     status.State
	Reasons   []client.Reasoned
	Charts    chartSet
	Settings  []setting
	Schedules int
	Bind      []offer
	DeadPath  string
	Clients   clientList
	Original  string // see originalName
	Bindings  bindingList
}

func (c *caller) queue(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := r.PathValue("queue")
	q, err := conn.Queue(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	d := queueData{QueueInfo: q, Settings: settingsOf(q.Settings), Schedules: countSchedules(r.Context(), c, name)}
	now := c.sampler.last().measure(&q)
	d.State, d.Waiting = now.State(), now.Waiting()
	if d.Charts, err = chartsOf(r, c.sampler, name); err != nil {
		return view{}, err
	}
	if q.DeadLetter != "" {
		d.DeadPath = Path + "dead/" + pathOf(q.DeadLetter)
	}
	d.Original, d.Bindings = c.console.originals.of(r.Context(), c, &q), queueBindings(r.Context(), c, &q).page(r, c, "in-")
	if q.DeadLetter != "" && q.Topic == "" && hasVersion3(r.Context(), c) && c.may(access.Manage, name) {
		d.Bind = c.offers(url.Values{"destination": {name}}, "bind")
	}
	d.Clients.Missing = []string{"you lack the right look on this queue"}
	if c.may(access.Look, name) {
		e, err := conn.Explain(r.Context(), name)
		if err != nil {
			return view{}, err
		}
		d.Reasons, d.Clients = e.Reasons, consumersOf(r, conn, name)
	}
	return view{Page: "queue", Title: shown(name), Live: true, Offers: queueOffers(c, &q), Data: d}, nil
}
