package cli

import (
	"bufio"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

// parseRef reads ID or ID@PLACE, like 0-17-3@42. PLACE is the sequence of the message. With it, a
// message is changed without a query before.
func parseRef(text string) (client.MessageRef, error) {
	name, at, located := strings.Cut(text, "@")
	id, err := client.ParseMessageID(name)
	if err != nil {
		return client.MessageRef{}, usagef("%q is no message id like 0-17-3", text)
	}
	ref := client.MessageRef{ID: id}
	if located {
		if ref.Place, err = strconv.ParseUint(at, 10, 64); err != nil || ref.Place == 0 {
			return ref, usagef("%q is no message id with a place, like 0-17-3@42", text)
		}
	}
	return ref, nil
}

func parseRefs(texts []string) ([]client.MessageRef, error) {
	refs := make([]client.MessageRef, 0, len(texts))
	for _, text := range texts {
		ref, err := parseRef(text)
		if err != nil {
			return nil, err
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// refsOf returns the messages that the arguments name. "-" stands for the lines of
// standard input.
func (a *app) refsOf(args []string) ([]client.MessageRef, error) {
	if len(args) != 1 || args[0] != "-" {
		if slices.Contains(args, "-") {
			return nil, usagef("-, ids from standard input, goes without other ids")
		}
		return parseRefs(args)
	}
	var texts []string
	words := bufio.NewScanner(textfile.NewReader(a.In))
	words.Split(bufio.ScanWords) // so lines can end in any way
	for words.Scan() {
		if len(texts) == client.MaxRefs {
			return nil, usagef("standard input has more than %d ids, which is the most at a time; nothing was changed", client.MaxRefs)
		}
		texts = append(texts, words.Text())
	}
	if err := words.Err(); err != nil {
		return nil, fmt.Errorf("read ids: %w", err)
	}
	return parseRefs(texts)
}

func idsOf(refs []client.MessageRef) (ids []client.MessageID) {
	for _, ref := range refs {
		ids = append(ids, ref.ID)
	}
	return ids
}
