package flow

import (
	"cmp"
	"fmt"
	"slices"
)

// The layout is layered. Three rules keep it readable and still:
//
//   - All that is drawn in a column has a cell of its own: a node with the labels of its edges, or the
//     passage of an edge. Edges bend only between columns, so they cross no box and no label.
//   - No size depends on a figure. Below a queue there is always space for its dead letters.
//   - Temporary queues are placed last, below the other cells of their column.

// Sizes are in pixels.
const (
	pageWidth = 1230 // single queues stand side by side up to this width
	margin    = 10
	rowGap    = 30 // below a box: for its dead letters, and the badge of the next one
	laneGap   = 12 // below a passage
	groupGap  = 30
	bendWidth = 36 // between two columns; steep edges get up to four times as much
	turnWidth = 24 // for an edge that turns back

	roomyColumns   = 7 // a group with more columns has tight bends, so that it fits a laptop
	tightBendWidth = 14

	queueWidth, queueHeight = 108, 76 // a long name makes a box wider
	hubWidthMin, hubHeight  = 96, 46  // any other node
	serviceWidthMin         = 84
	omittedWidth            = 144 // of a box that counts its missing arrows
	headingWidth            = 372
	lettersHeight           = 18 // the box of a queue's dead letters
	deadPort                = 59 // where dead letters leave a queue

	loopGap       = 12 // between the two edges of a short loop
	lineHeight    = 15
	portGap       = 5
	labelLinesMax = 3
	labelWidthMin = 48
)

// Rect is a rectangle in the picture.
type Rect struct{ X, Y, W, H int }

func (r Rect) right() int  { return r.X + r.W }
func (r Rect) bottom() int { return r.Y + r.H }

type cell struct {
	Rect
	column        int
	late          bool // it belongs to temporary queues, or to a way back
	back          bool
	before, after []tie
	wish          int // the Y that its ties ask for
}

// space returns the height of a cell with the gap below it.
func (c *cell) space() int {
	if c.H == 0 {
		return laneGap
	}
	return c.H + rowGap
}

// tie asks to place a cell at a distance below another, so that the edge between them is straight.
type tie struct {
	to    *cell
	below int
}

// column has labels from left to x, and boxes from x to right.
type column struct {
	cells          []*cell
	left, x, right int
}

// group is a set of connected nodes. Their places are relative to it.
type group struct {
	Rect
	nodes   []*node
	edges   []*edge
	loops   []*edge // see findShortLoops
	columns []column
}

// groupsOf returns the groups by vhost, and in a vhost those first that change least.
func groupsOf(nodes []*node) (all []*group) {
	seen := map[*node]bool{}
	for _, first := range nodes {
		if seen[first] {
			continue
		}
		g := &group{nodes: []*node{first}}
		seen[first] = true
		for i := 0; i < len(g.nodes); i++ {
			for _, e := range slices.Concat(g.nodes[i].in, g.nodes[i].out) {
				if n := e.other(g.nodes[i]); !seen[n] {
					seen[n], g.nodes = true, append(g.nodes, n)
				}
			}
		}
		slices.SortFunc(g.nodes, func(a, b *node) int {
			return cmp.Or(last(a.kind == folded)-last(b.kind == folded), last(a.kind != queue)-last(b.kind != queue), byName(a, b))
		})
		for _, n := range g.nodes {
			slices.SortFunc(n.out, func(a, b *edge) int { return cmp.Or(byName(a.to, b.to), cmp.Compare(a.kind, b.kind)) })
			g.edges = append(g.edges, n.out...)
		}
		g.assignColumns()
		g.findShortLoops()
		g.fillColumns()
		g.placeRows()
		g.placeLate()
		g.placeColumns()
		all = append(all, g)
	}
	slices.SortFunc(all, func(a, b *group) int {
		return cmp.Or(cmp.Compare(a.nodes[0].vhost, b.nodes[0].vhost), a.section()-b.section(), byName(a.nodes[0], b.nodes[0]))
	})
	return all
}

// last sorts true after false.
func last(b bool) int {
	if b {
		return 1
	}
	return 0
}

// section is 0 for connected queues, 1 for a single queue, 2 without a lasting queue, and 3 without anything lasting.
func (g *group) section() int {
	if kind := g.nodes[0].kind; kind != queue {
		return 2 + last(!slices.ContainsFunc(g.nodes, func(n *node) bool { return !n.late }))
	}
	return last(len(g.nodes) == 1)
}

// assignColumns puts each node to the right of its sources. In a cycle, the edge that is added last leads back.
func (g *group) assignColumns() {
	steps := g.steps()
	slices.SortStableFunc(g.edges, func(a, b *edge) int { return cmp.Or(a.order()-b.order(), steps[a.from]-steps[b.from]) })
	next, fed := map[*node][]*node{}, map[*node]bool{}
	for _, e := range g.edges {
		if (e.from.kind != folded || e.kind != dead) && !reaches(next, e.to, e.from, map[*node]bool{}) {
			next[e.from], fed[e.to] = append(next[e.from], e.to), true
		}
	}
	for range g.nodes {
		for _, n := range g.nodes {
			for _, m := range next[n] {
				m.column = max(m.column, n.column+1)
			}
		}
	}
	// A source moves up to its nearest target, and a queue to its service.
	for _, n := range slices.SortedStableFunc(slices.Values(g.nodes), func(a, b *node) int { return b.column - a.column }) {
		consumed := slices.ContainsFunc(next[n], func(m *node) bool { return m.kind == service })
		if consumed || (!fed[n] && len(next[n]) > 0) {
			n.column = slices.MinFunc(next[n], func(a, b *node) int { return a.column - b.column }).column - 1
		}
	}
}

// order says how late assignColumns adds an edge. So a loop leads back from a service to a queue, from a reply
// queue to its caller, and in a retry loop from the queue whose messages expire.
func (e *edge) order() int {
	switch {
	case e.kind == dead:
		return 3 + last(e.from.expires())
	case e.from.kind == folded:
		return 2
	}
	return last(e.from.kind == service)
}

// steps numbers the nodes in the order in which messages reach them. They begin at the schedules, and at the
// services that only publish. A loop without these begins at the service that has published first.
func (g *group) steps() map[*node]int {
	var starts []*edge
	for _, e := range g.edges {
		if e.from.kind == service || e.from.kind == schedule {
			starts = append(starts, e)
		}
	}
	fed := func(e *edge) int {
		return last(slices.ContainsFunc(e.from.in, func(in *edge) bool { return in.from.kind != folded }))
	}
	slices.SortStableFunc(starts, func(a, b *edge) int { return cmp.Or(fed(a)-fed(b), a.since.Compare(b.since)) })
	steps := map[*node]int{}
	for _, start := range starts {
		for reached := []*node{start.from}; len(reached) > 0; reached = reached[1:] {
			if n := reached[0]; steps[n] == 0 {
				steps[n] = len(steps) + 1
				for _, e := range n.out {
					reached = append(reached, e.to)
				}
			}
		}
	}
	return steps
}

// findShortLoops takes the edges from a service back to its own queue out of the layout. They are drawn beside
// the edge from that queue. One with a label needs the long way.
func (g *group) findShortLoops() {
	g.edges = slices.DeleteFunc(g.edges, func(e *edge) bool {
		consumed := slices.ContainsFunc(e.to.out, func(x *edge) bool { return x.to == e.from })
		if e.from.kind != service || !consumed || e.to.column != e.from.column-1 || len(e.label()) > 0 {
			return false
		}
		g.loops, e.to.in = append(g.loops, e), slices.DeleteFunc(e.to.in, func(x *edge) bool { return x == e })
		return true
	})
}

func reaches(next map[*node][]*node, from, to *node, seen map[*node]bool) bool {
	seen[from] = true
	return from == to || slices.ContainsFunc(next[from], func(n *node) bool { return !seen[n] && reaches(next, n, to, seen) })
}

func (e *edge) back() bool { return e.to.column <= e.from.column }

// exit returns where the edge leaves, below the top of its source.
func (e *edge) exit() int {
	switch {
	case e.kind == dead:
		return deadPort
	case e.from.forwardsLetters():
		return queueHeight / 2
	}
	return e.from.H / 2
}

func (g *group) add(c *cell) *cell {
	for len(g.columns) <= c.column {
		g.columns = append(g.columns, column{})
	}
	g.columns[c.column].cells = append(g.columns[c.column].cells, c)
	return c
}

// fillColumns makes the cells and their ties. Edges with the same label and target share their passages, and so
// do the ways back from one node.
func (g *group) fillColumns() {
	for _, n := range g.nodes {
		n.width, n.H, n.late = queueWidth, queueHeight, n.kind == folded
		switch {
		case n.kind == service:
			n.width, n.H = serviceWidthMin, hubHeight
			n.late = !slices.ContainsFunc(slices.Concat(n.in, n.out), func(e *edge) bool { return e.other(n).kind != folded })
		case n.queues == nil:
			n.width, n.H = max(hubWidthMin, widthOf(short(n.note()), labelCell)+2*padding), hubHeight
		}
		if n.kind != folded {
			n.width = max(n.width, widthOf(short(n.name), nameCell)+2*padding)
		}
		if n.dropped != nil {
			n.width, n.H = max(n.width, queueWidth), n.H+lineHeight
		}
		if n.omitted > 0 {
			n.width, n.H = max(n.width, omittedWidth), n.H+lineHeight
		}
		n.assignPorts()
		g.add(&n.cell)
	}
	for _, n := range g.nodes {
		for _, m := range g.nodes { // the queues of a column have one width
			if n.queues != nil && m.queues != nil && n.column == m.column {
				n.width = max(n.width, m.width)
			}
		}
		n.W = n.width
		if n.forwardsLetters() {
			why, key := n.letterLabels()
			n.W += padding + max(widthOf(why, labelCell), widthOf(key, labelCell))
		}
	}
	type passage struct {
		ends
		label  string
		column int
	}
	passages := map[passage]*cell{}
	for _, e := range g.edges {
		first, end, shared, late := e.from.column+1, e.to.column, passage{ends: e.ends}, e.from.late || e.to.late
		switch {
		case e.back():
			first, end, shared.to = e.to.column, e.from.column+1, nil
		case !late:
			shared.from, shared.label = nil, e.portName()
		}
		for shared.column = first; shared.column < end; shared.column++ {
			if passages[shared] == nil {
				passages[shared] = g.add(&cell{column: shared.column, late: late || e.back(), back: e.back()})
			}
			e.via = append(e.via, passages[shared])
		}
		if at, exit := &e.from.cell, e.exit(); !e.back() {
			for _, c := range append(slices.Clip(e.via), &e.to.cell) {
				if !at.late || c.late {
					c.before = append(c.before, tie{at, exit - c.H/2})
				}
				if !late {
					at.after = append(at.after, tie{c, c.H/2 - exit})
				}
				at, exit = c, 0
			}
		}
	}
}

// assignPorts spreads the arriving edges over the left side of a node, and makes it high enough for their
// labels. Edges of one kind with the same label share a port.
func (n *node) assignPorts() {
	height, shared := 0, map[string]int{}
	for _, e := range n.in {
		name := e.portName()
		e.labelled = shared[name] == 0
		if e.labelled {
			height += max(len(e.label()), 1)*lineHeight + portGap
			shared[name] = height
		}
		e.port = shared[name]
	}
	n.H = max(n.H, height+2*portGap)
	if height > 0 {
		shift := max(0, (n.H-height-n.in[0].port)/2)
		for _, e := range n.in {
			e.port += shift
		}
	}
}

func (e *edge) portName() string { return fmt.Sprint(e.kind, e.label()) }

// placeLate moves the group to the top, and adds the temporary queues and the ways back.
func (g *group) placeLate() {
	var tops []int
	for _, c := range g.columns {
		for _, x := range c.lasting() {
			tops = append(tops, x.Y-max(0, queueHeight-x.H)/2) // a temporary queue fits beside it
		}
	}
	floors, placed := make([]int, len(g.columns)), map[*cell]bool{}
	put := func(c *cell, y int) {
		if !placed[c] {
			placed[c], c.Y, floors[c.column] = true, y, max(floors[c.column], y+c.space())
		}
	}
	slices.Sort(tops)
	for _, c := range g.columns {
		for _, x := range c.lasting() {
			put(x, x.Y-tops[0])
		}
	}
	for i, c := range g.columns {
		for _, x := range c.cells {
			if !x.back {
				put(x, max(floors[i], x.mean(x.before)))
			}
		}
	}
	// A way back is a straight line below the columns that it passes. The short ones lie within the long ones.
	for _, n := range slices.SortedStableFunc(slices.Values(g.nodes), func(a, b *node) int { return len(a.wayBack()) - len(b.wayBack()) }) {
		if via := n.wayBack(); len(via) > 0 {
			y := slices.Max(floors[via[0].column : n.column+1])
			for _, e := range n.out {
				for _, c := range e.via {
					put(c, y)
				}
			}
		}
	}
	g.H = max(slices.Max(floors)-laneGap, queueHeight+lettersHeight)
	for _, n := range g.nodes {
		slices.SortStableFunc(n.in, func(a, b *edge) int { return a.approach() - b.approach() })
		n.assignPorts()
	}
}

// wayBack returns the passages of the longest way back from a node.
func (n *node) wayBack() (via []*cell) {
	for _, e := range n.out {
		if e.back() && len(e.via) > len(via) {
			via = e.via
		}
	}
	return via
}

// approach returns the height from which an edge comes to its target.
func (e *edge) approach() int {
	if len(e.via) > 0 {
		return e.via[len(e.via)-1].Y
	}
	return e.from.Y + e.exit()
}

func (g *group) placeColumns() {
	labels, turns := make([]int, len(g.columns)), 0
	for _, e := range g.edges {
		width := &labels[e.to.column]
		lines := e.label()
		*width = max(*width, padding+last(len(lines) > 0 || e.from.kind == exchange || e.from.kind == topic)*labelWidthMin)
		for _, line := range lines {
			if e.to.kind != folded {
				*width = max(*width, widthOf(short(line.text), labelCell)+2*padding)
			}
		}
		if e.back() {
			turns = turnWidth
		}
	}
	left, bend := turns, bendWidth
	if slices.ContainsFunc(g.nodes, func(n *node) bool { return !n.late && n.column >= roomyColumns }) {
		bend = max(tightBendWidth, turns)
	}
	for i := range g.columns {
		c := &g.columns[i]
		c.left, c.x, c.right = left, left+labels[i], left+labels[i]
		for _, x := range c.cells {
			x.X, c.right = c.x, max(c.right, c.x+x.W)
		}
		left, g.W = c.right+min(4*bend, bend+bend*c.steepest()/200), c.right+turns
	}
}
