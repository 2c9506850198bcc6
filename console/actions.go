package console

import (
	"net/url"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/access"
)

// action is something that a user can do. A POST to do/NAME does it, and a GET shows its form.
type action struct {
	label  string // of its button
	danger bool   // it deletes something
	// on are the values that name its object. A page gives them, and the form passes them on.
	on []string
	// names are the fields of its form in which the user names a queue or exchange.
	names []string
	// may reports whether the user is expected to have the rights. The node decides.
	may     func(c *caller, on url.Values) bool
	command func(on url.Values) *remedy.Command // that does the same
	// ask returns its form. It reads from the cluster all that the form names, so that no text of an
	// address is shown. Without ask, the button acts at once.
	ask func(t *task) (*form.Form, error)
	do  func(t *task) (outcome, error)
}

var (
	onQueue    = []string{"queue"}
	onMessages = []string{"queue", "id", "place"}
	onSchedule = []string{"target", "schedule"}
	onSource   = []string{"source", "kind"}
)

// actions has all that the console can change.
var actions = map[string]*action{
	"create": {label: "New queue", may: mayCreate, command: ferry("queue create", "queue"), ask: askNewQueue, do: createQueue,
		names: []string{"queue", "dead-letter-to", "dead-letter-exchange"}},
	"settings": {label: "Change settings", on: onQueue, may: manages("queue"), command: ferry("queue update", "queue"),
		ask: askSettings, do: changeSettings, names: []string{"dead-letter-to", "dead-letter-exchange"}},
	"pause": {label: "Pause", on: onQueue, may: manages("queue"), command: ferry("queue pause", "queue"),
		do: switchQueue("is paused.", (*client.Conn).PauseQueue)},
	"resume": {label: "Resume", on: onQueue, may: manages("queue"), command: ferry("queue resume", "queue"),
		do: switchQueue("delivers again.", (*client.Conn).ResumeQueue)},
	"breaker-open": {label: "Open the breaker", on: onQueue, may: manages("queue"), command: ferry("breaker open", "queue"),
		do: switchQueue("has an open breaker.", (*client.Conn).OpenBreaker)},
	"breaker-close": {label: "Close the breaker", on: onQueue, may: manages("queue"), command: ferry("breaker close", "queue"),
		do: switchQueue("has a closed breaker.", (*client.Conn).CloseBreaker)},
	"group-resume": {label: "Resume a group", on: onQueue, may: manages("queue"), command: ferry("group resume", "queue", "group"),
		ask: askGroup, do: resumeGroup},
	"purge": {label: "Purge", danger: true, on: onQueue, may: manages("queue"), command: ferry("queue purge", "queue"),
		ask: askPurge, do: purgeQueue},
	"delete": {label: "Delete", danger: true, on: onQueue, may: manages("queue"), command: ferry("queue delete", "queue"),
		ask: askDeleteQueue, do: deleteQueue},

	"publish": {label: "Publish a message", on: []string{"queue", "topic", "exchange"}, may: mayPublish, command: publishCommand,
		ask: askMessage, do: publishMessage},
	"message-requeue": {label: "Requeue", on: onMessages, may: manages("queue"), command: ferry("message requeue", "queue", "id"), do: requeueMessages},
	"message-now": {label: "Deliver now", on: onMessages, may: manages("queue"), command: flagged(ferry("message schedule", "queue", "id"), "--now"),
		do: deliverMessages},
	"message-return": {label: "Redrive", on: onMessages, may: mayMove, command: flagged(ferry("message move", "queue", "id"), "--reset"),
		ask: askRedriveMessages, do: redriveMessages},
	"message-move": {label: "Move", on: onMessages, may: mayMove, command: flagged(ferry("message move", "queue", "id"), "--to", "QUEUE"),
		ask: askMove, do: moveMessages, names: []string{"to"}},
	"message-edit": {label: "Edit", on: onMessages, may: mayEdit, command: flagged(ferry("message edit", "queue", "id"), "--file", "FILE"),
		ask: askBody, do: editMessage},
	"message-delete": {label: "Delete", danger: true, on: onMessages, may: manages("queue"), command: ferry("message delete", "queue", "id"),
		ask: askDeleteMessages, do: deleteMessages},
	"redrive": {label: "Redrive", on: []string{"queue", "died-in", "error"}, may: mayRedrive, ask: askRedrive, do: redrive},

	"topic-create": {label: "New topic", may: mayCreate, command: ferry("topic create", "topic"), ask: askNewTopic, do: createTopic},
	"topic-delete": {label: "Delete", danger: true, on: []string{"topic"}, may: manages("topic"), command: ferry("topic delete", "topic"),
		ask: askDeleteTopic, do: deleteTopic},
	"subscribe": {label: "New subscription", on: []string{"topic"}, may: maySubscribe, command: ferry("topic subscribe", "topic", "queue"),
		ask: askSubscription, do: subscribe},

	"exchange-create": {label: "New exchange", may: mayCreate, command: ferry("exchange create", "exchange"), ask: askNewExchange, do: createExchange,
		names: []string{"exchange", "alternate"}},
	"exchange-delete": {label: "Delete", danger: true, on: []string{"exchange"}, may: manages("exchange"), command: ferry("exchange delete", "exchange"),
		ask: askDeleteExchange, do: deleteExchange},
	"bind": {label: "Bind", may: mayBind, command: ferry("exchange bind", "exchange", "destination"), ask: askBinding, do: bind,
		names: []string{"exchange", "destination"}},
	"unbind": {label: "Delete", danger: true, on: []string{"exchange", "destination", "to-exchange", "key", "arguments"}, may: mayUnbind,
		ask: askUnbind, do: unbind},

	"keep": {label: "Keep a history", on: onSource, may: mayKeep, command: keepCommand, ask: askKeep, do: keepHistory},
	"keep-stop": {label: "Stop keeping", danger: true, on: onSource, may: mayStopKeeping, command: flagged(ferry("keep", "source"), "--stop"),
		ask: askStopKeeping, do: stopKeeping},
	"replay": {label: "Replay", on: []string{"source", "id"}, may: mayReplay, command: replayCommand, ask: askReplay, do: replay,
		names: []string{"to", "as"}},
	"replay-cancel": {label: "Cancel the replay", on: []string{"queue", "replay"}, may: manages("queue"), do: cancelReplay},

	"schedule-add": {label: "New schedule", may: mayCreate, command: newScheduleCommand, ask: askNewSchedule, do: addSchedule,
		names: []string{"target"}},
	"schedule-change": {label: "Change", on: onSchedule, may: maySchedule, command: cronCommand("update"), ask: askSchedule, do: changeSchedule},
	"schedule-run":    {label: "Run now", on: onSchedule, may: maySchedule, command: cronCommand("run"), do: runSchedule},
	"schedule-pause": {label: "Pause", on: onSchedule, may: manages("target"), command: cronCommand("pause"),
		do: switchSchedule("is paused.", client.Schedules.Pause)},
	"schedule-resume": {label: "Resume", on: onSchedule, may: maySchedule, command: cronCommand("resume"),
		do: switchSchedule("runs again.", client.Schedules.Resume)},
	"schedule-delete": {label: "Delete", danger: true, on: onSchedule, may: manages("target"), command: cronCommand("delete"),
		ask: askDeleteSchedule, do: switchSchedule("is deleted.", client.Schedules.Delete)},

	"connection-close": {label: "Close", on: []string{"connection"}, may: isAdmin, command: ferry("connection close", "connection"),
		ask: askClose, do: closeConnection},
	"transfer-leader": {label: "Move leadership", on: []string{"shard"}, may: isAdmin, command: leaderCommand, ask: askLeader, do: transferLeader},
}

func manages(value string) func(*caller, url.Values) bool {
	return func(c *caller, on url.Values) bool { return c.may(access.Manage, on.Get(value)) }
}

func mayCreate(c *caller, _ url.Values) bool { return c.managesSome() }
func isAdmin(c *caller, _ url.Values) bool   { return c.may(access.Admin, "") }

// ferry returns the command of an action. Its operands are the values with these names, or in place of
// a missing one its name in capitals.
func ferry(verb string, names ...string) func(url.Values) *remedy.Command {
	return func(on url.Values) *remedy.Command {
		var operands []string
		for _, name := range names {
			if on.Get(name) == "" {
				operands = append(operands, strings.ToUpper(name))
			} else {
				operands = append(operands, on[name]...)
			}
		}
		return remedy.Ferry(verb, operands...)
	}
}

func flagged(command func(url.Values) *remedy.Command, flag string, values ...string) func(url.Values) *remedy.Command {
	return func(on url.Values) *remedy.Command { return command(on).Flag(flag, values...) }
}

// offer is the button of an action on a page.
type offer struct {
	Name, Label string
	Danger      bool
	Asks        bool // it opens a form
	Allowed     bool // otherwise a page shows only the command
	On          url.Values
	Command     *remedy.Command
}

// offers returns the buttons of some actions on the same thing.
func (c *caller) offers(on url.Values, names ...string) (all []offer) {
	for _, name := range names {
		a := actions[name]
		all = append(all, offer{Name: name, Label: a.label, Danger: a.danger, Asks: a.ask != nil,
			Allowed: c.console.o.Write && a.may(c, on), On: on, Command: a.commandOn(on)})
	}
	return all
}

// anyAllowed reports whether a page shows one of the buttons.
func anyAllowed(all []offer) bool {
	return slices.ContainsFunc(all, func(o offer) bool { return o.Allowed })
}

func (a *action) commandOn(on url.Values) *remedy.Command {
	if a.command == nil {
		return nil
	}
	return a.command(on)
}
