// Package settings reads, checks and describes the settings of a queue by their table (package settingtable), and
// has the one way to change them. Flags, HTTP, SQS, the console's forms, definitions, `ferry queue show` and the
// designer use it. Users see one set, although Go and the protocol have two structs, QueueSettings and QueueOptions.
//
// The package enforces no rule of queues: the state machine does. Start reading at Setting, then change.go.
package settings

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Queue has the values of all settings.
type Queue struct {
	client.QueueSettings
	client.QueueOptions
}

// Of returns the settings of an existing queue.
func Of(q *client.QueueInfo) *Queue { return &Queue{q.Settings, q.Options()} }

// Rate returns the dispatch rate in its own unit.
func (q *Queue) Rate() api.Rate { return q.DispatchQuota.Or(uint32(q.DispatchRate)) }

// Setting is a row of the table, which can read and write its value in a Queue.
type Setting struct {
	settingtable.Row

	index     []int // of Go
	byDefault any
}

// All has a setting for each row of the table, in its order.
var All = ofRows()

// The settings that code outside of the table names.
var (
	Durability   = ByFlag("durability")
	Overflow     = ByFlag("overflow")
	DispatchRate = ByFlag("dispatch-rate")
	Target       = ByFlag("dead-letter-to")
	Exchange     = ByFlag("dead-letter-exchange")
	Key          = ByFlag("dead-letter-key")
)

func ofRows() (all []*Setting) {
	for _, row := range settingtable.Rows {
		s := &Setting{Row: row}
		all = append(all, s)
		t := reflect.TypeFor[Queue]()
		for name := range strings.SplitSeq(s.Go, ".") {
			f, _ := t.FieldByName(name)
			if s.index, t = append(s.index, f.Index...), f.Type; t.Kind() == reflect.Pointer {
				t = t.Elem()
			}
		}
		s.byDefault = s.Stored(&Queue{})
		if s.Default != "" {
			s.byDefault, _ = s.parse(s.Default)
		}
		s.Default = s.Format(s.byDefault)
	}
	return all
}

// ByFlag returns the setting with a flag, or nil.
func ByFlag(flag string) *Setting {
	if i := slices.IndexFunc(All, func(s *Setting) bool { return s.Flag == flag }); i >= 0 {
		return All[i]
	}
	return nil
}

// For returns the settings of queues, topics or subscriptions.
func For(scope settingtable.Scope) []*Setting {
	return slices.DeleteFunc(slices.Clone(All), func(s *Setting) bool { return s.Scope&scope != scope })
}

// WithoutOptions returns the fields of client.QueueSettings, in the order of that struct.
func WithoutOptions() []*Setting {
	all := slices.DeleteFunc(slices.Clone(All), (*Setting).IsOption)
	slices.SortFunc(all, func(a, b *Setting) int { return slices.Compare(a.index, b.index) })
	return all
}

// isRate reports whether the setting is the dispatch rate. It has a second field, DispatchQuota, and its value
// is an api.Rate if that is set.
func (s *Setting) isRate() bool { return s.Bit == api.SettingDispatchRate }

func (s *Setting) isQuotaIn(q *Queue) bool { return s.isRate() && q.DispatchQuota != api.Rate{} }

// IsText reports whether users choose the text of a value.
func (s *Setting) IsText() bool { return s.Kind == settingtable.Name || s.Kind == settingtable.Text }

// FieldHelp returns Help with the names and values of JSON.
func (s *Setting) FieldHelp() string {
	words := strings.Fields(strings.Replace(s.Help, " (like 64MiB)", "", 1))
	for i, word := range words {
		if flag, is := strings.CutPrefix(word, "--"); is {
			words[i] = strings.ReplaceAll(flag, "-", "_")
		} else if word == s.None {
			words[i] = "-1 for " + word
		}
	}
	return strings.Join(words, " ")
}

// DefaultValue returns the value of a queue that was given none.
func (s *Setting) DefaultValue() any { return s.byDefault }

// In returns the field of the setting in q, or the zero Value if a pointer on the way is nil.
func (s *Setting) In(q *Queue) reflect.Value {
	f, _ := reflect.ValueOf(q).Elem().FieldByIndexErr(s.index)
	return reflect.Indirect(f)
}

// Stored returns the value of the setting in q, which may be a zero that stands for the default.
func (s *Setting) Stored(q *Queue) any {
	switch f := s.In(q); {
	case s.isQuotaIn(q):
		return q.DispatchQuota
	case !f.IsValid():
		return nil
	case s.Kind == settingtable.Word:
		return api.NameOf(uint8(f.Uint()), s.Words...)
	case f.CanUint():
		return f.Uint()
	default:
		return f.Interface()
	}
}

// Get returns the value of the setting in q, with the default in place of a zero that stands for it.
func (s *Setting) Get(q *Queue) any {
	if s.byDefault != nil && s.In(q).IsZero() && !s.isQuotaIn(q) {
		return s.byDefault
	}
	return s.Stored(q)
}

// Set gives the setting a value in q. It leaves the pointers of q as they are for nil.
func (s *Setting) Set(q *Queue, v any) {
	if v == nil {
		return
	}
	if s.Kind == settingtable.Word {
		v = slices.Index(s.Words, v.(string))
	}
	if s.isRate() {
		q.DispatchQuota, _ = v.(api.Rate)
		if s.isQuotaIn(q) {
			v = q.DispatchQuota.RoundedUp()
		}
	}
	f := reflect.ValueOf(q).Elem()
	for _, i := range s.index {
		if f = f.Field(i); f.Kind() == reflect.Pointer && f.IsNil() {
			f.Set(reflect.New(f.Type().Elem()))
		}
		f = reflect.Indirect(f)
	}
	f.Set(reflect.ValueOf(v).Convert(f.Type()))
}

// Copy gives the setting in q the value that it has in another queue, also nil. It is not for Exchange and Key.
func (s *Setting) Copy(q, from *Queue) {
	if s.isRate() {
		q.DispatchQuota = from.DispatchQuota
	}
	reflect.ValueOf(q).Elem().FieldByIndex(s.index).Set(reflect.ValueOf(from).Elem().FieldByIndex(s.index))
}

// Check returns why the setting cannot have a value of its type.
func (s *Setting) Check(v any) error {
	if v == s.byDefault {
		return nil
	}
	var least, most any = s.Min, s.Max
	within, besides := true, ""
	switch v := v.(type) {
	case string:
		if s.Kind == settingtable.Word && !slices.Contains(s.Words, v) {
			return fmt.Errorf("%q is none of %s", v, strings.Join(s.Words, ", "))
		}
	case uint64:
		within, besides = s.Max == 0 || v <= uint64(s.Max), s.None
	case int:
		within = int64(v) >= s.Min && int64(v) <= s.Max
		if s.None != "" {
			within, besides = within || v == -1, "-1"
		}
	case time.Duration:
		within, least, most = v >= millis(s.Min) && v <= millis(s.Max), millis(s.Min), millis(s.Max)
		if s.Max == api.TenYearsMillis {
			most = "ten years"
		}
		if s.byDefault == time.Duration(0) {
			besides = "0"
		}
	}
	switch {
	case within:
		return nil
	case besides != "":
		return fmt.Errorf("%v is neither %s nor within %v and %v", v, besides, least, most)
	}
	return fmt.Errorf("%v is not within %v and %v", v, least, most)
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// Parse reads a value as people write it, and checks it.
func (s *Setting) Parse(text string) (any, error) {
	v, err := s.parse(text)
	if err != nil {
		return nil, err
	}
	return v, s.Check(v)
}

func (s *Setting) parse(text string) (any, error) {
	switch {
	case s.IsText(), s.Kind == settingtable.Word:
		return text, nil
	case text == settingtable.Off && s.IsOption():
		return s.byDefault, nil
	case s.Kind == settingtable.Duration:
		return duration.Parse(text)
	case s.Kind == settingtable.Size:
		n, err := bytesize.Parse(text)
		return uint64(n), err
	case s.Kind != settingtable.Switch:
		return s.parseWhole(text)
	case text != "true" && text != "false":
		return nil, fmt.Errorf("%q is neither true nor false", text)
	}
	return text == "true", nil
}

func (s *Setting) parseWhole(text string) (any, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case s.isRate() && err != nil:
		r, err := api.ParseRate(text)
		if r.IsQuota() {
			return r, nil
		}
		return int(r.Count), err
	case s.None != "" && text == s.None:
		return s.FromJSON(int64(-1)), nil
	case s.None != "" && (err != nil || n < s.Min || n > s.Max):
		return nil, fmt.Errorf("%q is neither %q nor a number within %d and %d", text, s.None, s.Min, s.Max)
	case err == nil && (s.Kind == settingtable.Number || n >= 0):
		return s.FromJSON(n), nil
	}
	if large, err := strconv.ParseUint(text, 10, 64); err == nil && s.Kind == settingtable.Count {
		return large, nil
	}
	return nil, fmt.Errorf("%q is not a whole number of 0 or more, or is too large", text)
}

// FromJSON returns the value for a bool, string or int64 of JSON, where -1 is no limit.
func (s *Setting) FromJSON(v any) any {
	switch n, isNumber := v.(int64); {
	case !isNumber:
		return v
	case s.Kind == settingtable.Number:
		return int(n)
	case s.Kind == settingtable.Duration:
		return millis(n)
	case n < 0:
		return nil
	default:
		return uint64(n)
	}
}

// JSON returns the value of the setting in q as JSON has it. A dispatch rate is per second.
func (s *Setting) JSON(q *Queue) any {
	switch v := s.Stored(q).(type) {
	case time.Duration:
		return v.Milliseconds()
	case api.Rate:
		return q.DispatchRate
	default:
		return v
	}
}

// Format returns the text that Parse reads as v. It returns "" for a text that is nil.
func (s *Setting) Format(v any) string {
	switch {
	case v == nil, v == -1 && s.None != "":
		return s.None
	case s.Kind == settingtable.Duration:
		return duration.Format(v.(time.Duration))
	case s.Kind == settingtable.Size:
		return bytesize.Bytes(v.(uint64)).String()
	}
	return fmt.Sprint(v)
}

// ParseDurability reads the durability of a shard.
func ParseDurability(text string) (client.Durability, error) {
	return client.Durability(max(0, slices.Index(Durability.Words, text))), Durability.Check(text)
}

// ParseExchangeDurability reads the durability of an exchange. It returns nil for "".
func ParseExchangeDurability(text string) (*client.Durability, error) {
	if text == "" {
		return nil, nil
	}
	d, err := ParseDurability(text)
	return &d, err
}
