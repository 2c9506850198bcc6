package form

import (
	"fmt"
	"net/url"
	"strings"
)

// WasPrefix begins the name under which a browser sends Field.Was.
const WasPrefix = "was."

// Mistake is an error in the value of a field, or for the Field "" in the whole form.
type Mistake struct{ Field, Text string }

// Mistakes is the error of an input that the user can repair.
type Mistakes []Mistake

func (all Mistakes) Error() string {
	texts := make([]string, len(all))
	for i, m := range all {
		texts[i] = m.Text
	}
	return strings.Join(texts, "\n")
}

// Input has the values of a form, and the mistakes that were found in them.
type Input struct {
	values   url.Values
	mistakes Mistakes
}

// NewInput returns an input without mistakes.
func NewInput(values url.Values) *Input { return &Input{values: values} }

// Exact returns a value as it was typed. Browsers send each end of a line as CR LF, and Exact makes it LF again.
func (in *Input) Exact(name string) string {
	return strings.ReplaceAll(in.values.Get(name), "\r\n", "\n")
}

// Text returns a value without the spaces around it.
func (in *Input) Text(name string) string { return strings.TrimSpace(in.Exact(name)) }

// Default gives an empty field a value, as if the user had typed it.
func (in *Input) Default(name, value string) {
	if in.Text(name) == "" {
		in.values.Set(name, value)
	}
}

// On reports whether a Switch is on.
func (in *Input) On(name string) bool { return in.Text(name) == On }

// All returns the values of a name that may be repeated.
func (in *Input) All(name string) []string { return in.values[name] }

// Changed reports whether the user has changed a field of a form that Edits. In other forms it
// reports whether the field has a value.
func (in *Input) Changed(name string) bool { return in.Exact(name) != in.Exact(WasPrefix+name) }

// Wrong adds a mistake, and returns all that were found so far.
func (in *Input) Wrong(field, format string, args ...any) error {
	in.mistakes = append(in.mistakes, Mistake{field, fmt.Sprintf(format, args...)})
	return in.mistakes
}

// Err returns the Mistakes, or nil.
func (in *Input) Err() error {
	if in.mistakes == nil {
		return nil
	}
	return in.mistakes
}

// Checked returns the Text of a field, and adds a mistake if check refuses it.
func (in *Input) Checked(name string, check func(string) error) string {
	text := in.Text(name)
	if err := check(text); err != nil {
		_ = in.Wrong(name, "%v", err) // Err returns it
	}
	return text
}

// Parse returns the value of a field, which is zero for an empty one. It adds a mistake if parse fails.
func Parse[T any](in *Input, name string, parse func(string) (T, error)) (v T) {
	in.Checked(name, func(text string) (err error) {
		if text != "" {
			v, err = parse(text)
		}
		return err
	})
	return v
}

// CompareWith adds a mistake for each field that both the user and someone else have changed. now is
// the form with the values that are stored now. Form.Keep returns these to the browser, so a second
// attempt replaces them. For a schedule or a dead-letter exchange, a change that comes between this check
// and the save is missed.
func (in *Input) CompareWith(now *Form) {
	for _, x := range now.fields() {
		if was := WasPrefix + x.Name; in.values.Has(was) && in.Changed(x.Name) && x.Was != in.Exact(was) && x.Was != in.Exact(x.Name) {
			_ = in.Wrong(x.Name, "Someone has changed this to %.80q meanwhile. Save again to replace that.", x.Was) // Err returns it
		}
	}
}
