package modeltest

import (
	"fmt"
	"maps"
	"reflect"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of queue options, and their generator. The model has no users, so targets have no owner.

type options struct {
	labels map[string]string
	target string
	rules  api.QueueRules

	dropsRefused bool
}

// after returns the options after a change.
func (o options) after(c api.OptionsChange) options {
	next := options{labels: map[string]string{}, target: o.target, rules: rulesAfter(o.rules, c)}
	maps.Copy(next.labels, o.labels)
	for _, name := range c.RemoveLabels {
		delete(next.labels, name)
	}
	for _, l := range c.Set.Labels {
		next.labels[l.Name] = l.Value
	}
	if c.RemoveTarget || c.Set.DeadLetterTarget != "" || c.Set.Rules.DeadLetterRoute.Set {
		next.target = c.Set.DeadLetterTarget
	}
	return next
}

func (o options) equal(p options) bool {
	return o.target == p.target && o.rules == p.rules && maps.Equal(o.labels, p.labels)
}

func (o options) size() (n int) {
	for name, value := range o.labels {
		n += len(name) + len(value) + api.LabelOverheadBytes
	}
	return n
}

// wrongOptions reports whether options are invalid for a queue in any state.
func wrongOptions(queue string, o api.QueueOptions) bool {
	for _, l := range o.Labels {
		if l.Name == "" {
			return true
		}
	}
	return o.DeadLetterTarget != "" && (o.Rules.DeadLetterRoute.Set || o.DeadLetterTarget == queue || !goodName(o.DeadLetterTarget))
}

// refusesOptions returns why the state does not allow a change of options, or CodeOK.
func (m *Model) refusesOptions(old options, c api.OptionsChange) api.Code {
	size := old.after(c).size() - old.size()
	for _, q := range m.queues {
		size += q.options.size()
	}
	switch {
	case size > m.bounds.Labels:
		return api.CodeTooLarge
	case m.topics[c.Set.DeadLetterTarget] != nil:
		return api.CodeInvalid
	}
	return api.CodeOK
}

func (m *Model) changeOptions(x *command.QueueOptions) Outcome {
	if x.Change.NamesDispatchQuota() {
		return m.change(&command.QueueChange{Queue: x.Queue, Change: api.QueueChange{Options: x.Change}})
	}
	return m.changeOptionsIf(x, func(*queue) Outcome { return answer(api.CodeOK) })
}

func (m *Model) change(x *command.QueueChange) Outcome {
	c, o := x.Change, x.Change.Options
	namesOverflow := c.Named&api.SettingOverflow != 0 || c.Settings.Overflow != 0
	namesRefusal := o.RemoveRules&api.RuleRefuseWhenFull != 0 || o.Set.Rules.RefuseWhenFull
	if q := m.queues[x.Queue]; q != nil && q.subscription == nil && namesOverflow && !namesRefusal {
		o.RemoveRules |= api.RuleRefuseWhenFull
		o.Set.Rules.RefuseWhenFull = c.Settings.Overflow != api.OverflowDropOldest
	}
	if q, route := m.queues[x.Queue], &o.Set.Rules.DeadLetterRoute; q != nil && o.RemoveRules&api.RuleDeadLetterRoute == 0 {
		onlyExchange := route.Exchange != "" && !route.HasKey && route.Key == ""
		if was := q.options.rules.DeadLetterRoute; onlyExchange && was.Exchange != "" {
			route.HasKey, route.Key = was.HasKey, was.Key
		}
	}
	return m.changeOptionsIf(&command.QueueOptions{Queue: x.Queue, Change: o}, func(q *queue) Outcome {
		return m.updateTo(q, roundedRate(settingsAfter(q.settings, c), o.Set.Rules.DispatchQuota), q.options.after(o).rules.DispatchQuota)
	})
}

func settingsAfter(was api.QueueSettings, c api.QueueChange) api.QueueSettings {
	s, set := was, reflect.ValueOf(c.Settings)
	for i := range set.NumField() {
		if c.Named&(1<<i) != 0 || !set.Field(i).IsZero() {
			reflect.ValueOf(&s).Elem().Field(i).Set(set.Field(i))
		}
	}
	if s.DedupMs == 0 {
		s.DedupCapacity = c.Settings.DedupCapacity
	}
	if was.DispatchBurst == max(1, was.DispatchRate/10) {
		s.DispatchBurst = c.Settings.DispatchBurst
	}
	return s
}

// changeOptionsIf changes the options if they are allowed, and then first succeeds.
func (m *Model) changeOptionsIf(x *command.QueueOptions, first func(*queue) Outcome) Outcome {
	if wrongOptions(x.Queue, x.Change.Set) {
		return answer(api.CodeInvalid)
	}
	q, code := m.find(x.Queue)
	if q != nil {
		code = m.refusesOptions(q.options, x.Change)
	}
	if code == api.CodeOK {
		code = q.refusesRules(q.options.after(x.Change).rules)
	}
	if code != api.CodeOK {
		return answer(code)
	}
	if o := first(q); o.Code != api.CodeOK {
		return o
	}
	m.setOptions(q, q.options.after(x.Change))
	return Outcome{Code: api.CodeOK, Value: q.id}
}

func sameLabels(q *queue, s fsm.State) error {
	got, _ := s.QueueOptions(q.name)
	if len(got.Labels) != len(q.options.labels) || !(options{}).after(api.OptionsChange{Set: got}).equal(q.options) {
		return fmt.Errorf("options %v, want %v", got, q.options)
	}
	return nil
}

var labelNames = []string{"a", "b", "c"}

func (g *generator) options(t *rapid.T) (o api.QueueOptions) {
	for range choose(t, "labels", 0, 1, 1, 3) {
		o.Labels = append(o.Labels, api.Label{Name: choose(t, "label", labelNames...), Value: choose(t, "value", "", "1", "a longer value")})
	}
	if percent(t, "rules") < 60 {
		o.Rules = g.rules(t)
	}
	if o.Rules.MaxReadyBytes.Set && percent(t, "limit of bodies") < 50 {
		o.Labels = append(o.Labels, api.Label{Name: vhost.DeclarationLabel, Value: bodyLimit})
	}
	switch p := percent(t, "target"); {
	case p < 35:
		o.DeadLetterTarget = g.queue(t)
	case p < 50:
		o.DeadLetterTarget = g.destination(t)
	case p < 53:
		o.Labels = append(o.Labels, api.Label{})
	}
	return o
}

// changeOptions pauses a queue before version 3, in which no node proposes options.
func (g *generator) changeOptions(t *rapid.T) Command {
	if g.m.version < 3 {
		return g.pause(t)
	}
	x := &command.QueueOptions{OpHeader: g.header(t), Queue: g.queue(t)}
	x.Change = api.OptionsChange{Set: g.options(t), RemoveTarget: percent(t, "remove target") < 20}
	if percent(t, "remove rules") < 30 {
		x.Change.RemoveRules = api.RuleSet(bits(t, "removed rules", 11+onlyIf(g.m.version >= 4, 1)+onlyIf(g.m.version >= 6, 1)+onlyIf(g.m.version >= 7, 1)))
		x.Change.RemoveRules |= onlyIf(g.m.version >= 8 && percent(t, "remove quota") < 50, api.RuleDispatchQuota)
	}
	for range choose(t, "removed labels", 0, 0, 1, 2) {
		x.Change.RemoveLabels = append(x.Change.RemoveLabels, choose(t, "label", labelNames...))
	}
	if g.m.version >= 4 && percent(t, "with settings") < 40 {
		c := api.QueueChange{Named: api.SettingSet(rapid.IntRange(0, 1<<23-1).Draw(t, "named")), Options: x.Change}
		if percent(t, "values") < 70 {
			c.Settings = g.settings(t)
		}
		return Command{Command: &command.QueueChange{OpHeader: x.OpHeader, Queue: x.Queue, Change: c}}
	}
	return Command{Command: x}
}
