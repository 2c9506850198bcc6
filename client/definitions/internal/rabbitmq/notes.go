package rabbitmq

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const (
	maxMistakes = 10_000
	maxNotes    = 200
	maxSubjects = 20 // that a note names
)

// Reasons why something is left out.
const (
	noCounterpart = "FerryMQ has nothing like it"
	noEffect      = "it has no effect in FerryMQ"
)

// notes collects the warnings about a file: what is left out, or works differently than in RabbitMQ. A
// large export may give the same warning for thousands of queues. So notes with the same text become one,
// which lists their subjects, as in `left out (it is temporary, and its program declares it): queue "a",
// queue "b"`.
type notes struct {
	groups  []*group // in the order of their first notes
	byText  map[string]*group
	dropped int // notes with a new text that came after maxNotes groups
}

// group is one text with all its subjects. more counts those beyond maxSubjects.
type group struct {
	line     int // of the first subject
	text     string
	subjects []string
	more     int
}

// note adds a text about a subject, or with the subject "" about the file.
func (n *notes) note(line int, text, subject string) {
	g := n.byText[text]
	switch {
	case g != nil: // the text has its group already
	case len(n.groups) == maxNotes:
		n.dropped++
		return
	default:
		if n.byText == nil {
			n.byText = map[string]*group{}
		}
		g = &group{line: line, text: text}
		n.groups, n.byText[text] = append(n.groups, g), g
	}
	if len(g.subjects) == maxSubjects {
		g.more++
	} else if subject != "" {
		g.subjects = append(g.subjects, subject)
	}
}

func (n *notes) leaveOut(line int, why, subject string) { n.note(line, "left out ("+why+")", subject) }

// miss is like leaveOut, for something that programs will miss. It begins another note in place of "and 3 more".
func (n *notes) miss(line int, why, subject string) {
	text := "left out (" + why + ")"
	if g := n.byText[text]; g != nil && len(g.subjects) == maxSubjects && len(n.groups) < maxNotes/2 { // other texts need room too
		delete(n.byText, text)
	}
	n.note(line, text, subject)
}

// remarks returns the notes ordered by line.
func (n *notes) remarks() (all []Remark) {
	for _, g := range n.groups {
		text := g.text
		if len(g.subjects) > 0 {
			text += ": " + strings.Join(g.subjects, ", ")
		}
		if g.more > 0 {
			text += fmt.Sprintf(" and %d more", g.more)
		}
		all = append(all, Remark{g.line, text})
	}
	slices.SortStableFunc(all, func(a, b Remark) int { return cmp.Compare(a.Line, b.Line) })
	if n.dropped > 0 {
		all = append(all, Remark{0, fmt.Sprintf("and %d more notes", n.dropped)})
	}
	return all
}
