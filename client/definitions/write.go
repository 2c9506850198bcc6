package definitions

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Write prints a document as YAML that Read accepts. It orders each list by name and leaves out all
// defaults, so that equal definitions give equal bytes.
func Write(w io.Writer, d *Document) error {
	var parts [][]byte
	for _, s := range sections {
		value := s.write(d)
		if value == nil {
			continue
		}
		var b bytes.Buffer
		enc := yaml.NewEncoder(&b)
		enc.SetIndent(2)
		if err := errors.Join(enc.Encode(&yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{plainNode(s.key), value}}), enc.Close()); err != nil {
			return err
		}
		parts = append(parts, b.Bytes())
	}
	if len(d.Shards)+len(d.Queues)+len(d.Topics)+len(d.Exchanges)+len(d.Bindings)+len(d.Schedules)+len(d.Histories) == 0 {
		parts = append(parts, []byte("queues: []\n")) // an empty file would look like a failed export
	}
	_, err := w.Write(bytes.Join(parts, []byte("\n")))
	return err
}

// writeList returns the definitions of one kind in order, or nil if there are none.
func writeList[T any, P definition[T]](kind string, all []T, fields []field[T]) *yaml.Node {
	type named struct {
		name string
		node *yaml.Node
	}
	var items []named
	for i := range all {
		if s := P(&all[i]).subject(); s.kind == kind { // queues and subscriptions share one slice
			items = append(items, named{s.name, writeFields(&all[i], fields)})
		}
	}
	if len(items) == 0 {
		return nil
	}
	slices.SortStableFunc(items, func(a, b named) int { return strings.Compare(a.name, b.name) })
	list := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range items {
		list.Content = append(list.Content, item.node)
	}
	return list
}

func writeFields[T any](x *T, fields []field[T]) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, f := range fields {
		if value := f.write(x); value != nil {
			n.Content = append(n.Content, plainNode(f.key), value)
		}
	}
	return n
}
