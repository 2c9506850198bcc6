package api

import (
	"fmt"
	"unicode/utf8"
)

// Limits of labels. They belong to the machine version.
const (
	MaxLabels          = 256      // of a queue
	MaxLabelNameBytes  = 1024     // of one name
	MaxLabelBytes      = 32 << 10 // names and values of a queue
	MaxShardLabelBytes = 64 << 20 // names and values of a shard, and LabelOverheadBytes for each label
	LabelOverheadBytes = 32
)

// Label is a named text of a queue. The broker stores it, and only doors interpret it.
type Label struct {
	Name  string
	Value string `body:"required"`
}

// QueueOptions are the properties of a queue from machine version 3 on. Unlike QueueSettings, which an
// update replaces wholly, they change only when a command names them.
type QueueOptions struct {
	Labels           []Label
	DeadLetterTarget string `body:"required"` // the queue to which dead letters are moved; "": none
	Rules            QueueRules
}

// IsZero reports whether no option is set.
func (o *QueueOptions) IsZero() bool {
	return len(o.Labels) == 0 && o.DeadLetterTarget == "" && o.Rules == QueueRules{}
}

// OptionsChange names the options of a queue that change. Removals come first. A dead-letter target and a
// dead-letter route replace each other.
type OptionsChange struct {
	Set          QueueOptions // a zero field stays as it is, and so do other labels
	RemoveLabels []string
	RemoveTarget bool `body:"required"`
	RemoveRules  RuleSet
}

// IsZero reports whether the change names nothing.
func (c *OptionsChange) IsZero() bool {
	return c.Set.IsZero() && len(c.RemoveLabels) == 0 && !c.RemoveTarget && c.RemoveRules == 0
}

// NamesDispatchQuota reports whether the change sets or removes DispatchQuota.
func (c *OptionsChange) NamesDispatchQuota() bool {
	return c.Set.Rules.DispatchQuota != Rate{} || c.RemoveRules&RuleDispatchQuota != 0
}

// Fault returns CodeInvalid or CodeTooLarge with a text if no queue could accept the change, or else
// CodeOK. The texts are in results, so they change only with the machine version.
func (c *OptionsChange) Fault() (Code, string) {
	removed := make([]Label, min(len(c.RemoveLabels), MaxLabels+1))
	for i := range removed {
		removed[i].Name = c.RemoveLabels[i]
	}
	for _, labels := range [...][]Label{c.Set.Labels, removed} {
		if code, text := LabelsFault(labels); code != CodeOK {
			return code, text
		}
	}
	if len(c.Set.DeadLetterTarget) > MaxNameBytes {
		return CodeInvalid, fmt.Sprintf("the name of the dead-letter target is longer than %d bytes", MaxNameBytes)
	}
	if unknown := c.RemoveRules &^ allRules; unknown != 0 {
		return CodeInvalid, fmt.Sprintf("the change removes unknown options (bits %#x)", uint32(unknown))
	}
	if fault := c.Set.Rules.Fault(); fault != "" {
		return CodeInvalid, fault
	}
	if c.Set.DeadLetterTarget != "" && c.Set.Rules.DeadLetterRoute.Set {
		return CodeInvalid, "a queue has either a dead-letter target or a dead-letter exchange"
	}
	return CodeOK, ""
}

// LabelsFault is like OptionsChange.Fault, for the labels of one queue.
func LabelsFault(labels []Label) (Code, string) {
	if len(labels) > MaxLabels {
		return CodeTooLarge, fmt.Sprintf("a queue can have at most %d labels", MaxLabels)
	}
	if n := LabelBytes(labels); n > MaxLabelBytes {
		return CodeTooLarge, fmt.Sprintf("the labels have %d bytes, and a queue can have at most %d", n, MaxLabelBytes)
	}
	for _, l := range labels {
		switch {
		case l.Name == "" || len(l.Name) > MaxLabelNameBytes:
			return CodeInvalid, fmt.Sprintf("the name of a label must have 1 to %d bytes", MaxLabelNameBytes)
		case !utf8.ValidString(l.Name) || !utf8.ValidString(l.Value):
			return CodeInvalid, "the name or the value of a label is not UTF-8"
		}
	}
	return CodeOK, ""
}

// LabelBytes returns the size of the names and values.
func LabelBytes(labels []Label) (n int) {
	for _, l := range labels {
		n += len(l.Name) + len(l.Value)
	}
	return n
}
