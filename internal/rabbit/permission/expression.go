package permission

import (
	"regexp/syntax"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// This file turns the regular expression of a permission into patterns. It spells out texts that the
// expression matches, so whatever it fails to understand gives fewer rights, never more.

const (
	maxExpressionBytes = 4 << 10
	maxSpellings       = 2 * access.MaxPatterns

	// defaultExchange is the name by which RabbitMQ checks the permission for the exchange without a name.
	defaultExchange = "amq.default"
)

// Marks in a spelling. Its other characters are printable, and stand for themselves.
const (
	markBegin   = "\x01" // ^
	markEnd     = "\x02" // $
	markRest    = "\x03" // .*
	markMore    = "\x05" // .+
	markUnknown = "\x04"
)

// Names are those that one regular expression allows in a virtual host.
type Names struct {
	Patterns  []string
	ToDefault bool // the expression matches defaultExchange
	Narrower  bool // the expression matches further names

	underscore bool // a prefix has one
}

// Translate returns patterns that cover only names that an expression matches. user is the native name.
// withRest allows patterns that end with access.Rest.
func Translate(expression string, v vhost.Name, user string, withRest bool) (g Names) {
	if expression == "" { // RabbitMQ reads it as ^$
		return g
	}
	// PCRE reads some counts in braces otherwise than Go, and matches bytes.
	if len(expression) > maxExpressionBytes || strings.Contains(expression, "{") || strings.ContainsFunc(expression, isSpecial) {
		return Names{Narrower: true}
	}
	re, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return Names{Narrower: true}
	}
	for _, text := range spell(re) {
		text, begins := strings.CutPrefix(text, markBegin)
		text, ends := strings.CutSuffix(text, markEnd)
		text, needsMore := strings.CutSuffix(text, markMore)
		text, goesOn := strings.CutSuffix(text, markRest)
		goesOn = goesOn || needsMore
		isPrefix := goesOn || !ends
		switch {
		case text == "" && (isPrefix || !begins):
			return Names{Patterns: []string{Everything(v)}, ToDefault: true}
		case text == "":
			continue
		case strings.ContainsFunc(text, isSpecial):
			g.Narrower = true
		case text == defaultExchange && !goesOn:
			g.ToDefault = true
		case isPrefix && strings.HasSuffix(text, ".") && keepsPrefix(v, text) && !strings.Contains(text, "_"):
			g.Patterns = append(g.Patterns, v.Prefix()+text+">")
			g.ToDefault = g.ToDefault || text == declaration.ReservedPrefix
		case isPrefix && (text == vhost.GeneratedPrefix || text+"-" == vhost.GeneratedPrefix):
			g.Patterns = append(g.Patterns, v.Prefix()+vhost.GeneratedPrefix+user+".*")
		case isPrefix && withRest && keepsPrefix(v, text):
			g.Patterns = append(g.Patterns, v.Prefix()+text+access.Rest)
			if !needsMore && !strings.HasSuffix(text, ".") {
				g.Patterns = append(g.Patterns, v.Map(text))
			}
			g.ToDefault = g.ToDefault || (strings.HasPrefix(defaultExchange, text) && (text != defaultExchange || !needsMore))
			g.underscore = g.underscore || strings.Contains(text, "_")
		case goesOn, isPrefix && strings.HasSuffix(text, "."):
			g.Narrower = true
		default:
			g.Patterns, g.Narrower = append(g.Patterns, v.Map(text)), g.Narrower || isPrefix
		}
		g.Narrower = g.Narrower || !begins
	}
	return g
}

func isSpecial(r rune) bool { return r < ' ' || r > '~' }

// Everything returns the pattern for all names of a virtual host.
func Everything(v vhost.Name) string { return access.AllUnder(v.Prefix()) }

// keepsPrefix reports whether the names with a prefix get native names with it. With an underscore, others do
// too: "a_b.>" covers the queue "a:b.c", and only "a_b.**" does not.
func keepsPrefix(v vhost.Name, prefix string) bool {
	return v.Map(prefix+"x") == v.Prefix()+prefix+"x"
}

// spell returns the alternatives of an expression, with markUnknown for each part that is no list of texts.
func spell(re *syntax.Regexp) (all []string) {
	switch re.Op {
	case syntax.OpEmptyMatch:
		return []string{""}
	case syntax.OpBeginText:
		return []string{markBegin}
	case syntax.OpEndText:
		return []string{markEnd}
	case syntax.OpAnyCharNotNL: // most often a dot without its backslash
		return []string{".", markUnknown}
	case syntax.OpCapture:
		return spell(re.Sub[0])
	case syntax.OpQuest:
		all = append(spell(re.Sub[0]), "")
	case syntax.OpPlus:
		if re.Sub[0].Op == syntax.OpAnyCharNotNL {
			return []string{markMore}
		}
	case syntax.OpStar:
		if re.Sub[0].Op == syntax.OpAnyCharNotNL {
			return []string{markRest}
		}
	case syntax.OpLiteral:
		if text := string(re.Rune); re.Flags&syntax.FoldCase == 0 && !strings.ContainsFunc(text, isSpecial) {
			return []string{text}
		}
	case syntax.OpCharClass: // the parser makes q[12] of q1|q2
		for i := 0; i < len(re.Rune); i += 2 {
			for r := re.Rune[i]; r <= re.Rune[i+1]; r++ {
				if isSpecial(r) {
					return []string{markUnknown}
				}
				all = append(all, string(r))
			}
		}
	case syntax.OpAlternate:
		for i := 0; i < len(re.Sub) && len(all) <= maxSpellings; i++ {
			all = append(all, spell(re.Sub[i])...)
		}
	case syntax.OpConcat:
		all = []string{""}
		for _, part := range re.Sub {
			all = joinEach(all, spell(part))
		}
	}
	if len(all) == 0 || len(all) > maxSpellings {
		return []string{markUnknown}
	}
	return all
}

// joinEach returns each head with each tail, or nil if these are too many.
func joinEach(heads, tails []string) (all []string) {
	if len(heads)*len(tails) > maxSpellings {
		return nil
	}
	for _, head := range heads {
		for _, tail := range tails {
			all = append(all, head+tail)
		}
	}
	return all
}
