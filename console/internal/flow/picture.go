package flow

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/bits"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/rivo/uniseg"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/finding"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/duration"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// The widths of a character. Names and labels have a font of fixed width, so that the server knows their size.
	nameCell, labelCell, noteCell = 7.85, 6.7, 6

	nameSize, nameSizeMin = 13, 11 // of the font of names, and in a picture that has shrunk

	padding       = 6
	headingHeight = 32
	charactersMax = 44 // of a name or key
	listedMax     = 20 // names in a tooltip, and findings in Picture.Elsewhere
)

// Scene is all that a user sees.
type Scene struct {
	Wiring
	Queues     []status.Queue    // by name, with the dead-letter queues
	Findings   []finding.Finding // not joined
	Unroutable []status.Unroutable
	Now        time.Time
	Complete   bool // a name that is not in the scene does not exist
}

// Scope is a part of a scene. Empty fields mean all of it.
type Scope struct {
	Vhost vhost.Name
	Queue string // its native name, or its name in the vhost
}

// Picture is a part of a scene. Its texts have no invisible characters, but markup is not escaped.
type Picture struct {
	Scope         // smaller than what was asked for, if that has too many boxes
	Narrowed      bool
	Width, Height int
	Headings      []Text
	Groups        []Group
	Unnamed       bool // it has a service without a name
	Excess        int  // arrows between its boxes that are left out
	Vhosts        []vhost.Name
	Cluster       []finding.Finding // of the nodes and shards, except notices
	Findings      []finding.Finding // of its queues, and the others that are about no queue
	Elsewhere     []finding.Finding // the worst of the queues that it does not show
}

// Group has connected boxes. Their places are relative to its own.
type Group struct {
	X, Y   int
	Boxes  []Box
	Arrows []Arrow
}

// Box is a rectangle with texts. Its Link is relative to the console, or "".
type Box struct {
	Rect
	ID, Class, Link, Tip string
	Texts                []Text
	Badge                *Text // says what is wrong
}

// Arrow is an SVG path with its labels.
type Arrow struct {
	Class, Path, Tip string
	Idle             bool
	Texts            []Text
}

// Text is a line that is clipped to a rectangle.
type Text struct {
	Rect
	Class, Text string
}

// Draw returns the picture of a scope. It has no groups if the scene has nothing in the scope.
func Draw(s *Scene, scope Scope) (p Picture) {
	focus := s.find(scope)
	g := newGraph(s, focus)
	nodes := p.choose(g, scope, g.ofQueue[focus])
	p.Excess = detach(nodes)
	d := drawing{Scene: s, findings: map[string][]finding.Finding{}}
	if p.Queue != "" && len(nodes) > 0 {
		d.focus = nodes[0]
	}
	for _, f := range slices.SortedStableFunc(slices.Values(s.Findings), finding.ByHarm) {
		switch n := g.ofQueue[f.Queue()]; {
		case f.Harm == finding.Critical, f.Harm == finding.Degraded && f.Queue() == "":
			p.Cluster = append(p.Cluster, f)
		case n == nil || slices.Contains(nodes, n):
			d.findings[f.Queue()], p.Findings = append(d.findings[f.Queue()], f), append(p.Findings, f)
		case len(p.Elsewhere) < listedMax:
			p.Elsewhere = append(p.Elsewhere, f)
		}
	}
	p.Cluster, p.Findings = finding.Rank(p.Cluster), finding.Rank(p.Findings)
	p.Unnamed = slices.ContainsFunc(nodes, func(n *node) bool {
		x, ok := n.info.(*program)
		return ok && x.unnamed
	})
	groups := groupsOf(nodes)
	p.pack(groups)
	for _, g := range groups {
		p.Groups = append(p.Groups, d.group(g))
	}
	return p
}

// find returns the native name of the queue of a scope, or "".
func (s *Scene) find(scope Scope) string {
	for _, name := range []string{cmp.Or(scope.Vhost, vhost.Default).Map(scope.Queue), scope.Queue} {
		if name == "" || status.Find(s.Queues, name) != nil {
			return name
		}
	}
	if i := slices.IndexFunc(s.Queues, func(q status.Queue) bool { return q.Label() == strings.TrimSpace(scope.Queue) }); i >= 0 {
		return s.Queues[i].Name
	}
	return ""
}

// choose returns the nodes to draw, and sets the scope. It narrows by traffic and names, and not by findings,
// so that the next update shows the same part.
func (p *Picture) choose(g *graph, scope Scope, focus *node) []*node {
	nodes := slices.SortedFunc(maps.Values(g.nodes), byName)
	for _, n := range nodes {
		p.Vhosts = append(p.Vhosts, n.vhost)
	}
	p.Scope, p.Vhosts = scope, slices.Compact(p.Vhosts)
	if scope.Queue == "" {
		if p.Vhost == "" && len(nodes) > nodesMax {
			p.Vhost, p.Narrowed = slices.MinFunc(nodes, byTraffic).vhost, true
		}
		nodes = slices.DeleteFunc(nodes, func(n *node) bool { return p.Vhost != "" && !n.vhost.Is(string(p.Vhost)) })
		if len(nodes) <= nodesMax {
			return nodes
		}
		dull := func(n *node) int { return 2*last(n.kind != queue) + last(len(n.in)+len(n.out) == 0) }
		focus, p.Narrowed = slices.MinFunc(nodes, func(a, b *node) int { return cmp.Or(byTraffic(a, b), dull(a)-dull(b)) }), true
	}
	if focus == nil {
		return nil
	}
	p.Scope = Scope{focus.vhost, focus.name}
	return around(focus)
}

// byTraffic sorts the busiest queue first.
func byTraffic(a, b *node) int { return cmp.Compare(b.traffic(), a.traffic()) }

// traffic ranks a queue by whether a service has lately published to it, and then by the magnitude of its totals.
// Rates would choose another queue at each update.
func (n *node) traffic() int {
	if n.kind != queue || n.queues == nil {
		return 0
	}
	const inUse = 65 // above every magnitude
	q := n.queues[0]
	rank := bits.Len64(q.Published + q.Acked)
	if slices.ContainsFunc(n.in, func(e *edge) bool { return e.from.kind == service }) {
		rank += inUse
	}
	return rank
}

// pack places groups in rows, below the heading of their vhost.
func (p *Picture) pack(groups []*group) {
	for i, g := range groups {
		v, before := g.nodes[0].vhost, groups[max(i-1, 0)]
		g.X, g.Y = margin, p.Height+groupGap
		if i == 0 || v != before.nodes[0].vhost {
			if len(p.Vhosts) > 1 || v != vhost.Default {
				p.Headings = append(p.Headings, text("heading", "vhost "+string(v), g.X, g.Y, headingWidth))
				g.Y, p.Width = g.Y+headingHeight, max(p.Width, headingWidth+2*margin)
			}
		} else if x := before.right() + groupGap; g.section() == 1 && before.section() == 1 && x+g.W+margin <= pageWidth {
			g.X, g.Y = x, before.Y
		}
		p.Width, p.Height = max(p.Width, g.right()+margin), max(p.Height, g.bottom())
	}
	p.Height += groupGap
}

// Wide reports whether the picture needs more than the usual width of a page.
func (p Picture) Wide() bool { return p.Width > pageWidth }

// MinWidth returns the width to which the picture may shrink, and stay readable.
func (p Picture) MinWidth() int { return p.Width*nameSizeMin/nameSize + 1 }

// drawing has what boxes show beside their nodes.
type drawing struct {
	*Scene
	focus    *node
	findings map[string][]finding.Finding // by queue, the worst first
}

func (d *drawing) group(g *group) Group {
	out := Group{X: g.X, Y: g.Y}
	for _, n := range g.nodes {
		b := Box{Rect: Rect{n.X, n.Y, n.width, n.H}, ID: n.kind + "-" + url.QueryEscape(n.native), Class: n.kind, Tip: visible.Lines(n.name + " in vhost " + string(n.vhost))}
		var letters []Box
		if n.queues == nil {
			d.hub(&b, n)
		} else {
			letters = d.queue(&b, n)
		}
		if n.omitted > 0 {
			b.write("note", words.Plural(n.omitted, "arrow")+" not shown")
		}
		if n == d.focus {
			b.Class += " focus"
		}
		out.Boxes = append(append(out.Boxes, b), letters...)
	}
	for _, e := range g.edges {
		out.Arrows = append(out.Arrows, g.arrow(e))
	}
	for _, e := range g.loops {
		out.Arrows = append(out.Arrows, g.shortLoop(e))
	}
	return out
}

// hub fills the box of a service, schedule, topic or exchange, or of a name that the scene does not have.
func (d *drawing) hub(b *Box, n *node) {
	if n.dropped != nil {
		b.Link = cmp.Or(n.dropped.Page, "dead#drops")
		b.mark(status.State{Text: "unroutable", Class: finding.Notice.Label().Class})
	}
	switch x := n.info.(type) {
	case *client.ExchangeInfo:
		b.Link = "exchanges/" + words.Path(x.Name)
		if x.Bindings == 0 && x.Alternate == "" && len(n.out) == 0 {
			s := status.State{Text: "no bindings", Class: status.Notice}
			if status.IsSNSTopic(x) {
				s.Text = "no subscriptions"
			}
			if len(n.in) > 0 {
				s.Class = status.Blocked
			}
			b.mark(s)
		}
	case *program:
		b.Tip = tip(sorted(x.members))
		if len(n.in) > 0 {
			b.Link = "queues/" + words.Path(n.in[0].from.queues[0].Name) + "#consumers"
		}
	case *client.TopicInfo:
		b.Link = "topics/" + words.Path(x.Name)
	case *client.ScheduleInfo:
		b.Link = "schedules?target=" + url.QueryEscape(x.Target)
		if x.Stopped || x.Refused != "" {
			b.mark(status.State{Text: "cannot publish", Class: finding.Lost.Label().Class})
		} else if x.Paused {
			b.mark(status.OfQueue(health.Paused))
		}
	default:
		if _, standard := api.StandardExchange(n.name); standard && n.dropped == nil {
			b.Link = "exchanges/" + words.Path(n.native)
		} else if d.Complete && n.name != "" && n.name != api.HiddenName {
			b.mark(status.State{Text: "does not exist", Class: status.Urgent})
		}
	}
	b.Tip += "\n" + visible.Lines(n.note())
	b.write("name", cmp.Or(n.name, "(default)"))
	b.write("note", n.note())
	if n.dropped != nil {
		b.write("note", amount(n.dropped.Messages)+" dropped")
	}
}

// note returns the line below the name of a hub.
func (n *node) note() string {
	switch x := n.info.(type) {
	case *client.ExchangeInfo:
		if status.IsSNSTopic(x) {
			return "SNS topic"
		}
		return strings.TrimPrefix(x.Type.String(), "x-") + " exchange"
	case *program:
		return x.note()
	case *client.ScheduleInfo:
		return cmp.Or(x.Cron, "every "+duration.Format(x.Every))
	}
	if n.kind == unroutable {
		return "no match"
	}
	return n.kind
}

// queue fills the box of a queue or of folded queues, and returns the box of its dead letters, if it has any.
func (d *drawing) queue(b *Box, n *node) []Box {
	var (
		backlog, letters uint64
		in, out          float32
		names            []string
	)
	first := n.queues[0]
	for _, q := range n.queues {
		backlog, in, out, names = backlog+q.Backlog(), in+q.In, out+q.Left, append(names, q.Label())
		if l := status.Find(d.Queues, q.DeadLetter); l != nil {
			letters += l.Letters()
		}
		for _, f := range d.findings[q.Name] {
			b.mark(f.Badge(q))
		}
	}
	lettersLink := "dead/" + words.Path(first.DeadLetter)
	b.Link = "queues/" + words.Path(first.Name)
	if n.kind == folded {
		b.Tip = tip(names)
		b.write("count", amount(uint64(len(n.queues)))+" temporary")
	} else {
		b.write("name", n.name)
	}
	if len(n.queues) > 1 {
		b.Link, lettersLink = "queues?vhost="+url.QueryEscape(string(n.vhost)), "dead"
		if len(n.in) > 0 && n.in[0].from.kind == exchange {
			b.Link = "exchanges/" + words.Path(n.in[0].from.native)
		}
	}
	switch {
	case first.IsDelayQueue():
		b.write("figure", amount(backlog)+" delayed")
	case backlog == 1:
		b.write("figure", "1 message")
	default:
		b.write("figure", amount(backlog)+" messages")
	}
	if first.Rated {
		b.write("note", "in "+rate(in)+"/s")
		b.write("note", "out "+rate(out)+"/s")
	} else {
		b.write("note", "no rates yet")
	}
	if letters == 0 {
		return nil
	}
	l := Box{Rect: Rect{b.X, b.bottom(), b.W, lettersHeight}, ID: "dead-" + b.ID, Class: "letters " + finding.Dead.Label().Class, Link: lettersLink}
	line := words.Plural(letters, "dead letter")
	if letters >= 1000 {
		line = amount(letters) + " dead"
	}
	l.Texts = []Text{text("note", line, l.X+padding, l.Y+1, l.W-2*padding)}
	return []Box{l}
}

// amount returns a count in at most five characters.
func amount(n uint64) string {
	if n < 10_000 {
		return words.Count(n)
	}
	units := "kMGTPE"
	for n /= 1000; n >= 1000; n /= 1000 {
		units = units[1:]
	}
	return words.Count(n) + units[:1]
}

// rate returns a rate in at most four characters.
func rate(perSecond float32) string {
	switch {
	case perSecond < 999:
		return words.Rate(perSecond)
	case perSecond < 9950:
		return fmt.Sprintf("%.1fk", perSecond/1000)
	}
	return fmt.Sprintf("%.0fk", perSecond/1000)
}

// write adds a line, and centres all lines in the height of the box.
func (b *Box) write(class, line string) {
	b.Texts = append(b.Texts, text(class, short(line), b.X+padding, 0, b.W-2*padding))
	step := min(lineHeight+2, (b.H-14)/len(b.Texts))
	for i := range b.Texts {
		b.Texts[i].Y = b.Y + (b.H-(len(b.Texts)-1)*step-lineHeight)/2 + i*step
	}
}

// mark gives a box a badge on its top edge, unless it has one.
func (b *Box) mark(s status.State) {
	if w := min(b.W, widthOf(s.Text, noteCell)+2*padding); b.Badge == nil {
		b.Class += " marked " + s.Class
		b.Badge = &Text{Rect{b.right() - w - min(padding, (b.W-w)/2), b.Y - 9, w, lineHeight}, "badge", s.Text}
	}
}

func (g *group) arrow(e *edge) Arrow {
	from, to := e.from, e.to
	a := Arrow{Class: e.kind, Idle: e.idle, Tip: tip(slices.Concat(e.through, e.keys))}
	if e.back() && e.kind == route {
		a.Class = back
	}
	x, y := g.columns[from.column].right, from.Y+e.exit()
	a.Path = fmt.Sprintf("M%d %d H%d", from.X+from.width, y, x)
	// run bends to a point, and continues level to end. A bend to the same x is a turn.
	run := func(nextX, nextY, end int) {
		control := (x+nextX)/2 + last(x == nextX)*cmp.Compare(nextX, end)*turnWidth
		a.Path += fmt.Sprintf(" C%d %d %d %d %d %d H%d", control, y, control, nextY, nextX, nextY, end)
		x, y = end, nextY
	}
	for i, c := range e.via {
		if e.back() {
			c = e.via[len(e.via)-1-i]
			run(g.columns[c.column].right, c.Y, g.columns[c.column].left)
		} else {
			run(g.columns[c.column].left, c.Y, g.columns[c.column].right)
		}
	}
	left := g.columns[to.column].left
	run(left, to.Y+e.port, to.X)
	if lines := e.label(); e.labelled {
		for i, line := range lines {
			a.Texts = append(a.Texts, text(line.class, short(line.text), left+2, y-1-(len(lines)-i)*lineHeight, to.X-left-padding))
		}
	}
	if e == from.letterEdge() {
		x, y := from.X+from.width+padding, from.Y+deadPort
		why, key := from.letterLabels()
		a.Tip = visible.Lines(from.queues[0].Rules.DeadLetterRoute.Key)
		a.Texts = append(a.Texts, text("note", why, x, y-1-lineHeight, from.right()-x), text("label", key, x, y+2, from.right()-x))
	}
	return a
}

// shortLoop returns the arrow from a service back to the queue on its left.
func (g *group) shortLoop(e *edge) Arrow {
	from, to := e.from, e.to
	left, right := g.columns[from.column].left, g.columns[to.column].right+padding // the head has a level piece
	y, endY, control := from.Y+from.H/2-loopGap, to.Y+queueHeight/2-loopGap, (left+right)/2
	return Arrow{Class: back, Path: fmt.Sprintf("M%d %d H%d C%d %d %d %d %d %d H%d", from.X, y, left, control, y, control, endY, right, endY, to.X+to.width)}
}

// letterEdge returns the edge of a queue's dead letters, or nil. Of folded queues, it returns the first.
func (n *node) letterEdge() *edge {
	if i := slices.IndexFunc(n.out, func(e *edge) bool { return e.kind == dead }); i >= 0 {
		return n.out[i]
	}
	return nil
}

func (n *node) forwardsLetters() bool { return n.letterEdge() != nil }

// letterLabels returns the lines above and below the arrow of a queue's dead letters.
func (n *node) letterLabels() (why, key string) {
	q := n.queues[0]
	why = "dead letters"
	if n.expires() {
		why = "dead or expired (" + duration.Format(q.Settings.TTL) + ")"
	}
	if r := q.Rules.DeadLetterRoute; r.Key != "" && r.Exchange != "" && keyOf(n.letterEdge().to, client.Binding{Key: r.Key}) != "" {
		key = "key " + short(r.Key)
	}
	return why, key
}

// expires reports whether the messages of a queue become dead letters after a time.
func (n *node) expires() bool {
	return n.queues[0].Settings.TTL > 0 && n.queues[0].Settings.ExpiredDead
}

// labelLine is a line of a label, with its class in the style sheet.
type labelLine struct{ class, text string }

// label returns the lines above the end of an edge.
func (e *edge) label() (lines []labelLine) {
	keys := firstOf(e.keys, labelLinesMax)
	switch {
	case e.stopped:
		keys = []string{"(stopped)"}
	case len(e.keys) > 1 && e.to.kind == folded:
		keys = []string{words.Plural(len(e.keys), "key")}
	}
	for _, name := range firstOf(e.through, labelLinesMax) {
		lines = append(lines, labelLine{"through", name})
	}
	for _, key := range keys {
		lines = append(lines, labelLine{"label", key})
	}
	return lines
}

// firstOf returns at most n lines, of which the last counts those that are left out.
func firstOf(lines []string, n int) []string {
	if len(lines) <= n {
		return lines
	}
	return append(slices.Clip(lines[:n-1]), "and "+words.Count(len(lines)-n+1)+" more")
}

func tip(lines []string) string { return visible.Lines(strings.Join(firstOf(lines, listedMax), "\n")) }

func widthOf(s string, cell float64) int {
	return int(math.Ceil(float64(uniseg.StringWidth(visible.Line(s))) * cell))
}

// cellOf returns the width of a character in a class of text.
func cellOf(class string) float64 {
	switch class {
	case "name", "heading":
		return nameCell
	case "note":
		return noteCell
	}
	return labelCell
}

// text returns a line that fits a width.
func text(class, s string, x, y, width int) Text {
	return Text{Rect{x, y, width, lineHeight}, class, cut(s, int(float64(width)/cellOf(class)+0.01))}
}

// short returns a name or key as the picture shows it everywhere.
func short(s string) string { return cut(s, charactersMax) }

// cut removes the middle of a long line, like words.Name. A wide character counts twice.
func cut(s string, fit int) string {
	s = visible.Line(s)
	if all := uniseg.StringWidth(s); all > fit {
		head, tail, at := "", "", 0
		for g := uniseg.NewGraphemes(s); g.Next(); at += g.Width() {
			if at+g.Width() <= fit/2 {
				head += g.Str()
			} else if all-at < fit-fit/2 {
				tail += g.Str()
			}
		}
		s = head + "…" + tail
	}
	return s
}
