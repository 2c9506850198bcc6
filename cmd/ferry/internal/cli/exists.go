package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
)

func ifMissingFlag(c *cobra.Command) *bool {
	return c.Flags().Bool("if-missing", false, "if it exists with other settings, leave it as it is and succeed")
}

// created prints whether the queue, topic or subscription was created or existed.
func (a *app) created(kind, name string, found client.Creation) error {
	if found == client.Created {
		return a.done(kind, name, "created")
	}
	others := found == client.ExistedWithOtherSettings
	if a.json() {
		return printJSON(a.Out, map[string]any{kind: name, "done": "exists", "other_settings": others})
	}
	if others {
		return a.done(kind, name, "exists, with other settings")
	}
	return a.done(kind, name, "exists")
}

// existsHelp adds advice to the error about a queue, topic or subscription that
// exists with other settings, or with another filter or topic.
func existsHelp(err error, kind, name string) error {
	switch {
	case errors.Is(err, client.ErrOtherSettings) && strings.Contains(detailOf(err), "durability"): // no update helps
		return fmt.Errorf("%w; choose another name, or accept it with --if-missing", err)
	case errors.Is(err, client.ErrOtherSettings) && kind == "topic":
		return fmt.Errorf("%w; `%v` shows them, --if-missing accepts them", err, remedy.Ferry("topic show", name))
	case errors.Is(err, client.ErrOtherSettings):
		return fmt.Errorf("%w; `%v` shows them, `%v` changes them, --if-missing accepts them", err, remedy.Ferry("queue show", name), remedy.Ferry("queue update", name))
	case errors.Is(err, client.ErrOtherFilter):
		return fmt.Errorf("%w; this cannot be changed: subscribe another queue, or first delete this one and its messages permanently by `%v`", err, remedy.Ferry("queue delete", name))
	case errors.Is(err, client.ErrOtherTopic), errors.Is(err, client.ErrPlainQueue):
		return fmt.Errorf("%w; subscribe a queue with another name", err)
	}
	return err
}
