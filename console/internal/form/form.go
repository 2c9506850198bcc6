// Package form describes the forms of the console and reads what a browser sends for them.
//
// A Form is plain data, which the template web/form.html writes. An Input has the values that came
// back, and collects the mistakes in them, so that the user sees all at once. Form.Keep puts both
// into the form again. The package knows nothing of a cluster.
package form

import (
	"errors"
	"iter"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Kind says how a value is entered.
type Kind string

const (
	Line   Kind = ""
	Lines  Kind = "lines"
	Switch Kind = "switch" // its value is On or ""
	Choice Kind = "choice"
)

// On is the value of a Switch that is on.
const On = "true"

// Field is one value of a form.
type Field struct {
	Name, Label string
	Kind        Kind
	Help        string
	Value       string
	Placeholder string   // an example, or what an empty field means
	Choices     []Option // of a Choice
	Listed      []string // values that a Line offers; the user may type another
	Rows        int      // of Lines
	Required    bool

	Was     string // in a form that Edits: the value that is stored
	Mistake string
}

// Option is a value of a Choice.
type Option struct{ Value, Text string }

// Options returns options whose texts are their values.
func Options(values ...string) (all []Option) {
	for _, v := range values {
		all = append(all, Option{v, v})
	}
	return all
}

// Fits reports whether a browser would send the value of the field back as it is, and show all of it.
func (f Field) Fits() bool {
	return utf8.ValidString(f.Value) && !strings.ContainsFunc(f.Value, func(r rune) bool {
		return unicode.IsControl(r) && r != '\t' && (r != '\n' || f.Kind != Lines)
	})
}

// Section is a group of fields. One with a title is folded until it is Open.
type Section struct {
	Title  string
	Open   bool
	Fields []Field
}

// Form asks for the values of an action, or only whether to do it.
type Form struct {
	Title    string
	Text     string   // describes the action
	Loss     string   // names the data that it destroys
	Result   string   // that it would have with the input so far
	Items    []string // that it concerns
	Sections []Section
	Hidden   url.Values
	Submit   string // the text of its button
	Edits    bool   // see Editing

	Failures []string // that belong to no field
}

// Add adds fields that are always shown.
func (f *Form) Add(fields ...Field) *Form { return f.Fold("", fields...) }

// Fold adds fields that are shown on request.
func (f *Form) Fold(title string, fields ...Field) *Form {
	if last := len(f.Sections) - 1; last >= 0 && f.Sections[last].Title == title {
		f.Sections[last].Fields = append(f.Sections[last].Fields, fields...)
	} else if len(fields) > 0 {
		f.Sections = append(f.Sections, Section{Title: title, Fields: fields})
	}
	return f
}

// AddAfter adds a field behind the one with a name.
func (f *Form) AddAfter(name string, field Field) {
	for i, s := range f.Sections {
		if at := slices.IndexFunc(s.Fields, func(x Field) bool { return x.Name == name }); at >= 0 {
			f.Sections[i].Fields = slices.Insert(s.Fields, at+1, field)
		}
	}
}

// Named returns the fields with these names. They are valid until a field is added.
func (f *Form) Named(names ...string) (found []*Field) {
	for _, x := range f.fields() {
		if slices.Contains(names, x.Name) {
			found = append(found, x)
		}
	}
	return found
}

func (f *Form) fields() iter.Seq2[*Section, *Field] {
	return func(yield func(*Section, *Field) bool) {
		for i := range f.Sections {
			for j := range f.Sections[i].Fields {
				if !yield(&f.Sections[i], &f.Sections[i].Fields[j]) {
					return
				}
			}
		}
	}
}

// Editing declares that the fields have the stored values of something. The browser sends these back
// too, so that Input.Changed knows which fields the user has changed. It removes the fields that a browser
// would damage: their values stay as they are.
func (f *Form) Editing() *Form {
	f.Edits = true
	for i := range f.Sections {
		f.Sections[i].Fields = slices.DeleteFunc(f.Sections[i].Fields, func(x Field) bool { return !x.Fits() })
	}
	for _, x := range f.fields() {
		x.Was = x.Value
	}
	return f
}

// Suggest fills in the fields for which the input has a value. It unfolds them, so that a link
// cannot hide a value from the user.
func (f *Form) Suggest(in *Input) *Form {
	for s, x := range f.fields() {
		if v := in.Exact(x.Name); v != "" && v != x.Value {
			x.Value, s.Open = v, true
		}
	}
	return f
}

// Keep fills in the user's input, and shows why it has failed. In a form that Edits, the
// fields that the user has not touched keep their newer values.
func (f *Form) Keep(in *Input, failure error) *Form {
	mistakes, _ := errors.AsType[Mistakes](failure)
	if mistakes == nil {
		f.Failures = strings.Split(failure.Error(), "\n")
	}
	placed := map[string]bool{}
	for s, x := range f.fields() {
		if v := in.Exact(x.Name); v != x.Value && (!f.Edits || in.Changed(x.Name)) {
			x.Value, s.Open = v, true
		}
		if i := slices.IndexFunc(mistakes, func(m Mistake) bool { return m.Field == x.Name }); i >= 0 {
			x.Mistake, s.Open, placed[x.Name] = mistakes[i].Text, true, true
		}
	}
	for _, m := range mistakes {
		if !placed[m.Field] {
			f.Failures = append(f.Failures, m.Text)
		}
	}
	return f
}
