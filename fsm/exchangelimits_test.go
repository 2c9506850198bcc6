package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestOnlyTopicsAndSubscriptionsHave32KiBFromVersion11(t *testing.T) {
	d := newDriver(t)
	isTopic := api.Label{Name: snstopic.Label, Value: "true"}
	tag := func(bytes int) api.Label { return api.Label{Name: "sqs.tag.a", Value: strings.Repeat("x", bytes)} }
	create := func(name string, labels ...api.Label) api.Code {
		return d.code(&command.ExchangeCreate{OpHeader: d.op(), Name: name, Exchange: api.Exchange{Labels: labels}})
	}
	relabel := func(name string, bytes int) api.Code {
		return d.code(&command.ExchangeRelabel{OpHeader: d.op(), Name: name, Set: []api.Label{tag(bytes)}})
	}
	subscription := func(source string, bytes int) api.Binding {
		arguments := table.Append(nil, snstopic.FilterPolicy, table.Text(`{"a":["`+strings.Repeat("x", bytes)+`"]}`))
		return api.Binding{Source: source, Destination: "large", Key: snstopic.Key(source, "large"), Arguments: arguments}
	}
	bind := func(b api.Binding) api.Code { return d.code(&command.Bind{OpHeader: d.op(), Binding: b}) }

	d.ok(&command.SetVersion{Version: 10})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "large"})
	require.Equal(t, api.CodeOK, create("topic", isTopic))
	require.Equal(t, api.CodeOK, create("plain"))
	require.Equal(t, api.CodeTooLarge, create("tagged", isTopic, tag(5000)))
	require.Equal(t, api.CodeTooLarge, relabel("topic", 5000))
	require.Equal(t, api.CodeTooLarge, bind(subscription("topic", 5000)))

	d.ok(&command.SetVersion{Version: command.VersionLargeTopics})
	require.Equal(t, api.CodeOK, create("tagged", isTopic, tag(32_000)))
	require.Equal(t, api.CodeOK, relabel("topic", 32_000))
	require.Equal(t, api.CodeOK, bind(subscription("topic", 32_000)))
	require.Equal(t, d.s.Hash(), copyOf(t, d.s).Hash())

	require.Equal(t, api.CodeTooLarge, relabel("topic", 33_000))
	require.Equal(t, api.CodeTooLarge, bind(subscription("topic", 33_000)))
	require.Equal(t, api.CodeTooLarge, create("other", tag(5000)))
	require.Equal(t, api.CodeTooLarge, relabel("plain", 5000))
	require.Equal(t, api.CodeTooLarge, bind(subscription("plain", 5000)))
	require.Equal(t, api.CodeTooLarge, bind(subscription("amq.match", 5000)))
	require.EqualValues(t, 1, d.ok(&command.Unbind{OpHeader: d.op(), Binding: subscription("topic", 32_000)}).Results[0].Value)
}
