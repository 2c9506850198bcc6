package top

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	anyWidth = math.MaxInt
	// nameWidthMin is the room for names for which columns are left out.
	nameWidthMin = 16
	gap          = "  "
	ellipsis     = ".."
)

// summary returns the line with the time and the nodes. Unhealthy nodes come first, because a narrow
// terminal cuts off the end.
func summary(f *view.Top) string {
	text := f.Time.Format(time.TimeOnly)
	if !f.Answered {
		return text
	}
	var unhealthy, healthy []string
	for _, n := range f.Nodes {
		switch {
		case !n.Healthy:
			unhealthy = append(unhealthy, n.Name+" unhealthy")
		case n.Leads > 0:
			healthy = append(healthy, n.Name+" leader")
		default:
			healthy = append(healthy, n.Name)
		}
	}
	return fmt.Sprintf("%s  %s  %d of %s healthy: %s", text, api.Count(len(f.Queues), "queue"),
		len(healthy), api.Count(len(f.Nodes), "node"), strings.Join(append(unhealthy, healthy...), ", "))
}

// filled is a column with the texts of its rows.
type filled struct {
	column
	cells []string
}

func (c *filled) width() int { return max(len(c.head), longest(c.cells)) }

func longest(texts []string) (n int) {
	for _, text := range texts {
		n = max(n, len(text))
	}
	return n
}

// table returns the head, the total, and a line for each queue. To fit the width it shortens heads,
// leaves out columns except that of the order, and shortens names.
func table(total view.TopFigures, queues []view.TopQueue, width int, order string) []string {
	rows := append([]view.TopQueue{{Name: "(total)", TopFigures: total}}, queues...)
	names := []string{"NAME"}
	for _, q := range rows {
		names = append(names, printable(cmp.Or(q.Title, q.Name)))
	}
	var shown []filled
	for _, c := range columns {
		cells := make([]string, len(rows))
		for i := range rows {
			cells[i] = c.text(&rows[i])
		}
		shown = append(shown, filled{c, cells})
	}
	shown = fit(shown, width, longest(names), order)
	nameWidth := max(1, min(longest(names), width-widthOf(shown)))
	lines := make([]string, len(names))
	for i, name := range names {
		lines[i] = fmt.Sprintf("%-*s", nameWidth, shorten(name, nameWidth))
	}
	for _, c := range shown {
		format, width := gap+"%*s", c.width()
		if c.value == nil {
			format, width = gap+"%-*s", 0 // words are in the last column
		}
		for i, cell := range append([]string{c.head}, c.cells...) {
			lines[i] = strings.TrimRight(lines[i]+fmt.Sprintf(format, width, cell), " ")
		}
	}
	return lines
}

// fit returns the columns that leave room for the names.
func fit(shown []filled, width, nameWidth int, order string) []filled {
	if widthOf(shown) > width-nameWidth {
		for i := range shown {
			shown[i].head = shown[i].short
		}
	}
	rank := func(c filled) int {
		if c.order == order {
			return math.MaxInt
		}
		return c.rank
	}
	for len(shown) > 1 && widthOf(shown) > width-min(nameWidth, max(nameWidthMin, width/5)) {
		least := slices.MinFunc(shown, func(a, b filled) int { return cmp.Compare(rank(a), rank(b)) })
		shown = slices.DeleteFunc(shown, func(c filled) bool { return c.head == least.head })
	}
	return shown
}

func widthOf(shown []filled) (width int) {
	for i := range shown {
		width += len(gap) + shown[i].width()
	}
	return width
}

// shorten leaves out the middle of a name, because long names often differ only at their end.
func shorten(name string, width int) string {
	kept := width - len(ellipsis)
	switch {
	case len(name) <= width:
		return name
	case kept < 2:
		return name[:width]
	}
	return name[:kept/2] + ellipsis + name[len(name)-(kept-kept/2):]
}

// printable escapes all but printable ASCII, of which valid names consist. So no text of a node moves
// the cursor, and each byte takes one cell.
func printable(text string) string {
	var b strings.Builder
	for _, r := range text {
		if r >= ' ' && r <= '~' {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		}
	}
	return b.String()
}

// Wrap breaks a printable text into lines, at spaces where it can. width is above 0.
func Wrap(text string, width int) (lines []string) {
	for len(text) > width {
		end := strings.LastIndexByte(text[:width+1], ' ')
		if end <= 0 {
			end = width
		}
		lines, text = append(lines, text[:end]), strings.TrimLeft(text[end:], " ")
	}
	return append(lines, text)
}
