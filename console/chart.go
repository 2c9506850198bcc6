package console

import (
	"fmt"
	"html/template"
	"strconv"
	"strings"
)

// line is a line of a chart. Its class gives it a colour.
type line struct {
	Name  string
	Class string
	of    func(point) float32
}

const (
	chartWidth, chartHeight = 600, 120
	sparkWidth, sparkHeight = 100, 20
)

// present is the end of a chart that shows the latest values.
const present = "now"

// chart draws lines over time, with the highest value as the only number of the axis.
func chart(title, from, until string, points []point, text func(float32) string, lines ...line) template.HTML {
	var b strings.Builder
	most := float32(0)
	for _, p := range points {
		for _, l := range lines {
			most = max(most, l.of(p))
		}
	}
	fmt.Fprintf(&b, `<figure class="chart"><figcaption><b>%s</b>`, template.HTMLEscapeString(title))
	for _, l := range lines {
		now := ""
		if until == present && len(points) > 0 {
			now = text(l.of(points[len(points)-1]))
		}
		fmt.Fprintf(&b, `<span class="%s">%s %s</span>`, l.Class, template.HTMLEscapeString(l.Name), template.HTMLEscapeString(now))
	}
	fmt.Fprintf(&b, `</figcaption><svg viewBox="0 0 %d %d" preserveAspectRatio="none" role="img" aria-label="%s">`, chartWidth, chartHeight, template.HTMLEscapeString(title))
	for i := range 3 {
		fmt.Fprintf(&b, `<path class="grid" d="M0 %dH%d"/>`, 1+i*(chartHeight-2)/2, chartWidth)
	}
	for _, l := range lines {
		drawn := path(points, l.of, most, chartWidth, chartHeight)
		if drawn == "" {
			continue
		}
		fmt.Fprintf(&b, `<path class="area %s" d="%sV%dH0Z"/><path class="line %s" d="%s"/>`, l.Class, drawn, chartHeight, l.Class, drawn)
	}
	fmt.Fprintf(&b, `</svg><div class="axis"><span>%s</span><span>most %s</span><span>%s</span></div></figure>`, template.HTMLEscapeString(from), template.HTMLEscapeString(text(most)), template.HTMLEscapeString(until))
	return template.HTML(b.String()) // all texts are escaped above
}

// spark draws a small line without numbers, for a row of a table.
func spark(points []point, of func(point) float32) template.HTML {
	most := float32(0)
	for _, p := range points {
		most = max(most, of(p))
	}
	return template.HTML(fmt.Sprintf(`<svg class="spark" viewBox="0 0 %d %d" preserveAspectRatio="none" aria-hidden="true"><path class="line" d="%s"/></svg>`,
		sparkWidth, sparkHeight, path(points, of, most, sparkWidth, sparkHeight))) // only numbers
}

// path returns a line that ends at the right edge.
func path(points []point, of func(point) float32, most float32, width, height int) string {
	if len(points) < 2 {
		return ""
	}
	b := make([]byte, 0, 12*len(points))
	for i, p := range points {
		y := float32(height - 1)
		if most > 0 {
			y -= of(p) / most * float32(height-2)
		}
		b = appendTenths(append(b, "ML"[min(i, 1)]), float32(i)*float32(width)/float32(len(points)-1))
		b = appendTenths(append(b, ' '), y)
	}
	return string(b)
}

// appendTenths appends a coordinate with one decimal. A page of queues has 24,000 of them, for
// which fmt is too slow.
func appendTenths(b []byte, v float32) []byte {
	n := int64(max(0, v)*10 + 0.5)
	return append(strconv.AppendInt(b, n/10, 10), '.', byte('0'+n%10))
}
