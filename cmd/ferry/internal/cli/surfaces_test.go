package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	machine "github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

// surfaces reaches the settings of queues in every way that a user can.
type surfaces struct {
	site
	console *console.Console
}

// settingTexts has values by their flags, as people write them.
type settingTexts map[string]string

func newSurfaces(t *testing.T, flags ...string) surfaces {
	node := doortest.Start(t, flags...)
	c := console.New(console.Options{Write: true, Conn: node.Conn})
	t.Cleanup(func() { c.Close() })
	return surfaces{site{t, node, map[string]string{"FERRY_URL": "ferry://" + node.Config.Listen}}, c}
}

func (s surfaces) run(name string, test func(s surfaces)) {
	s.Run(name, func(t *testing.T) {
		s.T = t
		test(s)
	})
}

func (s surfaces) queue(name string) *client.QueueInfo {
	q, err := s.node.Conn.Queue(s.Context(), name)
	require.NoError(s, err)
	return &q
}

func (s surfaces) request(method, path string, h http.Header, body any) string {
	status, text := s.answer(method, path, h, body)
	require.Less(s, status, 300, text)
	return text
}

func (s surfaces) answer(method, path string, h http.Header, body any) (status int, _ string) {
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body)
	}
	r, err := http.NewRequest(method, s.node.URL+path, strings.NewReader(string(text)))
	require.NoError(s, err)
	maps.Copy(r.Header, h)
	answer, err := s.node.Client.Do(r)
	require.NoError(s, err)
	defer answer.Body.Close()
	text, err = io.ReadAll(answer.Body)
	require.NoError(s, err)
	return answer.StatusCode, string(text)
}

func (s surfaces) sqs(action, queue, field string, value any) string {
	return s.request("POST", "/", http.Header{"X-Amz-Target": {"AmazonSQS." + action}},
		map[string]any{"QueueUrl": s.node.URL + "/123456789012/" + queue, field: value})
}

func (s surfaces) page(method, path string, form url.Values) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, "http://localhost"+console.Path+path, strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	w := httptest.NewRecorder()
	s.console.ServeHTTP(w, r)
	return w
}

// form returns what a browser sends for the untouched form of a queue.
func (s surfaces) form(queue string) url.Values {
	values, page := url.Values{"queue": {queue}}, s.page("GET", "do/settings?queue="+queue, nil).Body.String()
	for _, m := range regexp.MustCompile(`name="was\.([a-z-]+)" value="([^"]*)"`).FindAllStringSubmatch(page, -1) {
		values.Set(m[1], m[2])
		values.Set("was."+m[1], m[2])
	}
	return values
}

func (given settingTexts) join(format string) (all string) {
	for flag, text := range given {
		all += fmt.Sprintf(format, flag, text)
	}
	return all
}

func (s surfaces) byFlags(queue string, given settingTexts, exists bool) {
	s.want(ExitOK, map[bool]string{false: "queue create ", true: "queue update "}[exists]+queue+given.join(" --%s=%s"))
}

func (s surfaces) byHTTP(queue string, given settingTexts, exists bool) {
	body := map[string]any{}
	for flag, text := range given {
		row := settings.ByFlag(flag)
		body[row.Field] = s.inJSON(row, text)
	}
	s.request(map[bool]string{false: "PUT", true: "PATCH"}[exists], "/v1/queues/"+queue, nil, body)
}

func (s surfaces) inJSON(row *settings.Setting, text string) any {
	v, err := row.Parse(text)
	require.NoError(s, err)
	switch v := v.(type) {
	case nil:
		return -1
	case time.Duration:
		return v.Milliseconds()
	}
	return v
}

func (s surfaces) byForm(queue string, given settingTexts, exists bool) {
	values, path := url.Values{"queue": {queue}}, "do/create"
	if exists {
		values, path = s.form(queue), "do/settings"
	}
	for flag, text := range given {
		values.Set(flag, text)
	}
	answer := s.page("POST", path, values)
	require.Equal(s, http.StatusSeeOther, answer.Code, answer.Body.String())
}

func (s surfaces) byFile(queue string, given settingTexts, _ bool) {
	s.want(ExitOK, "apply -", "queues: [{name: "+queue+given.join(", %s: %q")+"}]")
}

// The settings that SQS has, with the values of sampleOf.
var (
	redrivePolicy = [2]string{"RedrivePolicy", `{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:123456789012:other","maxReceiveCount":30}`}
	sqsAttributes = map[string][2]string{
		"lease": {"VisibilityTimeout", "120"}, "ttl": {"MessageRetentionPeriod", "120"}, "failure-limit": redrivePolicy, "dead-letter-to": redrivePolicy,
	}
)

// sampleOf returns a value that is not the default.
func sampleOf(row *settings.Setting) string {
	if row.Kind == settingtable.Word {
		return row.Words[1]
	}
	return map[settingtable.Kind]string{settingtable.Switch: "true", settingtable.Number: "30", settingtable.Count: "30", settingtable.Size: "3MiB",
		settingtable.Duration: "2m", settingtable.Name: "other", settingtable.Text: "a.b"}[row.Kind]
}

// companions are the settings that others need on some surface.
var companions = map[string]string{
	"dedup-window": "dedup-capacity", "dedup-capacity": "dedup-window", "dispatch-burst": "dispatch-rate", "refuse-when-full": "max-ready",
	"unique-replace": "unique", "dead-letter-key": "dead-letter-exchange", "failure-limit": "dead-letter-to", "dead-letter-to": "failure-limit",
}

// shows checks that every surface shows the sample of a setting.
func (s surfaces) shows(queue string, row *settings.Setting, plain string) {
	text := sampleOf(row)
	field, _ := json.Marshal(s.inJSON(row, text))
	if row.Line == settingtable.LineBreaker {
		field = []byte(`\{"state":"closed"`)
	}
	for _, shown := range []string{s.want(ExitOK, "queue show -o json "+queue), s.request("GET", "/v1/queues/"+queue, nil, nil)} {
		assert.Regexp(s, fmt.Sprintf(`"%s":%s[,}]`, row.Field, field), shown)
	}
	assert.Contains(s, s.export(), " "+row.Flag+": "+text+"\n")
	if row != settings.Durability {
		assert.Equal(s, text, s.form(queue).Get(row.Flag))
	}
	line := regexp.MustCompile(`(?m)^(?:` + string(row.Line) + `|--` + row.Flag + `): +(.*)`)
	words := line.FindStringSubmatch(s.want(ExitOK, "queue show "+queue))
	require.NotNil(s, words)
	assert.NotContains(s, line.FindStringSubmatch(plain), words[1])
	if a, has := sqsAttributes[row.Flag]; has {
		assert.Contains(s, s.sqs("GetQueueAttributes", queue, "AttributeNames", a[:1]), strconv.Quote(a[1]))
	}
}

func TestEverySettingPassesThroughEverySurface(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	passEverySetting(t, true)
}

// The short form of TestEverySettingPassesThroughEverySurface.
func TestEverySurfaceCreatesAQueueWithEverySetting(t *testing.T) {
	t.Parallel()
	passEverySetting(t, false)
}

// passEverySetting creates a queue with each setting through each surface, and checks that all surfaces show it.
// With thorough, each surface also removes the setting and sets it again.
func passEverySetting(t *testing.T, thorough bool) {
	s := newSurfaces(t)
	s.want(ExitOK, "queue create other")
	plain, defaults := s.want(ExitOK, "queue show other"), settings.Of(s.queue("other"))
	help, openAPI := s.want(ExitOK, "queue create --help"), s.request("GET", "/v1/openapi.json", nil, nil)
	for _, row := range settings.All {
		s.run(row.Flag, func(s surfaces) {
			q, given, removed := row.Flag, settingTexts{}, settingTexts{}
			for _, one := range []*settings.Setting{row, settings.ByFlag(companions[row.Flag])} {
				if one != nil && one.IsText() {
					given[one.Flag], removed[settings.Target.Flag] = sampleOf(one), ""
				} else if one != nil {
					given[one.Flag], removed[one.Flag] = sampleOf(one), one.Default
				}
			}
			if row == settings.Overflow {
				removed["refuse-when-full"] = "false"
			}
			assert.Regexp(s, string(row.Group)+`:\n(.+\n)* +--`+row.Flag+" ", help)
			assert.Contains(s, openAPI, `"`+row.Field+`":{"description"`)
			if !row.IsOption() {
				assert.Regexp(s, "ferry queue create .*--"+row.Flag+strings.TrimSuffix(" "+given[row.Flag], " true"),
					s.want(ExitOK, "design --rate 1 --handler 1ms"+strings.Replace(given.join(" --%s=%s"), " --dead-letter-to=other", "", 1)))
			}
			for name, set := range map[string]func(string, settingTexts, bool){"flags": s.byFlags, "HTTP": s.byHTTP, "form": s.byForm, "file": s.byFile} {
				set(q, given, false)
				if created := settings.Of(s.queue(q)); thorough && row != settings.Durability {
					removed := maps.Clone(removed)
					if name == "form" { // it has no other way to remove an exchange than its own field
						removed[settings.Exchange.Flag] = ""
					}
					set(q, removed, true)
					require.Equal(s, defaults, settings.Of(s.queue(q)), name)
					set(q, given, true)
					require.Equal(s, created, settings.Of(s.queue(q)), name)
				}
				s.shows(q, row, plain)
				require.NoError(s, s.node.Conn.DeleteQueue(s.Context(), q))
			}
			if a, has := sqsAttributes[row.Flag]; has {
				s.byHTTP(q, nil, false)
				s.sqs("SetQueueAttributes", q, "Attributes", map[string]string{a[0]: a[1]})
				s.shows(q, row, plain)
				require.NoError(s, s.node.Conn.DeleteQueue(s.Context(), q))
			}
		})
	}
}

func TestEverySurfaceReportsSettingsThatContradictEachOther(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	s.want(ExitOK, "apply -", "topics: [{name: events}]\nqueues: [{name: old}]\nsubscriptions: [{name: lax, topic: events}, {name: strict, topic: events, required: true}]")
	for _, c := range []struct {
		queues string // "new" does not exist
		given  settingTexts
		says   string // a pattern for the names of flags, fields and keys
		noted  bool   // a file applies all the same
		noForm bool   // a form cannot tell this value from an untouched field
	}{
		{queues: "new old lax", given: settingTexts{"retry": "fixed", "retry-base": "1h"}, says: `1h0m0s is above -*retry.max`, noted: true},
		{queues: "new old", given: settingTexts{"retry-max": "500ms"}, says: `1s is above -*retry.max`, noted: true},
		{queues: "new old lax", given: settingTexts{"dispatch-burst": "5"}, says: `it needs -*dispatch.rate`},
		{queues: "new old", given: settingTexts{"dedup-window": "1m"}, says: `it needs -*dedup.capacity`},
		{queues: "new old", given: settingTexts{"dedup-capacity": "5"}, says: `it needs -*dedup.window`},
		{queues: "new old", given: settingTexts{"unique": "false", "unique-replace": "true"}, says: `unique is switched off`, noForm: true},
		{queues: "new old", given: settingTexts{"dead-letter-to": "lax", "dead-letter-exchange": "x"}, says: `either this or -*dead.letter.exchange`},
		{queues: "new old", given: settingTexts{"dead-letter-key": "k"}, says: `it needs -*dead.letter.exchange`},
		{queues: "new old", given: settingTexts{"dead-letter-exchange": ""}, says: `is the default exchange.*dead.letter.key`, noted: true},
		{queues: "lax", given: settingTexts{"overflow": "reject"}, says: `refuses messages needs -*required`},
		{queues: "strict", given: settingTexts{"overflow": "drop-new"}, says: `would miss messages`},
	} {
		for q := range strings.FieldsSeq(c.queues) {
			s.run(q+" "+c.says, func(s surfaces) {
				before, body := s.export(), map[string]any{}
				command, method, page, form := "queue create ", "PUT", "do/create", url.Values{"queue": {q}}
				if q != "new" {
					command, method, page, form = "queue update ", "PATCH", "do/settings", s.form(q)
				}
				for flag, text := range c.given {
					body[settings.ByFlag(flag).Field] = s.inJSON(settings.ByFlag(flag), text)
					form.Set(flag, cmp.Or(text, `""`))
				}
				assert.Regexp(s, c.says, s.want(ExitUsage, command+q+c.given.join(" --%s=%s")))
				status, text := s.answer(method, "/v1/queues/"+q, nil, body)
				assert.Equal(s, http.StatusBadRequest, status)
				assert.Regexp(s, c.says, text)
				if !c.noForm {
					assert.Regexp(s, c.says, s.page("POST", page, form).Body.String())
				}
				file := "queues: [{name: " + q
				if q == "lax" || q == "strict" {
					file = fmt.Sprintf("subscriptions: [{name: %s, topic: events, required: %t", q, q == "strict")
				}
				r := ferryContext(s.Context(), s.env, file+c.given.join(", %s: %q")+"}]", "apply", "--dry-run", "-")
				assert.Equal(s, c.noted, r.code == ExitDiffers, r.err)
				assert.Regexp(s, c.says, r.out+r.err)
				assert.Equal(s, before, s.export())
			})
		}
	}
}

func TestTheRetryDelayInForceIsShown(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	for _, kind := range []string{"fixed", "linear", "exponential"} {
		s.byFile(kind, settingTexts{"retry": kind, "retry-base": "1h"}, false)
		s.byFlags(kind, settingTexts{"lease": "5s"}, true) // other settings can still be changed
		assert.Contains(s, s.want(ExitOK, "queue show "+kind), kind+": 5m0s each time")
		assert.Contains(s, s.page("GET", "queues/"+kind, nil).Body.String(), "limits each delay to 5m")
		s.byFlags(kind, settingTexts{"retry-max": "1h"}, true)
		assert.Contains(s, s.want(ExitOK, "queue show "+kind), kind+": 1h0m0s")
	}
}

func TestUpdatesOfQueues(t *testing.T) {
	t.Parallel()
	for version := int(machine.VersionServed); version <= int(machine.VersionCurrent); version++ {
		s := newSurfaces(t, "--machine-version", strconv.Itoa(version))
		require.NoError(t, s.node.Conn.Internal().RequireMachineVersion(t.Context(), version))
		s.run(fmt.Sprint("version ", version), func(s surfaces) {
			s.run("a refused one changes nothing", refusedUpdate)
			s.run("overflow governs both limits", overflowGovernsBothLimits)
			s.run("one that deletes says so and asks", deletingUpdate)
			s.run("a file that deletes asks", deletingFile)
			s.run("an exchange keeps its key", exchangeKeepsItsKey)
			s.run("all count at the same time", concurrentUpdates)
		})
	}
}

func refusedUpdate(s surfaces) {
	s.want(ExitOK, "queue create refused")
	s.want(ExitOK, "publish refused x")
	before := settings.Of(s.queue("refused"))
	for _, flags := range []string{"--dlq-ttl 1s --max-ready 0 --fair", "--lease 5s --unique"} {
		s.want(ExitRefused, "queue update refused "+flags)
		require.Equal(s, before, settings.Of(s.queue("refused")))
	}
	require.ErrorContains(s, s.node.Conn.ChangeQueue(s.Context(), "refused", client.QueueChange{}), "must be in Named")
}

func overflowGovernsBothLimits(s surfaces) {
	refuses := func(queue string) bool { return s.queue(queue).Rules.RefuseWhenFull }
	s.want(ExitOK, "queue create full --max-ready 1")
	for _, set := range []func(string, settingTexts, bool){s.byForm, s.byFlags, s.byHTTP} {
		for _, overflow := range []string{"reject", "drop-oldest", "drop-new", "drop-oldest"} {
			set("full", settingTexts{"overflow": overflow}, true)
			require.Equal(s, overflow != "drop-oldest", refuses("full"), overflow)
		}
	}
	require.Contains(s, s.want(ExitOK, "apply -", "queues: [{name: full, max-ready: 1, overflow: reject}]"), "add `refuse-when-full: true`")
	require.Contains(s, s.want(ExitOK, "queue create full --max-ready 1 --overflow reject"), "drops the oldest")
	require.False(s, refuses("full"), "a file and a repeated creation keep their meaning")
	require.Contains(s, s.want(ExitOK, "queue update full --overflow drop-new"), "refuses new messages")
	s.want(ExitOK, "queue create new --max-ready 1 --overflow reject")
	require.True(s, refuses("new"))

	s.want(ExitOK, "topic create events")
	s.want(ExitOK, "topic subscribe events mails --required")
	s.want(ExitOK, "queue update mails --overflow reject")
}

func (s surfaces) onTerminal(answer string, args ...string) string {
	var out strings.Builder
	Run(s.Context(), args, Streams{In: strings.NewReader(answer), Out: &out, Err: &out,
		Terminal: true, Keyboard: true, Env: func(name string) (string, bool) { v, ok := s.env[name]; return v, ok }})
	return out.String()
}

func deletingFile(s surfaces) {
	s.want(ExitOK, "queue create filed")
	s.want(ExitOK, "publish filed --lines", strings.Repeat("x\n", 5))
	file := filepath.Join(s.TempDir(), "ferry.yaml")
	for _, c := range []struct {
		limit, left   uint64
		flags, answer string
	}{{5, 5, "", ""}, {3, 5, "--dry-run", ""}, {3, 5, "", "no\n"}, {3, 3, "", "yes\n"}, {1, 1, "--prune --force", ""}} {
		text := fmt.Appendf(nil, "prefix: filed\nqueues: [{name: filed, drop-dead-letters: true, max-ready: %d}]", c.limit)
		require.NoError(s, os.WriteFile(file, text, 0o600))
		out := s.onTerminal(c.answer, append([]string{"apply", file}, strings.Fields(c.flags)...)...)
		require.Equal(s, c.answer != "", strings.Contains(out, "permanently: 2 messages.\nType yes"), out)
		require.Equal(s, c.left, s.queue("filed").Ready, out)
	}
}

func deletingUpdate(s surfaces) {
	s.want(ExitOK, "queue create long --drop-dead-letters")
	s.want(ExitOK, "publish long --lines", strings.Repeat("1234\n", 20))
	onTerminal := func(answer, flags string) string {
		return s.onTerminal(answer, strings.Fields("queue update long "+flags)...)
	}
	leaves := func(ready uint64, out, says string) {
		s.Helper()
		require.Contains(s, out, says)
		require.Equal(s, ready, s.queue("long").Ready)
	}
	leaves(20, onTerminal("no\n", "--max-ready 0"), "deleted permanently: 20 messages")
	leaves(20, onTerminal("", "--max-ready 20"), "updated")
	leaves(18, onTerminal("yes\n", "--max-ready 18"), "deleted permanently: 2 messages")
	leaves(15, onTerminal("", "--max-ready-bytes 61 --force"), "deleted permanently: 3 messages")
	leaves(14, s.want(ExitOK, "queue update long --max-ready 14 -o json"), `"deletes":1`)
	leaves(10, s.request("PATCH", "/v1/queues/long", nil, map[string]int{"max_ready": 10}), `"deletes":4`)

	form := s.form("long")
	form.Set("max-ready", "5")
	leaves(10, s.page("POST", "do/settings", form).Body.String(), "deleted permanently: 5 messages")
	s.byForm("long", settingTexts{"max-ready": "5", "typed": "long"}, true)
	leaves(2, onTerminal("", "--max-ready 2 --drop-dead-letters=false"), "become dead letters: 3 messages")
	require.Eventually(s, func() bool {
		return strings.Contains(onTerminal("", "--dlq-ttl 1ms"), "at once: 3 dead letters")
	}, time.Minute, time.Millisecond)
}

func exchangeKeepsItsKey(s surfaces) {
	route := func(flags string) string {
		s.want(ExitOK, "queue update routed "+flags)
		return s.queue("routed").Rules.DeadLetterRoute.Text()
	}
	s.want(ExitOK, "queue create routed --dead-letter-exchange= --dead-letter-key k")
	require.Equal(s, `the exchange x with the key "k"`, route("--dead-letter-exchange x"))

	change := settings.Change{Values: map[*settings.Setting]any{settings.Exchange: "y"}}
	slow, err := change.Plan(s.Context(), s.node.Conn, s.queue("routed"))
	require.NoError(s, err)
	route("--dead-letter-exchange x --dead-letter-key newer")
	require.NoError(s, slow.Apply(s.Context(), s.node.Conn))
	require.Equal(s, `the exchange y with the key "newer"`, s.queue("routed").Rules.DeadLetterRoute.Text())
	s.byForm("routed", settingTexts{"dead-letter-key": ""}, true)
	require.Equal(s, "the exchange x", route("--dead-letter-exchange x"))
	route("--dead-letter-exchange x --dead-letter-key k")
	s.byFile("routed", settingTexts{"dead-letter-exchange": "y"}, true)
	require.Equal(s, "the exchange y", s.queue("routed").Rules.DeadLetterRoute.Text())

	route("--dead-letter-exchange x --dead-letter-key k")
	require.Equal(s, "the exchange x", route("--dead-letter-exchange x --dead-letter-to="))
	for _, flags := range []string{"--dead-letter-exchange=", "--dead-letter-key k", "--dead-letter-exchange x --dead-letter-to q"} {
		s.want(ExitUsage, "queue update routed "+flags)
	}
}

func concurrentUpdates(s surfaces) {
	s.want(ExitOK, "queue create shared")
	flags := []string{"max-messages", "failure-limit", "group-batch", "max-ready"}
	for n := range 10 {
		var all sync.WaitGroup
		text := strconv.Itoa(100 + n)
		for _, flag := range flags {
			all.Go(func() {
				assert.Equal(s, ExitOK, ferryContext(s.Context(), s.env, "", "queue", "update", "shared", "--"+flag, text).code)
			})
		}
		all.Wait()
		for _, flag := range flags {
			require.Equal(s, text, settings.Of(s.queue("shared")).Text(flag), flag)
		}
	}
}
