package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
)

const shop vhost.Name = "shop"

var blankNames = words.Names(func(string) string { return "a b" })

func TestTextsOfTheClusterGetTheNamesOfAMQP(t *testing.T) {
	exists := func(v vhost.Name) bool { return v == shop }
	for text, want := range map[string]string{
		"They go to vhost.shop.failed.":           "They go to “failed” in vhost “shop”.",
		`queue "` + shop.Map("a b") + `": full`:   "queue “a b” in vhost “shop”: full",
		vhost.Default.Map("a b") + ".dlq is full": "“a b (dead letters)” is full",
	} {
		require.Equal(t, want, blankNames.Translate(text, exists))
	}
	for _, text := range []string{`queue "orders.dlq"`, "dial vhost.example.com", "“vhost.shop.x”", "run `ferry explain vhost.shop.x`", "on vhost.shop.>",
		`with key "vhost.shop.x"`, `the key "a\" vhost.shop.x"`, "“an error\nat vhost.shop.x”", vhost.Default.Map("c d")} {
		require.Equal(t, text, blankNames.Translate(text, exists))
	}
}

func TestCommandsUseAVhostOnlyIfTheyMeanTheSame(t *testing.T) {
	for want, c := range map[string]*remedy.Command{
		"queue show orders":                         remedy.Ferry("queue show", "orders"),
		"queue show 'a b' --vhost /":                remedy.Ferry("queue show", vhost.Default.Map("a b")),
		"group resume q vhost.shop.g --vhost shop":  remedy.Ferry("group resume", "vhost.shop.q", "vhost.shop.g"),
		"cron run nightly --to q --vhost shop":      remedy.Ferry("cron run", "nightly").Flag("--to", "vhost.shop.q"),
		"queue purge vhost.shop.q.dlq":              remedy.Ferry("queue purge", "vhost.shop.q.dlq"),
		"queue purge " + shop.Map("c d"):            remedy.Ferry("queue purge", shop.Map("c d")),
		"dlq redrive vhost.shop.q --died-in orders": remedy.Ferry("dlq redrive", "vhost.shop.q").Flag("--died-in", "orders"),
	} {
		before := c.String()
		require.Equal(t, "ferry "+want, c.InVhost(blankNames.Original).String())
		require.Equal(t, before, c.String())
	}
}
