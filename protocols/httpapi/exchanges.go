package httpapi

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/receivers"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

var (
	exchangeType   = checked(text("type"), checkExchangeType)
	autoDelete     = boolean("auto_delete")
	isInternal     = boolean("internal")
	isDelayed      = boolean("delayed")
	alternate      = checked(text("alternate"), checkNameOrNone)
	durability     = checked(text("durability"), func(word string) error { return settings.Durability.Check(word) })
	hashHeader     = text("hash_header")
	hashProperty   = text("hash_property")
	exchangeFields = fields{exchangeType, autoDelete, isInternal, isDelayed, alternate, durability, hashHeader, hashProperty}

	routingKey  = &field{name: "key", max: api.MaxBindingKeyBytes}
	mandatory   = boolean("mandatory") // true unless it is given
	routeParams = slices.Concat(fields{routingKey, mandatory}, messageParams)

	// A binding is named by parameters, because a DELETE has no body.
	destination   = checked(text("destination"), client.CheckName)
	toExchange    = boolean("to_exchange")
	arguments     = checked(&field{name: "arguments", max: 4 * api.MaxBindingArgumentBytes}, checkArguments)
	bindingParams = fields{destination, toExchange, routingKey, arguments}

	afterBinding      = &field{name: "after", max: 2 * api.MaxBindingArgumentBytes}
	bindingListParams = fields{afterBinding, limit}
)

func checkExchangeType(name string) error {
	if _, err := api.ParseExchangeType(name); err != nil {
		return fmt.Errorf("%s is none of direct, fanout, topic, headers, x-consistent-hash", quote(name))
	}
	return nil
}

func checkArguments(object string) error {
	_, err := table.FromJSON([]byte(object))
	return err
}

func createExchange(c *call) error {
	e := client.Exchange{AutoDelete: c.is(autoDelete), Internal: c.is(isInternal), Delayed: c.is(isDelayed), Alternate: c.text(alternate),
		HashHeader: c.text(hashHeader), HashProperty: c.text(hashProperty)}
	e.Type, _ = api.ParseExchangeType(cmp.Or(c.text(exchangeType), "direct")) // the field has checked it
	e.Durability, _ = settings.ParseExchangeDurability(c.text(durability))    // likewise
	found, err := c.conn.CreateExchange(c.Context(), c.exchange, e)
	if err != nil {
		return err
	}
	return c.created(c.exchange, found)
}

func showExchange(c *call) error {
	info, err := c.conn.Exchange(c.Context(), c.exchange)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, view.ExchangeOf(info))
}

func deleteExchange(c *call) error {
	if err := c.conn.DeleteExchange(c.Context(), c.exchange, c.deleteOptions()...); err != nil {
		return err
	}
	return c.noContent()
}

type exchangeList struct {
	Exchanges []view.Exchange `json:"exchanges"`
	More      bool            `json:"more"`
}

func listExchanges(c *call) error {
	all, more, err := page(c, c.conn.Exchanges(c.Context(), c.text(namePrefix), client.After(c.text(afterName))), view.ExchangeOf)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, exchangeList{all, more})
}

func publishToExchange(c *call) error {
	m, err := rawMessage(c)
	if err != nil {
		return err
	}
	r, err := c.conn.Route(c.Context(), client.Route{Exchange: c.exchange, Keys: []string{c.text(routingKey)}, Message: m})
	if errors.Is(err, client.ErrUnroutable) {
		if c.has(mandatory) && !c.is(mandatory) {
			return c.answer(http.StatusOK, routed{view.Routed{Exchange: c.exchange}, warned{unroutable}})
		}
		return fmt.Errorf("%w: bind a queue, or add mandatory=false to drop the message", err)
	}
	if err != nil {
		return err
	}
	v := routed{Routed: view.RoutedOf(c.exchange, r)}
	if m.DedupID != "" && c.ignoresDedupIDs(c.exchange) {
		v.Warning = ignoredDedupID
	}
	return c.answer(http.StatusOK, v)
}

// routed is the JSON of a message that an exchange has confirmed.
type routed struct {
	view.Routed
	warned
}

const unroutable = "the message reached no queue: no binding of the exchange matches it"

const ignoredDedupID = "the deduplication ID was ignored: no queue of the exchange has dedup_window_ms or unique jobs"

// maxCheckedBindings limits the queries of ignoresDedupIDs.
const maxCheckedBindings = 16

// ignoresDedupIDs reports whether no queue behind an exchange deduplicates. It is false if that is not
// known: the user may not see them all, they are too many, or a further exchange follows.
func (c *call) ignoresDedupIDs(exchange string) bool {
	return receivers.ExchangeIgnoresID(c.Context(), c.conn, exchange, maxCheckedBindings)
}

// bindingOf returns the binding that a request names.
func bindingOf(c *call) (b client.Binding, err error) {
	if !c.has(destination) {
		return b, door.Invalid("the parameter %s is missing", destination.name)
	}
	b = client.Binding{Source: c.exchange, Destination: c.text(destination), ToExchange: c.is(toExchange), Key: c.text(routingKey)}
	b.Arguments, err = table.FromJSON([]byte(cmp.Or(c.text(arguments), "{}")))
	return b, err
}

func bind(c *call) error {
	b, err := bindingOf(c)
	if err == nil {
		err = c.conn.Bind(c.Context(), b)
	}
	if err != nil {
		return err
	}
	return c.noContent()
}

func unbind(c *call) error {
	b, err := bindingOf(c)
	if err != nil {
		return err
	}
	list := func(f client.BindingFilter) iter.Seq2[client.BindingInfo, error] {
		return c.conn.Bindings(c.Context(), f)
	}
	switch existed, err := c.conn.Internal().UnbindIfBound(c.Context(), view.AsStored(b, list)); {
	case err != nil:
		return err
	case !existed:
		return door.Problemf(api.CodeNotFound, "the exchange %q has no binding to %q with this key and these arguments", b.Source, b.Destination)
	}
	return c.noContent()
}

type bindingList struct {
	Bindings []view.Binding `json:"bindings"`
	More     bool           `json:"more"`
	Next     string         `json:"next,omitempty"` // the parameter after for the next page
}

// listBindings lists the bindings from the exchange of the path, or to its queue.
func listBindings(c *call) (err error) {
	filter := client.BindingFilter{Source: c.exchange, Destination: c.queue}
	if filter.After, err = c.bindingAt(c.text(afterBinding), filter); err != nil {
		return err
	}
	var list bindingList
	var last client.Binding
	list.Bindings, list.More, err = pageWithin(c, c.conn.Bindings(c.Context(), filter), func(b client.BindingInfo) view.Binding {
		last = b.Binding
		return view.BindingOf(b)
	}, func(b client.BindingInfo) int { return len(b.Arguments) })
	if err != nil {
		return err
	}
	if list.More {
		list.Next = positionOf(last)
	}
	return c.answer(http.StatusOK, list)
}

// positionOf returns the bindingList.Next behind a binding. Large arguments would not fit into a URL, so their
// hash follows a dot in their place.
func positionOf(b client.Binding) string {
	var hash string
	if len(b.Arguments) > api.MaxBindingArgumentBytes {
		hash, b.Arguments = "."+hashOf(b.Arguments), nil
	}
	return base64.RawURLEncoding.EncodeToString(transport.Marshal(&b)) + hash
}

func hashOf(arguments []byte) string { return fmt.Sprintf("%x", sha256.Sum256(arguments)) }

// bindingAt returns the binding of a positionOf, or nil for "". If one with large arguments is gone, the list goes
// on with the bindings that have replaced it.
func (c *call) bindingAt(position string, filter client.BindingFilter) (*client.Binding, error) {
	if position == "" {
		return nil, nil
	}
	text, hash, hashed := strings.Cut(position, ".")
	var b api.Binding
	if data, err := base64.RawURLEncoding.DecodeString(text); err != nil || transport.Unmarshal(data, &b) != nil {
		return nil, at(afterBinding.name, errors.New("it must be the field next of the page before"))
	}
	filter.After = &client.Binding{Source: b.Source, Destination: b.Destination, ToExchange: b.ToExchange, Key: b.Key, Arguments: b.Arguments}
	if !hashed {
		return filter.After, nil
	}
	for other, err := range c.conn.Bindings(c.Context(), filter) {
		if err != nil || other.Source != b.Source || other.Key != b.Key || other.Destination != b.Destination {
			return filter.After, err
		}
		if hashOf(other.Arguments) == hash {
			return &other.Binding, nil
		}
	}
	return filter.After, nil
}
