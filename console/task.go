package console

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
)

// task is one request for an action or its form, by a caller that is connected.
type task struct {
	*form.Input
	ctx  context.Context
	by   *caller
	conn *client.Conn
	// on has the values of action.on. An action that is partly done leaves in it what remains to do.
	on   url.Values
	back *url.URL // the page with the button
	// losses are what the input would delete. The action has stopped, so that its form can ask first.
	losses []string
	// counted is what a replay would publish. The action has stopped likewise.
	counted *replayCount
}

// outcome is the result of an action that was done.
type outcome struct {
	report
	page string // to show next; "": the one with the button
}

func done(text string) outcome { return outcome{report: report{Text: text}} }

// at returns the outcome with another page to show.
func (o outcome) at(page string) outcome {
	o.page = page
	return o
}

var (
	errReadOnly = &Refusal{Status: http.StatusForbidden, Reason: "This console is read-only. Start it with --console write to change something."}
	errNoRight  = &Refusal{Status: http.StatusForbidden, Reason: "You lack a right that this action needs."}
)

// errNextStep shows the form again, with a result that the user must read before the action runs.
var errNextStep = errors.New("the form has a further step")

func newTask(c *caller, r *http.Request, a *action, values url.Values) (*task, error) {
	if !c.console.o.Write {
		return nil, errReadOnly
	}
	conn, err := c.connected(r.Context())
	if err != nil {
		return nil, err
	}
	if err := c.readNames(values, a.names); err != nil {
		return nil, err
	}
	t := &task{Input: form.NewInput(values), ctx: r.Context(), by: c, conn: conn, on: url.Values{}, back: backTo(values.Get("back"))}
	if from, err := url.Parse(r.Referer()); err == nil && values.Get("back") == "" {
		t.back = backTo(from.RequestURI())
	}
	for _, name := range a.on {
		if all := values[name]; name == "id" || len(all) == 1 { // only messages can be several
			t.on[name] = all
		}
	}
	return t, nil
}

// formData is the page of a form.
type formData struct {
	*form.Form
	Action  string
	Danger  bool
	Back    string
	Command *remedy.Command
}

// page returns the page with the form of an action.
func (t *task) page(name string, f *form.Form) view {
	a, hidden := actions[name], maps.Clone(t.on)
	t.showNames(f, a.names)
	maps.Copy(hidden, f.Hidden)
	f.Hidden, f.Submit = hidden, cmp.Or(f.Submit, a.label)
	return view{Page: "form", Title: f.Title, Data: formData{Form: f, Action: name, Danger: a.danger, Back: t.back.String(), Command: a.commandOn(t.on)}}
}

// formPage shows the form of an action. It changes nothing.
func formPage(c *caller, r *http.Request) (view, error) {
	name := r.PathValue("action")
	a := actions[name]
	if a == nil || a.ask == nil {
		return view{}, errNoPage
	}
	values := r.URL.Query()
	values.Del("vhost") // addresses have native names, and a form shows no text of an address as a choice
	t, err := newTask(c, r, a, values)
	if err != nil {
		return view{}, err
	}
	if !a.may(c, t.on) {
		return view{}, errNoRight
	}
	f, err := a.ask(t)
	if err != nil {
		return view{}, err
	}
	return t.page(name, f), nil
}

// act does an action and leads to the next page. If the action fails, it shows the form again.
func act(c *caller, w http.ResponseWriter, r *http.Request, name string) {
	t, result, err := attempt(c, r, actions[name])
	if err != nil {
		c.show(w, r, t.failed(name, err), nil)
		return
	}
	c.sampler.showChange(r.Context())
	next := t.back
	if result.page != "" {
		next = backTo(result.page)
	}
	values := next.Query()
	values.Set(reportParameter, c.console.reports.add(c.principal.User, result.report))
	next.RawQuery = values.Encode()
	http.Redirect(w, r, next.String(), http.StatusSeeOther)
}

// attempt returns a nil task if the action could not begin.
func attempt(c *caller, r *http.Request, a *action) (t *task, result outcome, err error) {
	if err := r.ParseForm(); err != nil {
		if _, large := errors.AsType[*http.MaxBytesError](err); large {
			return nil, result, inputf("the form has more than %d KiB; the command line takes larger messages", FormMax>>10)
		}
		return nil, result, inputf("the form cannot be read: %v", err)
	}
	if t, err = newTask(c, r, a, r.PostForm); err == nil {
		result, err = a.do(t)
	}
	return t, result, err
}

// failed returns the form with its input and the failure. It returns only the failure if there is no
// form, or if the cluster does not give what the form shows. t may be nil.
func (t *task) failed(name string, failure error) view {
	v := view{Page: "failure", Title: actions[name].label, Failure: reason(failure.Error())}
	if ask := actions[name].ask; t != nil && ask != nil {
		switch f, err := ask(t); {
		case errors.Is(failure, errNextStep) && err != nil:
			failure, v.Failure = err, reason(err.Error())
		case errors.Is(failure, errNextStep):
			return t.page(name, f.Keep(t.Input, form.Mistakes{}))
		case err == nil:
			v = t.page(name, f.Keep(t.Input, failure))
		}
	}
	v.Status = statusOf(failure)
	return v
}

// nameField returns the field for the name of something new, or of something that the user chooses.
func nameField(name, label, example string) form.Field {
	return form.Field{Name: name, Label: label, Placeholder: example, Required: true}
}

// name returns the value of a nameField.
func (t *task) name(field string) string { return t.Checked(field, client.CheckName) }

// typedField asks for a name, so that a stray click does not delete many messages.
func (t *task) typedField(name string) form.Field {
	return form.Field{Name: "typed", Label: `Type "` + shown(t.by.names.Label(name)) + `" to confirm`, Required: true}
}

// hasTyped reports whether the user has typed the name that typedField shows, or the native name.
func (t *task) hasTyped(name string) bool {
	typed := t.Text("typed")
	return (typed == strings.TrimSpace(shown(t.by.names.Label(name))) && typed != "") || typed == name
}

// confirmed returns a mistake unless the user has typed the name.
func (t *task) confirmed(name string) error {
	if !t.hasTyped(name) {
		return t.Wrong("typed", "This is not the name, so nothing was done.")
	}
	return nil
}

// listed joins texts like "a, b and c".
func listed(texts []string) string {
	last := len(texts) - 1
	if last < 1 {
		return strings.Join(texts, "")
	}
	return strings.Join(texts[:last], ", ") + " and " + texts[last]
}
