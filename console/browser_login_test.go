//go:build console

package console_test

import (
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestLoginInABrowser(t *testing.T) {
	t.Parallel()
	c := nodestest.Start(t, nodes.Options{Nodes: 1, Secure: true}).Cluster
	conn := dial(t, c, "test")
	require.NoError(t, conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	setUsers := func(users ...access.User) {
		_, err := conn.ChangeAccess(t.Context(), func(d *access.Document) error {
			d.Users = users
			return nil
		})
		require.NoError(t, err)
	}
	token, secret := access.NewToken("ann", time.Now(), time.Time{})
	setUsers(access.User{Name: "ann", Look: []string{"orders"}, Tokens: []access.Token{token}})

	b := startBrowser(t, chromedp.IgnoreCertErrors) // the browser does not know the CA of this test
	await := func(condition string) {
		require.Eventually(t, func() bool { // an error means that the next page is loading
			met, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool]("!!("+condition+")"))
			return err == nil && met
		}, shownWithin, 100*time.Millisecond, condition)
	}
	const loginPage = `document.activeElement.id === "name"`
	b.do(chromedp.Navigate("https://" + c.Nodes()[0].HTTP() + "/console/queues"))
	await(loginPage)
	b.eval(checks + "; []")
	b.checkLooks("login", func(string) {})
	b.do(chromedp.KeyEvent(kb.Tab + "wrong" + kb.Enter))
	await(loginPage + ` && document.getElementById("failure")`)
	b.eval(checks + "; []")
	b.checkLooks("login-refused", func(string) {})
	b.do(chromedp.KeyEvent(kb.Tab + secret.Reveal() + kb.Enter))
	await(`location.pathname === "/console/queues" && document.getElementById("row-orders") && document.cookie === ""`)
	b.do(chromedp.EmulateViewport(1366-scrollbar, 768))
	b.eval(checks + `; document.querySelector("#user b").append(".with-a-long-name@example.com"); document.querySelector("header nav").insertAdjacentHTML("beforeend", "<a>Shards</a>"); []`)
	b.screenshot("header", chromedp.CaptureScreenshot())
	require.Empty(t, b.eval(`[...tooWide(), ...every("body > header").filter(e => e.offsetHeight > 56).map(nameOf)]`), "the header is one line")
	b.eval(`document.querySelector("#user button").click(); []`)
	await(loginPage)
	b.do(chromedp.KeyEvent(kb.Tab + secret.Reveal() + kb.Enter))
	await(`document.getElementById("user").innerText.includes("ann")`)
	setUsers()
	await(loginPage)
}
