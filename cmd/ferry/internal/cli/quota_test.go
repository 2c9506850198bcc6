package cli

import (
	"net/http"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (s surfaces) rateOf(queue string) string {
	return settings.Of(s.queue(queue)).Text("dispatch-rate")
}

func TestEverySurfaceSetsAndShowsAQuota(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	byHTTP := func(queue string, given settingTexts, exists bool) {
		s.request(map[bool]string{false: "PUT", true: "PATCH"}[exists], "/v1/queues/"+queue, nil, map[string]string{"dispatch_rate": given["dispatch-rate"]})
	}
	for q, set := range map[string]func(string, settingTexts, bool){"flags": s.byFlags, "http": byHTTP, "form": s.byForm, "file": s.byFile} {
		for i, rate := range []string{"12/m", "1000/h", "1", "6000/m", "0", "500", "12/m"} {
			set(q, settingTexts{"dispatch-rate": rate}, i > 0)
			require.Equal(t, rate, s.rateOf(q), q)
		}
		assert.Contains(t, s.want(ExitOK, "queue show "+q), "12 messages a minute, bursts of 1\n")
	}
	shown := s.request("GET", "/v1/queues/http", nil, nil)
	assert.Contains(t, shown, `"dispatch_rate":1,`)
	assert.Contains(t, shown, `"dispatch_quota":"12/m"`)
	assert.Contains(t, s.page("GET", "queues/form", nil).Body.String(), "12/m")
	assert.Contains(t, s.export(), " dispatch-rate: 12/m\n")
	s.want(ExitOK, "apply --dry-run -", s.export())
	assert.Contains(t, s.want(ExitUsage, "queue create q --dispatch-rate 12/d"), "12/m or 1000/h")

	s.want(ExitOK, "topic create events")
	s.want(ExitOK, "topic subscribe events mails --dispatch-rate 1/h")
	s.want(ExitOK, "publish events --lines", "a\nb\n")
	_, err := s.node.Conn.Take(t.Context(), "mails", client.TakeOptions{})
	require.NoError(t, err)
	assert.Contains(t, s.want(ExitOK, "explain mails"), "reached: 1 message an hour")

	backup := filepath.Join(t.TempDir(), "backup")
	s.want(ExitOK, "backup create "+backup)
	require.NoError(t, s.node.Conn.DeleteQueue(t.Context(), "flags"))
	s.want(ExitOK, "backup restore --queues flags "+backup)
	assert.Equal(t, "12/m", s.rateOf("flags"))

	const design = "design --rate 0.1 --handler 1ms --dispatch-rate 12/m"
	assert.Regexp(t, "ferry queue create .*--dispatch-rate 12/m", s.want(ExitOK, design))
	assert.Contains(t, s.want(ExitOK, design+" --program"), "client.QueueOptions{DispatchQuota: client.PerMinute(12)}")
}

func TestAProgramThatKnowsNoQuotaCannotEraseIt(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	s.want(ExitOK, "queue create q --dispatch-rate 12/m")
	read := s.queue("q").Settings
	require.NoError(t, s.node.Conn.ChangeQueue(t.Context(), "q", client.QueueChange{Named: api.AllSettings, Settings: read}))
	for rate, want := range map[int]int{0: http.StatusBadRequest, 1: http.StatusOK, 2: http.StatusBadRequest} {
		read.DispatchRate = rate
		err := s.node.Conn.ChangeQueue(t.Context(), "q", client.QueueChange{Settings: read, Named: api.SettingDispatchRate})
		assert.Equal(t, rate == 1, err == nil, err)
		status, text := s.answer("PATCH", "/v1/queues/q", nil, map[string]int{"dispatch_rate": rate})
		assert.Equal(t, want, status, text)
	}
	s.sqs("SetQueueAttributes", "q", "Attributes", map[string]string{"VisibilityTimeout": "5"})
	assert.Equal(t, "12/m", s.rateOf("q"))
}

func TestCreatingAQueueAgainComparesItsQuota(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	for range 2 {
		s.want(ExitOK, "queue create q --dispatch-rate 12/m")
		s.want(ExitOK, "queue create plain --dispatch-rate 1")
	}
	assert.Contains(t, ferryContext(t.Context(), s.env, "", "queue", "create", "q", "--dispatch-rate=1").err, "other settings")
	for rate, want := range map[any]int{"1/s": http.StatusConflict, "12/m": http.StatusOK, 1: http.StatusOK} {
		status, text := s.answer("PUT", "/v1/queues/q", nil, map[string]any{"dispatch_rate": rate})
		assert.Equal(t, want, status, text)
	}
	assert.NoError(t, s.node.Conn.CreateQueue(t.Context(), "q", client.QueueSettings{DispatchRate: 1}), "an older program")
}

func TestSubscribingAgainComparesTheQuota(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	s.want(ExitOK, "topic create events")
	for range 2 {
		s.want(ExitOK, "topic subscribe events q --dispatch-rate 12/m")
		s.want(ExitOK, "topic subscribe events plain --dispatch-rate 1")
	}
	assert.Contains(t, ferryContext(t.Context(), s.env, "", "topic", "subscribe", "events", "q", "--dispatch-rate=1").err, "other settings")
	assert.Contains(t, s.want(ExitOK, "topic subscribe events q --dispatch-rate 1 --if-missing"), "other settings")
	for rate, want := range map[any]int{"1/s": http.StatusConflict, "12/m": http.StatusOK, 1: http.StatusOK} {
		status, text := s.answer("PUT", "/v1/topics/events/subscriptions/q", nil, map[string]any{"dispatch_rate": rate})
		assert.Equal(t, want, status, text)
	}
}

func TestAWrongRateInHTTPSuggestsAQuota(t *testing.T) {
	t.Parallel()
	s := newSurfaces(t)
	for _, rate := range []any{0.2, nil, true} {
		status, text := s.answer("PUT", "/v1/queues/q", nil, map[string]any{"dispatch_rate": rate})
		assert.Equal(t, http.StatusBadRequest, status)
		assert.Contains(t, text, "12/m")
	}
}
