package view

import (
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/transport/api"
)

var (
	// plainSettings are in every queue. Its other fields have the breaker and the durability.
	plainSettings = slices.DeleteFunc(settings.WithoutOptions(), func(s *settings.Setting) bool {
		return s.Bit == api.SettingBreaker || s == settings.Durability
	})
	// options are only in a queue that has them.
	options = optionsInOrder()
)

// optionsInOrder returns the options without the target, in the order of their bits. Only dlq_ttl_ms is earlier.
func optionsInOrder() []*settings.Setting {
	place := func(s *settings.Setting) api.RuleSet {
		if s.Rule == api.RuleDeadLetterTTL {
			return api.RuleDeadLetterRoute + 1
		}
		return s.Rule
	}
	all := slices.DeleteFunc(slices.Clone(settings.All), func(s *settings.Setting) bool { return !s.IsOption() || s == settings.Target })
	slices.SortStableFunc(all, func(a, b *settings.Setting) int { return cmp.Compare(place(a), place(b)) })
	return all
}

// member is a name and a value in an object of JSON.
type member struct {
	name  string
	value any
}

// settingsOf returns the settings of a queue, with the facts that JSON has among them.
func settingsOf(info *client.QueueInfo) (all []member) {
	add := func(has bool, name string, value any) {
		if has {
			all = append(all, member{name, value})
		}
	}
	q := settings.Of(info)
	for _, s := range plainSettings {
		add(true, s.Field, s.JSON(q))
	}
	add(q.Owned, "owned", true)
	add(info.OwnerDetached, "owner_detached", true)
	for _, s := range options {
		add(s.Get(q) != s.DefaultValue(), s.Field, s.JSON(q))
		add(s.Rule == api.RuleAutoDelete && info.Dormant, "dormant", true)
	}
	add(q.DispatchQuota.IsQuota(), "dispatch_quota", q.DispatchQuota.String()) // dispatch_rate has it rounded up
	return all
}

// MarshalJSON writes one object with the counts, the settings and the details.
func (v Queue) MarshalJSON() ([]byte, error) {
	var failed error
	marshal := func(part any) []byte {
		text, err := jsonv2.Marshal(part, json.DefaultOptionsV1(), jsontext.EscapeForHTML(false)) // the caller's encoder decides that
		failed = cmp.Or(failed, err)
		return text
	}
	counts, details := marshal(&v.queueCounts), marshal(&v.queueDetails)
	if failed != nil {
		return nil, failed
	}
	object := counts[:len(counts)-len("}")]
	for _, m := range settingsOf(&v.info) {
		object = append(append(object, `,"`+m.name+`":`...), marshal(m.value)...)
	}
	if string(details) != "{}" {
		object = append(object, ',')
	}
	return append(object, details[len("{"):]...), failed
}
