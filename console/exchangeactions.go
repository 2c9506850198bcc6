package console

import (
	"bytes"
	"encoding/hex"
	"errors"
	"net/url"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/table"
)

func exchangePath(exchange string) string { return Path + "exchanges/" + words.Path(exchange) }

// exchangeOffers returns the buttons on the page of an exchange.
func exchangeOffers(c *caller, e *client.ExchangeInfo) []offer {
	var names []string
	if !e.Internal && !status.IsSNSTopic(e) { // the form would bypass filters and envelopes
		names = append(names, "publish")
	}
	names = append(names, "bind")
	if !e.Standard {
		names = append(names, "exchange-delete")
	}
	return c.offers(url.Values{"exchange": {e.Name}}, names...)
}

var exchangeTypes = []client.ExchangeType{client.ExchangeDirect, client.ExchangeFanout, client.ExchangeTopic, client.ExchangeHeaders, client.ExchangeConsistentHash}

func parseExchangeType(text string) (client.ExchangeType, error) {
	for _, x := range exchangeTypes {
		if x.String() == text {
			return x, nil
		}
	}
	return 0, errors.New("there is no such type")
}

func askNewExchange(*task) (*form.Form, error) {
	kind := form.Field{Name: "type", Label: "Type", Kind: form.Choice, Value: client.ExchangeDirect.String(),
		Help: "which bindings match: those with the key, all, those with a pattern of the key, by headers, or one by a hash of the key"}
	for _, x := range exchangeTypes {
		kind.Choices = append(kind.Choices, form.Options(x.String())...)
	}
	f := &form.Form{Title: "New exchange", Text: "An exchange gives a message to the queues whose bindings match it.", Submit: "Create"}
	return f.Add(nameField("exchange", "Name", "shop"), kind).Fold("More options",
		form.Field{Name: "memory", Label: "In memory", Kind: form.Switch, Help: "it can be bound to memory queues, and only to those"},
		form.Field{Name: "alternate", Label: "Alternate", Help: "an exchange that gets the messages which match no binding"},
		form.Field{Name: "hash-header", Label: "Hash header", Help: "a header that x-consistent-hash hashes in place of the routing key"},
		form.Field{Name: "hash-property", Label: "Hash property", Help: "or a property: correlation_id, message_id or timestamp"},
		form.Field{Name: "auto-delete", Label: "Auto delete", Kind: form.Switch, Help: "it ends with its last binding"},
		form.Field{Name: "internal", Label: "Internal", Kind: form.Switch, Help: "only other exchanges can route to it"},
		form.Field{Name: "delayed", Label: "Delayed", Kind: form.Switch, Help: "the header x-delay of an AMQP message delays it"}), nil
}

func createExchange(t *task) (outcome, error) {
	name := t.name("exchange")
	e := client.Exchange{Type: form.Parse(t.Input, "type", parseExchangeType), AutoDelete: t.On("auto-delete"), Internal: t.On("internal"), Delayed: t.On("delayed"),
		HashHeader: t.Text("hash-header"), HashProperty: t.Text("hash-property"), Labels: t.nameLabels(name)}
	if t.On("memory") {
		e.Durability = new(client.DurabilityMemory)
	}
	if t.Text("alternate") != "" {
		e.Alternate = t.name("alternate")
	}
	if err := t.Err(); err != nil {
		return outcome{}, err
	}
	found, err := t.conn.CreateExchange(t.ctx, name, e)
	if err == nil && found != client.Created {
		return outcome{}, t.Wrong("exchange", "an exchange with this name exists already")
	}
	return done("The exchange " + t.by.title(name) + " is created.").at(exchangePath(name)), err
}

func askDeleteExchange(t *task) (*form.Form, error) {
	e, err := t.conn.Exchange(t.ctx, t.Text("exchange"))
	f := &form.Form{Title: "Delete the exchange " + t.by.title(e.Name) + " permanently?", Text: "Queues and their messages stay.",
		Loss: "This permanently deletes the exchange, its " + plural(e.Bindings, "binding") + ", and all bindings to it."}
	return f.Add(t.typedField(e.Name)), err
}

func deleteExchange(t *task) (outcome, error) {
	name := t.Text("exchange")
	if err := t.confirmed(name); err != nil {
		return outcome{}, err
	}
	return done("The exchange " + t.by.title(name) + " is deleted.").at(Path + "exchanges"), t.conn.DeleteExchange(t.ctx, name)
}

// mayBind reports whether the user has the rights on both ends of a binding. For an end that is not named yet, any will do.
func mayBind(c *caller, on url.Values) bool {
	users := c.console.o.Users
	if users == nil {
		return true
	}
	may := func(verb access.Verb, name string) bool {
		if name == "" {
			return users.Rules().MaySome(c.principal.User, verb)
		}
		return c.may(verb, name)
	}
	return may(access.Consume, on.Get("exchange")) && may(access.Bind, on.Get("destination"))
}

// bindable returns the first queues that the user may bind to an exchange, from the vhost of the exchange.
func (c *caller) bindable(exchange string) (names []string) {
	const namesMax = 1000
	s, users := c.sampler.last(), c.console.o.Users
	if s == nil {
		return nil
	}
	for _, q := range s.queues {
		if len(names) < namesMax && !q.IsDeadLetters() && q.Topic == "" && vhost.Of(q.Name) == vhost.Of(exchange) &&
			(users == nil || users.Rules().MayBind(c.principal.User, exchange, q.Name)) {
			names = append(names, q.Name)
		}
	}
	return names
}

const snsBindingNote = "A binding that is made here is no SNS subscription: its queue gets every message raw, whatever the key, and SNS does not list it. " +
	"To subscribe a queue, use Subscribe of SNS: aws sns subscribe, with --protocol sqs and the endpoint of FerryMQ."

// isSNSTopic reports whether the user can see that an exchange is a topic of SNS.
func (t *task) isSNSTopic(exchange string) bool {
	if !t.by.may(access.Any, exchange) {
		return false
	}
	e, err := t.conn.Exchange(t.ctx, exchange)
	return err == nil && status.IsSNSTopic(&e)
}

func askBinding(t *task) (*form.Form, error) {
	to := nameField("destination", "To", "orders")
	f := &form.Form{Title: "Bind", Text: "A binding passes the messages that match it from an exchange to a queue.", Submit: "Bind"}
	if exchange := t.Text("exchange"); exchange != "" {
		to.Listed, to.Placeholder = t.by.bindable(exchange), "choose a queue, or type a name"
		if t.isSNSTopic(exchange) {
			f.Text = snsBindingNote
		}
	}
	return f.Add(nameField("exchange", "From the exchange", "amq.topic"), to,
		form.Field{Name: "key", Label: "Routing key", Help: "for a topic exchange, * matches one word and # any number of words; for x-consistent-hash, a weight such as 1"},
		form.Field{Name: "to-exchange", Label: "To an exchange", Kind: form.Switch, Help: "the destination is an exchange, not a queue"},
		form.Field{Name: "arguments", Label: "Arguments", Kind: form.Lines, Rows: 2, Placeholder: `{"x-match": "any", "region": "eu"}`,
			Help: "for a headers exchange: the headers to compare, as a JSON object"}).Suggest(t.Input), nil
}

func bind(t *task) (outcome, error) {
	b := client.Binding{Source: t.name("exchange"), Destination: t.name("destination"), ToExchange: t.On("to-exchange"), Key: t.Text("key"),
		Arguments: form.Parse(t.Input, "arguments", parseArguments)}
	if err := t.Err(); err != nil {
		return outcome{}, err
	}
	if err := t.conn.Bind(t.ctx, b); err != nil {
		return outcome{}, err
	}
	text := t.by.title(b.Destination) + " is bound to " + t.by.title(b.Source) + "."
	if t.isSNSTopic(b.Source) { // the form on the page of a queue could not warn
		text += " This is no SNS subscription: it gets every message raw."
	}
	return done(text), nil
}

func parseArguments(text string) (table.Table, error) {
	arguments, err := table.FromJSON([]byte(text))
	if err != nil {
		return nil, inputf(`write a JSON object like {"region": "eu"} (%v)`, err)
	}
	return arguments, nil
}

// bindingValues identifies a binding. Its key and arguments are in hex, because they may be any bytes.
func bindingValues(b *client.Binding) url.Values {
	on := url.Values{"exchange": {b.Source}, "destination": {b.Destination},
		"key": {hex.EncodeToString([]byte(b.Key))}, "arguments": {hex.EncodeToString(b.Arguments)}}
	if b.ToExchange {
		on.Set("to-exchange", form.On)
	}
	return on
}

// binding reads the result of bindingValues.
func (t *task) binding() (client.Binding, error) {
	b := client.Binding{Source: t.Text("exchange"), Destination: t.Text("destination"), ToExchange: t.On("to-exchange"),
		Key: string(form.Parse(t.Input, "key", hex.DecodeString)), Arguments: form.Parse(t.Input, "arguments", hex.DecodeString)}
	return b, t.Err()
}

func mayUnbind(c *caller, on url.Values) bool {
	return c.may(access.Manage, on.Get("exchange")) || c.may(access.Manage, on.Get("destination"))
}

func askUnbind(t *task) (*form.Form, error) {
	wanted, err := t.binding()
	if err != nil {
		return nil, err
	}
	for b, err := range t.conn.Bindings(t.ctx, client.BindingFilter{Source: wanted.Source, Destination: wanted.Destination, ToExchange: wanted.ToExchange}) {
		if err != nil {
			return nil, err
		}
		if b.Key != wanted.Key || !bytes.Equal(b.Arguments, wanted.Arguments) {
			continue
		}
		f := &form.Form{Title: "Delete this binding?", Text: "An auto-delete exchange ends with its last binding.",
			Loss:  "This permanently deletes the binding. " + t.by.title(b.Destination) + " keeps its messages, and gets no more through it.",
			Items: []string{"from " + t.by.title(b.Source) + " to " + t.by.title(b.Destination)}}
		if b.Key != "" {
			f.Items = append(f.Items, "key "+shown(b.Key))
		}
		if len(b.Arguments) > 0 {
			f.Items = append(f.Items, "arguments "+shown(b.Arguments.String()))
		}
		return f, nil
	}
	return nil, inputf("this binding does not exist any more")
}

func unbind(t *task) (outcome, error) {
	b, err := t.binding()
	if err != nil {
		return outcome{}, err
	}
	source := t.by.title(b.Source) // while it exists
	existed, err := t.conn.Internal().UnbindIfBound(t.ctx, b)
	if err != nil {
		return outcome{}, err
	}
	o := done("The binding is deleted.")
	if !existed {
		o.Text = "The binding did not exist any more."
	}
	if nav(t.back.Path) != "exchanges" {
		return o, nil
	}
	if _, err := t.conn.Exchange(t.ctx, b.Source); errors.Is(err, client.ErrNotFound) { // by auto-delete, with its page
		o.Text += " The exchange " + source + " has ended with it."
		return o.at(Path + "exchanges"), nil
	}
	return o, nil
}
