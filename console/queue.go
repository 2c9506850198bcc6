package console

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/queueform"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/access"
)

type queueData struct {
	client.QueueInfo
	Waiting   uint64
	State     status.State
	Reasons   []client.Reasoned
	Drops     list[client.DropInfo]
	Charts    chartSet
	Settings  []setting
	Schedules int
	Bind      []offer
	DeadPath  string
	DeadRoute exchangeLink
	Clients   clientList
	Bindings  bindingList
	Kept      *keptSection
	Replays   []replayRow // into it

	Policy, OperatorPolicy string
	FromPolicy             string // the settings that they have set
	ConsumerTimeout        string // "": none
	PolicyWarnings         []string
}

// PolicyPath returns the address of a policy in the vhost of the queue.
func (d queueData) PolicyPath(name string, operator bool) string {
	return policyPath(string(vhost.Of(d.Name)), name, operator)
}

// settingsOf returns the settings of a queue that differ from the defaults or come from a policy, as its form
// has them.
func (c *caller) settingsOf(info *client.QueueInfo, fromPolicy ...string) (all []setting) {
	q := settings.Of(info)
	for _, s := range settings.All {
		value := s.Format(s.Get(q))
		drops := s.Flag == "drop-dead-letters" && info.Rules.DropDeadLetters
		switch {
		case s.Get(q) == s.DefaultValue() && !slices.Contains(fromPolicy, s.Flag),
			drops && !(status.Queue{QueueInfo: info}).KeepsLetters(): // the exchange or target gets them
			continue
		case drops && info.Rules.KeepRejected:
			value = "only overflow: rejected and failed messages are kept"
		case s.Kind == settingtable.Switch && s.Get(q) == s.DefaultValue():
			value = "off"
		case s.Kind == settingtable.Switch:
			value = "on"
		case s.Kind == settingtable.Name && vhost.Of(info.Name).Has(value):
			value = c.names.Label(value)
		case s.Kind == settingtable.Name && value != "":
			value = c.title(value)
		case s.Flag == "retry-base" && q.Retry.Base > q.Retry.Max:
			value += ", but --retry-max limits each delay to " + q.Text("retry-max")
		}
		all = append(all, setting{"--" + s.Flag, cmp.Or(shown(value), queueform.EmptyText)})
	}
	return all
}

func (c *caller) queue(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	name := words.FromPath(r.PathValue("queue"))
	q, err := conn.Queue(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	if q.History != nil {
		return c.historyView(r.Context(), *q.History), nil
	}
	d := queueData{QueueInfo: q, Settings: c.settingsOf(&q), Schedules: countSchedules(r.Context(), c, name)}
	now := c.sampler.last().measure(&q)
	d.State, d.Waiting = now.Shown(), now.Waiting()
	if d.Charts, err = chartsOf(r, c.sampler, name); err != nil {
		return view{}, err
	}
	drops, err := conn.Drops(r.Context(), name)
	if err != nil {
		return view{}, err
	}
	if d.Drops, err = arrange(r, dropsTable, drops, false); err != nil {
		return view{}, err
	}
	if q.DeadLetter != "" {
		d.DeadPath = Path + "dead/" + words.Path(q.DeadLetter)
		d.DeadRoute = c.exchangeLink(r.Context(), q.Rules.DeadLetterRoute.Exchange)
		labels, err := declaration.LabelsOf(r.Context(), conn, &q)
		if err != nil {
			return view{}, err
		}
		chosen := declaration.PolicyOf(labels)
		d.Policy, d.OperatorPolicy = chosen.Policy, chosen.Operator
		fromPolicy := declaration.FromPolicy(&q, labels)
		d.Settings, d.FromPolicy = c.settingsOf(&q, fromPolicy...), strings.Join(fromPolicy, ", ")
		d.PolicyWarnings = declaration.QueueWarnings(r.Context(), conn, &q, labels)
		if timeout := declaration.TimeoutOf(labels); timeout > 0 {
			d.ConsumerTimeout = duration.Format(timeout)
		}
	}
	d.Bindings = queueBindings(r.Context(), c, &q).page(r, c, "in-")
	if q.DeadLetter != "" && q.Topic == "" {
		d.Bind = c.offers(url.Values{"destination": {name}}, "bind")
	}
	d.Clients.Missing = []string{"you lack the right “look” on this queue"}
	if c.may(access.Look, name) {
		e, err := conn.Explain(r.Context(), name)
		if err != nil {
			return view{}, err
		}
		d.Reasons, d.Clients = e.Reasons, consumersOf(r, conn, name)
		c.offerClose(d.Clients.Rows)
	}
	d.Replays = c.replayRows(q.Replay)
	if q.DeadLetter != "" && q.Settings.Durability == client.DurabilityDisk {
		d.Kept = c.keptSectionOf(r.Context(), name, false)
	}
	return view{Page: "queue", Title: c.heading(name), Live: true, Offers: queueOffers(c, &q), Data: d}, nil
}
