package console

import (
	"cmp"
	"html/template"
	"net/http"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/design"
)

type setting struct{ Name, Value string }

type designData struct {
	Queue     string
	Fields    []designField
	Questions []designQuestion
	Problems  []string
	Setup     *design.Setup // nil: the needs are wrong or incomplete
	Forecast  design.Forecast
	Handlers  int
	Chart     template.HTML
	Settings  []setting
	Patterns  []design.Pattern
	Offers    []offer
}

type designField struct{ Name, Usage, Value string }

type designQuestion struct {
	design.Question
	Answer string
}

// The load that the page begins with.
const (
	exampleRate    = "200"
	exampleHandler = "80ms"
)

// design shows a design. The needs are in the address, so that it can be sent to a colleague.
func (c *caller) design(r *http.Request) (view, error) {
	values, needs := r.URL.Query(), design.Defaults()
	d := designData{Queue: cmp.Or(values.Get("queue"), "jobs")}
	if len(values) == 0 {
		values.Set("rate", exampleRate)
		values.Set("handler", exampleHandler)
	}
	answers := map[string]bool{}
	for _, q := range design.Questions {
		answers[q.Name] = true
	}
	for _, f := range needs.Fields() {
		text := strings.TrimSpace(values.Get(f.Name))
		if text != "" {
			if err := f.Value.Set(text); err != nil {
				d.Problems = append(d.Problems, f.Name+": "+withoutQuotes(err))
			}
		}
		if answers[f.Name] {
			continue
		}
		if f.Name != "throughput" { // it stays empty until the user has measured one
			text = cmp.Or(text, f.Value.String())
		}
		d.Fields = append(d.Fields, designField{f.Name, f.Usage, text})
	}
	given := map[string]string{}
	for _, f := range needs.Answers.Fields() {
		given[f.Name] = f.Value.String()
	}
	for _, q := range design.Questions {
		d.Questions = append(d.Questions, designQuestion{q, given[q.Name]})
	}
	if len(d.Problems) == 0 {
		s, err := design.Plan(d.Queue, needs)
		if err != nil {
			d.Problems = strings.Split(withoutQuotes(err), "\n")
		} else {
			d.fill(s)
			d.Offers = append(designOffers(c, s), designedHistoryOffers(c, s.History())...)
		}
	}
	return view{Page: "design", Title: "Designer", Data: d}, nil
}

// designOffers returns the buttons that open forms with the values of a design. Each form takes the
// settings that it has fields for.
func designOffers(c *caller, s *design.Setup) []offer {
	on := url.Values{"queue": {s.Queue}}
	for _, o := range design.Options(s.Settings) {
		on.Set(o.Flag, cmp.Or(o.Value, form.On))
	}
	if s.Topic() == "" {
		return c.offers(on, "create")
	}
	on.Set("topic", s.Topic())
	if s.Needs.Loss == design.LossNone {
		on.Set("required", form.On)
	}
	return c.offers(on, "topic-create", "subscribe")
}

// designedHistoryOffers returns the button that keeps a history with the limits of a design. h may be nil.
func designedHistoryOffers(c *caller, h *design.History) []offer {
	if h == nil {
		return nil
	}
	on := sourceValues(h.Source, false)
	for _, x := range limitFields(h.Settings) {
		on.Set(x.Name, x.Value)
	}
	return c.offers(on, "keep")
}

func (d *designData) fill(s *design.Setup) {
	d.Setup, d.Forecast, d.Handlers = s, s.Forecast(), s.Processes*s.Concurrency
	d.Patterns = s.Needs.Patterns()
	for _, o := range design.Options(s.Settings) {
		d.Settings = append(d.Settings, setting{"--" + o.Flag + " " + o.Value, s.ReasonFor(o.Flag)})
	}
	d.Chart = forecastChart(&d.Forecast)
}
