package rabbitmq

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
	markRest    = "\x03" // .* or .+
	markUnknown = "\x04"
)

// grant is what one regular expression allows in a virtual host.
type grant struct {
	patterns  []string
	toDefault bool // the expression matches defaultExchange
	narrower  bool // the expression matches further names
}

// translate returns patterns that cover only names that an expression matches. user is the native name.
func translate(expression string, v vhost.Name, user string) (g grant) {
	if expression == "" { // RabbitMQ reads it as ^$
		return g
	}
	// PCRE reads some counts in braces otherwise than Go, and matches bytes.
	if len(expression) > maxExpressionBytes || strings.Contains(expression, "{") || strings.ContainsFunc(expression, isSpecial) {
		return grant{narrower: true}
	}
	re, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return grant{narrower: true}
	}
	for _, text := range spell(re) {
		text, begins := strings.CutPrefix(text, markBegin)
		text, ends := strings.CutSuffix(text, markEnd)
		text, goesOn := strings.CutSuffix(text, markRest)
		isPrefix := goesOn || !ends
		switch {
		case text == "" && (isPrefix || !begins):
			return grant{patterns: []string{everything(v)}, toDefault: true}
		case text == "":
			continue
		case strings.ContainsFunc(text, isSpecial):
			g.narrower = true
		case text == defaultExchange && !goesOn:
			g.toDefault = true
		case isPrefix && strings.HasSuffix(text, ".") && keepsPrefix(v, text):
			g.patterns = append(g.patterns, v.Prefix()+text+">")
			g.toDefault = g.toDefault || text == declaration.ReservedPrefix
		case isPrefix && (text == declaration.GeneratedPrefix || text+"-" == declaration.GeneratedPrefix):
			g.patterns = append(g.patterns, v.Prefix()+declaration.GeneratedPrefix+user+".*")
		case goesOn, isPrefix && strings.HasSuffix(text, "."):
			g.narrower = true
		default:
			g.patterns, g.narrower = append(g.patterns, v.Map(text)), g.narrower || isPrefix
		}
		g.narrower = g.narrower || !begins
	}
	return g
}

func isSpecial(r rune) bool { return r < ' ' || r > '~' }

// everything returns the pattern for all names of a virtual host.
func everything(v vhost.Name) string {
	if v == vhost.Default {
		return access.DefaultVhost
	}
	return v.Prefix() + access.All
}

// keepsPrefix reports whether only names with a prefix get native names with it. An underscore in a native
// name also stands for each character that it cannot have: "a_b.>" covers the queue "a:b.c".
func keepsPrefix(v vhost.Name, prefix string) bool {
	return !strings.Contains(prefix, "_") && v.Map(prefix+"x") == v.Prefix()+prefix+"x"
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
	case syntax.OpStar, syntax.OpPlus:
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
