package console

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/transport/api"
)

const samplesShown = 3 // dead letters of each cause

type deadLettersData struct {
	letters.Causes
	Queue    string
	Forwards bool // it passes its letters on
	Errors   []deadError
	Jobs     []job
}

// HasGaps reports whether the title of an error has "…" in place of a number.
func (d deadLettersData) HasGaps() bool {
	return slices.ContainsFunc(d.Errors, func(e deadError) bool { return strings.Contains(e.Title, "…") })
}

type deadError struct {
	*letters.Cause
	Redrive, Edit []offer
}

// Offers returns its buttons.
func (e deadError) Offers() []offer { return slices.Concat(e.Redrive, e.Edit) }

// CopiesWarning returns the text for letters that are Copied.
func (deadError) CopiesWarning() string { return letters.CopiesWarning }

// ShortenedWarning returns the text for letters that are Shortened.
func (deadError) ShortenedWarning() string { return letters.ShortenedWarning }

// Why returns the reason of their death, with the number of failures if those were the reason.
func (e deadError) Why() string {
	switch one := len(e.IDs) == 1; {
	case e.Reason == api.DeathFailures && one:
		return "it failed " + plural(e.Failures, "time")
	case e.Reason == api.DeathFailures:
		return "each failed up to " + plural(e.Failures, "time")
	case one:
		return "it " + deathText(e.Reason)
	}
	return "each " + deathText(e.Reason)
}

var deathTexts = map[string]string{
	api.DeathFailures: "failed too often",
	api.DeathRejected: "was rejected",
	api.DeathExpired:  "expired",
	api.DeathOverflow: "was pushed out of the full queue",
	api.DeathGroup:    "was in a group whose first message died",
}

// deathText completes "because it …" for the reason of a dead letter.
func deathText(reason string) string {
	return cmp.Or(deathTexts[reason], "had the reason "+shown(reason))
}

// Samples returns some of the dead letters.
func (e deadError) Samples() []client.MessageID { return e.IDs[:min(len(e.IDs), samplesShown)] }

func (c *caller) deadLetters(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	d := deadLettersData{Queue: words.FromPath(r.PathValue("queue")), Jobs: c.console.jobs.list(c.may)}
	if d.Causes, err = letters.Read(r.Context(), conn, d.Queue, client.Filter{}); err != nil {
		return view{}, err
	}
	for _, cause := range d.All {
		e := deadError{Cause: cause}
		if e.Command != nil {
			e.Redrive = c.offers(url.Values{"queue": {d.Queue}, "died-in": {e.DiedIn}, "error": {e.Key}}, "redrive")
		}
		e.Edit = c.offers(url.Values{"queue": {d.Queue}, "id": {e.IDs[0].String()}}, "message-edit")
		if len(e.IDs) > 1 {
			e.Edit[0].Label += " the first"
		}
		d.Errors = append(d.Errors, e)
	}
	title := "Dead letters in " + c.title(d.Queue)
	if source, own := strings.CutSuffix(d.Queue, api.DeadLetterSuffix); own {
		q := c.sampler.last().queue(source)
		title, d.Forwards = "Dead letters of "+c.title(source), q != nil && !q.KeepsLetters()
		for _, e := range d.Errors {
			if q != nil && e.Command != nil {
				e.Command = e.Command.On(q.RedriveName())
			}
		}
	}
	return view{Page: "deadletters", Title: title, Live: true, Data: d}, nil
}
