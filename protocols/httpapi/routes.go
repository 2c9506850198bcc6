package httpapi

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
)

// prefix begins the path of every route.
const prefix = "/v1/"

// route is an operation of the door.
type route struct {
	name   string // in metrics, and the operationId of the OpenAPI description
	method string
	path   string // behind prefix; a word in braces stands for one segment
	params fields
	body   body
	serve  func(*call) error
}

// body describes the body of a request. The zero value accepts none, or an empty object.
type body struct {
	fields   fields
	raw      bool // it is a message or a file, not JSON
	message  bool // it is a message, with the limit of the node
	maxBytes int  // 0: maxSettingsBytes
}

// maxSettingsBytes limits a body that has no messages or handles.
const maxSettingsBytes = 64 << 10

var (
	rawBody   = body{raw: true, message: true}
	batchBody = itemsBody(messages)
)

func itemsBody(lists ...*field) body { return body{fields: lists, maxBytes: door.MaxBodyBytes} }

var routes = []*route{
	{"list_queues", "GET", "queues", listParams, body{}, listQueues},
	{"create_queue", "PUT", "queues/{queue}", fields{ifMissing}, body{fields: queueFields}, createQueue},
	{"show_queue", "GET", "queues/{queue}", nil, body{}, showQueue},
	{"update_queue", "PATCH", "queues/{queue}", nil, body{fields: queueFields}, updateQueue},
	{"delete_queue", "DELETE", "queues/{queue}", fields{ifEmpty, ifUnused, force}, body{}, deleteQueue},
	{"publish", "POST", "queues/{queue}/messages", messageParams, rawBody, publish},
	{"publish_batch", "POST", "queues/{queue}/batch", nil, batchBody, publishBatch},
	{"take", "POST", "queues/{queue}/take", fields{takeMax, takeWait, takeCollect, lease}, body{}, take},
	{"browse", "GET", "queues/{queue}/messages", fields{bodies, afterPlace, limit, messageID, dedupID, senderID}, body{}, browse},
	{"cancel_message", "DELETE", "queues/{queue}/messages", fields{messageID, dedupID}, body{}, cancelMessage},
	{"pause_queue", "POST", "queues/{queue}/pause", nil, body{}, setPaused((*client.Conn).PauseQueue)},
	{"resume_queue", "POST", "queues/{queue}/resume", nil, body{}, setPaused((*client.Conn).ResumeQueue)},
	{"explain", "GET", "queues/{queue}/explain", nil, body{}, explain},
	{"purge", "POST", "queues/{queue}/purge", fields{purgeTaken}, body{}, purge},
	{"redrive", "POST", "queues/{queue}/redrive", fields{redriveTo, forwarded, reset, redriveLimit}, body{}, redrive},

	{"ack", "POST", "leases/{handle}/ack", ack.fields, body{}, ack.serve},
	{"nack", "POST", "leases/{handle}/nack", nack.fields, body{}, nack.serve},
	{"reject", "POST", "leases/{handle}/reject", reject.fields, body{}, reject.serve},
	{"extend", "POST", "leases/{handle}/extend", extend.fields, body{}, extend.serve},
	{"settle", "POST", "settle", nil, itemsBody(settleItems), settle},
	{"commit", "POST", "commit", nil, itemsBody(commitSettles, commitPublishes), commit},

	{"list_topics", "GET", "topics", listParams, body{}, listTopics},
	{"create_topic", "PUT", "topics/{topic}", fields{ifMissing}, body{fields: topicFields}, createTopic},
	{"show_topic", "GET", "topics/{topic}", nil, body{}, showTopic},
	{"delete_topic", "DELETE", "topics/{topic}", fields{ifUnused}, body{}, deleteTopic},
	{"publish_to_topic", "POST", "topics/{topic}/messages", messageParams, rawBody, publish},
	{"publish_batch_to_topic", "POST", "topics/{topic}/batch", nil, batchBody, publishBatch},
	{"subscribe", "PUT", "topics/{topic}/subscriptions/{queue}", fields{ifMissing}, body{fields: subscriptionFields}, subscribe},

	{"list_exchanges", "GET", "exchanges", listParams, body{}, listExchanges},
	{"create_exchange", "PUT", "exchanges/{exchange}", fields{ifMissing}, body{fields: exchangeFields}, createExchange},
	{"show_exchange", "GET", "exchanges/{exchange}", nil, body{}, showExchange},
	{"delete_exchange", "DELETE", "exchanges/{exchange}", fields{ifUnused}, body{}, deleteExchange},
	{"publish_to_exchange", "POST", "exchanges/{exchange}/messages", routeParams, rawBody, publishToExchange},
	{"bind", "PUT", "exchanges/{exchange}/bindings", bindingParams, body{}, bind},
	{"unbind", "DELETE", "exchanges/{exchange}/bindings", bindingParams, body{}, unbind},
	{"list_bindings", "GET", "exchanges/{exchange}/bindings", bindingListParams, body{}, listBindings},
	{"list_queue_bindings", "GET", "queues/{queue}/bindings", bindingListParams, body{}, listBindings},

	{"list_schedules", "GET", "schedules", scheduleListParams, body{}, listSchedules},
	{"put_schedule", "PUT", "schedules/{target}/{schedule}", fields{replace}, scheduleBody, putSchedule},
	{"show_schedule", "GET", "schedules/{target}/{schedule}", nil, body{}, showSchedule},
	{"delete_schedule", "DELETE", "schedules/{target}/{schedule}", nil, body{}, changeSchedule(client.Schedules.Delete)},
	{"pause_schedule", "POST", "schedules/{target}/{schedule}/pause", nil, body{}, changeSchedule(client.Schedules.Pause)},
	{"resume_schedule", "POST", "schedules/{target}/{schedule}/resume", nil, body{}, changeSchedule(client.Schedules.Resume)},
	{"run_schedule", "POST", "schedules/{target}/{schedule}/run", nil, body{}, runSchedule},

	{"list_histories", "GET", "histories", listParams, body{}, listHistories},
	{"keep_history", "PUT", "histories/{source}", fields{force}, historyBody, keepHistory},
	{"show_history", "GET", "histories/{source}", nil, body{}, showHistory},
	{"delete_history", "DELETE", "histories/{source}", fields{ifEmpty}, body{}, deleteHistory},
	{"start_replay", "POST", "histories/{source}/replay", replayParams, body{}, startReplay},
	{"show_replay", "GET", "queues/{queue}/replay", nil, body{}, showReplay},
	{"cancel_replay", "DELETE", "queues/{queue}/replay", nil, body{}, cancelReplay},

	{"export_definitions", "GET", "definitions", fields{namePrefix}, body{}, exportDefinitions},
	{"apply_definitions", "POST", "definitions", applyParams, definitionsBody, applyDefinitions},

	{"trace", "GET", "trace", fields{messageID}, body{}, timeline},
	{"whoami", "GET", "whoami", nil, body{}, whoami},
	{"openapi", "GET", "openapi.json", nil, body{}, describe},
}

// names are the variable segments of a path.
type names struct {
	queue, topic, exchange string
	target, schedule       string
	source                 string
	handle                 client.Handle
}

// find returns the route of a request. Unlike http.ServeMux it never redirects, because "." and
// ".." are names of queues. With an error of 405, allowed has the methods of the path.
func find(method, escapedPath string) (_ *route, _ names, allowed []string, _ error) {
	path := strings.TrimPrefix(escapedPath, prefix)
	for _, r := range routes {
		switch n, ok := r.match(path); {
		case ok && r.method == method:
			return r, n, nil, nil
		case ok:
			allowed = append(allowed, r.method)
		}
	}
	if allowed == nil {
		return nil, names{}, nil, door.Problemf(api.CodeNotFound, "no route has the path %s; %sopenapi.json lists the routes", quote(escapedPath), prefix)
	}
	slices.Sort(allowed)
	p := door.Invalid("the method %s is not allowed here; use %s", quote(method), strings.Join(allowed, " or "))
	p.Status = http.StatusMethodNotAllowed
	return nil, names{}, allowed, p
}

// match reports whether an escaped path is that of the route.
func (r *route) match(path string) (n names, ok bool) {
	more := true
	for want := range strings.SplitSeq(r.path, "/") {
		var escaped string
		escaped, path, more = strings.Cut(path, "/")
		got, err := url.PathUnescape(escaped)
		switch {
		case err != nil || got == "":
			return n, false
		case want == "{queue}":
			n.queue = got
		case want == "{topic}":
			n.topic = got
		case want == "{exchange}":
			n.exchange = got
		case want == "{target}":
			n.target = got
		case want == "{schedule}":
			n.schedule = got
		case want == "{source}":
			n.source = got
		case want == "{handle}":
			n.handle = client.Handle(got)
		case want != got:
			return n, false
		}
	}
	return n, !more
}
