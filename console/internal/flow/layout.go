package flow

import (
	"cmp"
	"slices"
)

// The layout is layered. Three rules keep it readable and still:
//
//   - All that is drawn in a column has a cell of its own: a node with the labels of its edges, or the
//     passage of an edge. Edges bend only between columns, so they cross no box and no label.
//   - No size depends on a figure. The cell of a queue always has space for consumers and dead letters.
//   - Temporary queues are placed last, below the other cells of their column.

// Sizes are in pixels.
const (
	pageWidth = 1230 // single queues stand side by side up to this width
	margin    = 18
	rowGap    = 18
	groupGap  = 24
	bendWidth = 36 // between two columns
	turnWidth = 24 // for an edge that turns back

	queueWidth, queueHeight = 186, 68 // a long name makes a box wider
	sideGap, sideWidth      = 20, 146 // the boxes beside a queue
	hubWidthMin, hubHeight  = 120, 46 // any other node
	deadPort                = 55      // where dead letters leave a queue

	lineHeight    = 15
	portGap       = 5
	labelLinesMax = 3
	labelWidthMin = 60

	sweeps = 4
)

// Rect is a rectangle in the picture.
type Rect struct{ X, Y, W, H int }

func (r Rect) right() int  { return r.X + r.W }
func (r Rect) bottom() int { return r.Y + r.H }

type cell struct {
	Rect
	column        int
	late          bool // it belongs to temporary queues, or to a way back
	before, after []tie
	wish          int // the Y that its ties ask for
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
			g.edges = append(g.edges, n.out...)
		}
		g.assignColumns()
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
		return 2 + last(kind == folded)
	}
	return last(len(g.nodes) == 1)
}

// assignColumns puts each node to the right of its sources. In a cycle, the edge that is added last leads
// back: in a retry loop, that of the messages which expire.
func (g *group) assignColumns() {
	order := func(e *edge) int { return last(e.kind == dead) + last(e.kind == dead && e.from.expires()) }
	slices.SortStableFunc(g.edges, func(a, b *edge) int { return order(a) - order(b) })
	next := map[*node][]*node{}
	for _, e := range g.edges {
		if e.from.kind != folded && !reaches(next, e.to, e.from, map[*node]bool{}) {
			next[e.from] = append(next[e.from], e.to)
		}
	}
	for range g.nodes {
		for _, n := range g.nodes {
			for _, m := range next[n] {
				m.column = max(m.column, n.column+1)
			}
		}
	}
	for _, n := range g.nodes { // a source moves up to its nearest target
		if len(n.in) == 0 && len(next[n]) > 0 {
			n.column = slices.MinFunc(next[n], func(a, b *node) int { return a.column - b.column }).column - 1
		}
	}
	has := func(column int, is func(*node) bool) bool {
		return slices.ContainsFunc(g.nodes, func(n *node) bool { return n.column == column && n.kind == queue && is(n) })
	}
	for _, n := range g.nodes { // a final queue joins those of the next column, if that keeps its own column narrow
		if n.queues != nil && len(n.out) == 0 && has(n.column+1, func(*node) bool { return true }) && !has(n.column, func(m *node) bool { return len(m.out) > 0 }) {
			n.column++
		}
	}
}

func reaches(next map[*node][]*node, from, to *node, seen map[*node]bool) bool {
	seen[from] = true
	return from == to || slices.ContainsFunc(next[from], func(n *node) bool { return !seen[n] && reaches(next, n, to, seen) })
}

func (e *edge) back() bool { return e.to.column <= e.from.column }

// exit returns where the edge leaves, below the top of its source.
func (e *edge) exit() int {
	if e.kind == dead {
		return deadPort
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

// fillColumns makes the cells and their ties. Dead letters with one target share their passages.
func (g *group) fillColumns() {
	for _, n := range g.nodes {
		n.width, n.H, n.late = queueWidth, queueHeight, n.kind == folded
		if n.queues == nil {
			n.width, n.H = max(hubWidthMin, widthOf(short(n.note()), labelCell)+2*padding), hubHeight
		}
		if !n.late {
			n.width = max(n.width, widthOf(short(n.name), nameCell)+2*padding)
		}
		if n.omitted > 0 {
			n.width, n.H = max(n.width, queueWidth), n.H+lineHeight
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
		if n.W = n.width; n.queues != nil {
			why, key := n.letterLabels()
			n.W += max(sideGap+sideWidth, padding+widthOf(why, labelCell), padding+widthOf(key, labelCell))
		}
	}
	type passage struct {
		ends
		column int
	}
	passages := map[passage]*cell{}
	for _, e := range g.edges {
		first, end, shared, late := e.from.column+1, e.to.column, e.ends, e.from.late || e.to.late
		if e.back() {
			first, end = e.to.column, e.from.column+1
		}
		if e.kind == dead && !late {
			shared.from = nil
		}
		for i := first; i < end; i++ {
			if passages[passage{shared, i}] == nil {
				passages[passage{shared, i}] = g.add(&cell{column: i, late: late || e.back()})
			}
			e.via = append(e.via, passages[passage{shared, i}])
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
// labels. Edges without a label share a port with others of their kind.
func (n *node) assignPorts() {
	height, shared := 0, map[string]int{}
	for _, e := range n.in {
		lines := len(e.label())
		if e.port = shared[e.kind]; e.port == 0 || lines > 0 {
			height += max(lines, 1)*lineHeight + portGap
			if e.port = height; lines == 0 {
				shared[e.kind] = height
			}
		}
	}
	if n.H = max(n.H, height+2*portGap); height > 0 {
		shift := max(0, (n.H-height-n.in[0].port)/2)
		for _, e := range n.in {
			e.port += shift
		}
	}
}

// placeRows moves the cells of each column towards those that they are tied to, forwards and backwards in turn.
func (g *group) placeRows() {
	for range sweeps {
		for _, c := range slices.Backward(g.columns) {
			c.stack(func(c *cell) []tie { return c.after })
		}
		for _, c := range g.columns {
			c.stack(func(c *cell) []tie { return c.before })
		}
	}
	for i, c := range slices.Backward(g.columns) { // what lies between queues faces its targets
		if !slices.ContainsFunc(g.nodes, func(n *node) bool { return n.column == i && n.kind == queue }) {
			c.stack(func(c *cell) []tie { return c.after })
		}
	}
}

// placeLate moves the group to the top, and adds the ways back and the temporary queues.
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
			placed[c], c.Y, floors[c.column] = true, y, max(floors[c.column], y+c.H+rowGap)
		}
	}
	slices.Sort(tops)
	for _, c := range g.columns {
		for _, x := range c.lasting() {
			put(x, x.Y-tops[0])
		}
	}
	for _, e := range g.edges { // a way back is a straight line below the columns that it passes
		if e.back() {
			y := slices.Max(floors[e.to.column : e.from.column+1])
			for _, c := range e.via {
				put(c, y)
			}
		}
	}
	for i, c := range g.columns {
		for _, x := range c.cells {
			put(x, max(floors[i], x.mean(x.before)))
		}
	}
	g.H = max(slices.Max(floors)-rowGap, queueHeight)
	for _, n := range g.nodes {
		slices.SortStableFunc(n.in, func(a, b *edge) int { return a.approach() - b.approach() })
		n.assignPorts()
	}
}

// approach returns the height from which an edge comes to its target.
func (e *edge) approach() int {
	if len(e.via) > 0 {
		return e.via[len(e.via)-1].Y
	}
	return e.from.Y + e.exit()
}

func (c *cell) mean(ties []tie) (y int) {
	if len(ties) == 0 {
		return c.Y
	}
	for _, t := range ties {
		y += t.to.Y + t.below
	}
	return y / len(ties)
}

func (c column) lasting() []*cell {
	return slices.DeleteFunc(slices.Clone(c.cells), func(x *cell) bool { return x.late })
}

// stack places cells as near to their wishes as possible. Cells that would overlap move as one block.
func (c column) stack(ties func(*cell) []tie) {
	cells := c.lasting()
	for _, x := range cells {
		x.wish = x.mean(ties(x))
	}
	slices.SortStableFunc(cells, func(a, b *cell) int { return cmp.Or(a.wish+a.H/2-b.wish-b.H/2, a.Y-b.Y) })
	type block struct{ sum, cells, height int } // its top is sum / cells
	var blocks []block
	for _, x := range cells {
		b := block{x.wish, 1, x.H + rowGap}
		for len(blocks) > 0 {
			above := blocks[len(blocks)-1]
			if above.sum/above.cells+above.height <= b.sum/b.cells {
				break
			}
			b, blocks = block{above.sum + b.sum - b.cells*above.height, above.cells + b.cells, above.height + b.height}, blocks[:len(blocks)-1]
		}
		blocks = append(blocks, b)
	}
	for _, b := range blocks {
		y := b.sum / b.cells
		for _, x := range cells[:b.cells] {
			x.Y, y = y, y+x.H+rowGap
		}
		cells = cells[b.cells:]
	}
}

func (g *group) placeColumns() {
	labels, turns := make([]int, len(g.columns)), 0
	for _, e := range g.edges {
		width := &labels[e.to.column]
		*width = max(*width, padding+last(e.kind == route)*labelWidthMin)
		for _, line := range e.label() {
			if !e.to.late {
				*width = max(*width, widthOf(short(line), labelCell)+padding)
			}
		}
		if e.back() {
			turns = turnWidth
		}
	}
	left := turns
	for i := range g.columns {
		c := &g.columns[i]
		c.left, c.x, c.right = left, left+labels[i], left+labels[i]
		for _, x := range c.cells {
			x.X, c.right = c.x, max(c.right, c.x+x.W)
		}
		left, g.W = c.right+bendWidth, c.right+turns
	}
}
