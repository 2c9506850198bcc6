package httpapi_test

import (
	"net/url"
	"testing"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestSchedulesAreManagedAndPublish(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	const yearly = `{"cron":"0 0 1 1 *","zone":"Europe/Berlin","body":"sales","priority":7}`
	c.want(404, "PUT schedules/q/yearly", yearly)
	c.want(201, "PUT queues/q")
	c.want(201, "PUT schedules/q/yearly", yearly)
	c.want(200, "PUT schedules/q/yearly", yearly).has("done", "exists")
	c.want(409, "PUT schedules/q/yearly", `{"cron":"@daily"}`)
	c.want(400, "PUT schedules/q/other", `{"cron":"0 25 * * *"}`).says("invalid", "the hour")
	c.want(400, "PUT schedules/q/other", `{"body":"x"}`).says("invalid", "cron expression or an interval")
	c.want(400, "PUT schedules/q/other", `{"cron":"@daily","dedup_id":"a"}`).says("invalid", "or unique jobs")
	c.want(201, "PUT queues/unique", `{"unique":true}`)
	c.want(201, "PUT schedules/unique/other", `{"cron":"@daily","dedup_id":"a"}`)
	c.want(204, "DELETE schedules/unique/other")
	c.want(200, "GET schedules/q/yearly").has("state", "running", "zone", "Europe/Berlin", "message.body", "sales", "message.priority", 7)

	c.want(204, "POST schedules/q/yearly/pause")
	c.want(200, "POST schedules/q/yearly/run").has("queue", "q", "duplicate", false)
	c.want(200, "POST queues/q/take").has("messages.0.body", "sales", "messages.0.header.ferry-schedule-manual.0", "true")
	c.want(200, "GET schedules/q/yearly").has("state", "paused", "sent", 1, "next.0", nil)
	c.want(204, "POST schedules/q/yearly/resume")

	c.want(201, "PUT schedules/q/often?replace=true", `{"every_ms":3600000}`)
	c.want(200, "PUT schedules/q/often?replace=true", `{"every_ms":1000,"body":"tick"}`).has("done", "updated")
	c.want(200, "POST queues/q/take?wait_ms=20000").has("messages.0.body", "tick", "messages.0.header.ferry-schedule.0", "often")

	first := c.want(200, "GET schedules?limit=1").has("schedules.0.name", "often", "more", true)
	c.want(200, "GET schedules?target=q&after="+url.QueryEscape(first.str("next"))).has("schedules.0.name", "yearly", "more", false)
	c.want(204, "DELETE schedules/q/often")
	c.want(404, "DELETE schedules/q/often")
}
