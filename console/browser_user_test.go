//go:build console

package console_test

import (
	"fmt"
	"net"
	"net/http"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

// watchedConsole is a console that notes the actions which a browser has done with success.
type watchedConsole struct {
	*console.Console
	address string
	done    sync.Map    // of routes
	seen    sync.Map    // of the forms whose looks were checked
	broken  atomic.Bool // it closes each connection without an answer
}

func serveConsole(t *testing.T, o console.Options) *watchedConsole {
	t.Helper()
	_, address, err := ports.Free()
	require.NoError(t, err)
	listener, err := net.Listen("tcp", address)
	require.NoError(t, err)
	c := &watchedConsole{Console: console.New(o), address: "http://" + address + console.Path}
	server := &http.Server{Handler: c}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() {
		_ = server.Close()
		c.Close()
	})
	return c
}

func (c *watchedConsole) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if c.broken.Load() {
		panic(http.ErrAbortHandler)
	}
	c.Console.ServeHTTP(w, r)
	if r.Header.Get("Sec-Fetch-Site") == "same-origin" && w.Header().Get("Location") != "" {
		c.done.Store(r.Method+" "+r.URL.Path, true)
	}
}

// user works with the mouse and the keyboard, and checks the results with a client.
type user struct {
	tab
	site *watchedConsole
	conn *client.Conn
}

// await returns the value of an expression as soon as it has one. A page may load meanwhile.
func await[T any](u user, expression string) T {
	u.Helper()
	for end := time.Now().Add(shownWithin); ; time.Sleep(50 * time.Millisecond) {
		found, err := chromedp.Run(u.ctx, chromedp.Evaluate[[]T](
			`[document.readyState === "complete" && (() => {`+expression+`})()].filter(Boolean)`))
		if err == nil && len(found) == 1 {
			return found[0]
		}
		if time.Now().After(end) {
			require.FailNow(u, "not on the page", "%s\n%v\n%s", expression, err, u.eval("[location.href, document.body.innerText]"))
		}
	}
}

func (u user) visit(path string) {
	u.Helper()
	u.do(chromedp.Navigate(u.site.address + path))
}

// sees waits until an element shows a text.
func (u user) sees(selector, text string) {
	u.Helper()
	await[bool](u, fmt.Sprintf(`return [...document.querySelectorAll(%q)].some(e => e.checkVisibility() && e.innerText.includes(%q))`, selector, text))
}

func (u user) isAt(path string) {
	u.Helper()
	await[bool](u, fmt.Sprintf(`return location.pathname === %q && !document.getElementById("failure")`, console.Path+path))
}

// click clicks on the first element with a text, as soon as nothing covers it.
func (u user) click(selector, text string) {
	u.Helper()
	at := await[[]float64](u, fmt.Sprintf(`
		const e = [...document.querySelectorAll(%q)].find(e => e.checkVisibility() && !e.disabled && e.innerText.startsWith(%q));
		e.scrollIntoView({block: "center", inline: "center"});
		const box = e.getBoundingClientRect(), x = box.x + box.width / 2, y = box.y + box.height / 2;
		return e.contains(document.elementFromPoint(x, y)) && !document.querySelector("[aria-busy]") && [x, y]`, selector, text))
	u.do(chromedp.MouseClickXY(at[0], at[1]))
}

// press clicks on a button beside the title of the page.
func (u user) press(label string) {
	u.Helper()
	u.click(".title button", label)
}

// fill replaces the texts in fields of the dialog. It takes pairs of a name and a text, and unfolds
// a field if necessary. It clicks on a switch, and chooses an option by its first letters.
func (u user) fill(pairs ...string) {
	u.Helper()
	for i := 0; i < len(pairs); i += 2 {
		field, text := fmt.Sprintf("dialog[open] [name=%q]", pairs[i]), pairs[i+1]
		kind := await[string](u, fmt.Sprintf(`return document.querySelector(%q).type`, field))
		if folded := fmt.Sprintf("details:not([open]):has([name=%q]) summary", pairs[i]); u.has(folded) {
			u.click(folded, "")
		}
		switch kind {
		case "checkbox":
			u.click(field, "")
		case "select-one":
			u.do(chromedp.Focus(field), chromedp.KeyEvent(text))
		default:
			u.click(field, "")
			u.eval(`document.activeElement.select(); []`)
			if text == "" {
				u.do(chromedp.KeyEvent(kb.Backspace))
			} else {
				u.do(call(input.InsertText, input.InsertTextParams{Text: text}))
			}
		}
	}
}

func (u user) has(selector string) bool {
	return len(u.eval(fmt.Sprintf(`document.querySelector(%q) ? ["yes"] : []`, selector))) > 0
}

func (u user) value(field string) string {
	return u.eval(fmt.Sprintf(`[document.querySelector("dialog [name='%s']").value]`, field))[0]
}

func (u user) submit() {
	u.Helper()
	u.click("dialog[open] .buttons button", "")
}

// confirm submits the dialog, and waits for the report on the next page.
func (u user) confirm(report string) {
	u.Helper()
	action := await[string](u, `return document.querySelector("dialog[open] form").action`)
	if _, seen := u.site.seen.LoadOrStore(action, true); !seen {
		u.looksGood()
	}
	u.submit()
	await[bool](u, `return !document.querySelector("dialog")`)
	u.sees("#done", report)
}

// refused submits the dialog, and waits for a mistake at a field.
func (u user) refused(field, mistake string) {
	u.Helper()
	u.submit()
	u.sees("dialog #about-"+field+" .mistake", mistake)
}

var noLetters = regexp.MustCompile(`[^a-zA-Z0-9]+`)

// looksGood checks the page or its dialog in light and dark, wide and narrow.
func (u user) looksGood() {
	u.Helper()
	for _, look := range []struct {
		colors string
		width  int64
	}{{"dark", 400}, {"light", 1280}} {
		u.do(chromedp.EmulateViewport(look.width, 800), call(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: look.colors}}}))
		title := u.eval(`[(document.querySelector("dialog[open] h2") ?? document.querySelector("h1")).innerText + (document.querySelector(".mistake, #failure") ? " mistake" : "")]`)[0]
		u.screenshot(noLetters.ReplaceAllString(title+" "+look.colors, "-"), chromedp.CaptureScreenshot())
		require.Empty(u, u.eval(`(() => {`+checks+`
			const sideways = [...document.querySelectorAll("dialog, dialog .content")].filter(e => e.scrollWidth > e.clientWidth);
			return [...tooWide(), ...hardToRead(), ...sideways.map(nameOf)] })()`), "%v", look)
	}
}

// refreshed waits until the live page has read itself again.
func (u user) refreshed() {
	u.Helper()
	u.eval(`window.fresh = false; document.addEventListener("page:updated", () => { window.fresh = true }); document.dispatchEvent(new Event("page:read")); []`)
	await[bool](u, `return window.fresh`)
}

func (u user) queue(name string) client.QueueInfo {
	u.Helper()
	q, err := u.conn.Queue(u.Context(), name)
	require.NoError(u, err)
	return q
}

func (u user) create(queue string, s client.QueueSettings, bodies ...string) {
	u.Helper()
	require.NoError(u, u.conn.CreateQueue(u.Context(), queue, s))
	for _, body := range bodies {
		publish(u.T, u.conn, queue, 1, body)
	}
}

func (u user) messages(queue string) (all []client.BrowsedMessage) {
	u.Helper()
	for m, err := range u.conn.BrowseMessages(u.Context(), queue, client.Filter{}) {
		require.NoError(u, err)
		all = append(all, m)
	}
	return all
}

func (u user) bodies(queue string) (all []string) {
	u.Helper()
	for _, m := range u.messages(queue) {
		all = append(all, string(m.Message.Body))
	}
	return all
}

// tick selects messages of a list by their bodies.
func (u user) tick(queue string, bodies ...string) {
	u.Helper()
	for _, m := range u.messages(queue) {
		for _, body := range bodies {
			if string(m.Message.Body) == body {
				u.click(fmt.Sprintf("#m-%v input", m.ID), "")
			}
		}
	}
	u.sees("#selected", fmt.Sprint(len(bodies), " selected"))
}
