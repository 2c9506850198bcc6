package management

import (
	"cmp"
	"net/url"
	"strings"

	"github.com/ferrymq/ferrymq/protocols/door"
)

// prefix begins the path of every route.
const prefix = "/api/"

// The memory that a request reserves before it begins.
const (
	small = 32 << 10 // for one queue, exchange or node
	large = 2 << 20  // for a page of the broker's list with its JSON, or for all policies
)

type route struct {
	pattern string // the method, and the path behind prefix; a word in braces stands for one segment
	bytes   int    // 0: it reserves for its messages
	serve   func(*call) error
}

var routes = []route{
	{"GET overview", large, overview},
	{"GET whoami", small, whoami},
	{"GET feature-flags", small, listFeatures},
	{"GET nodes", small, listing(addNodes)},
	{"GET nodes/{name}", small, showNode},
	{"GET nodes/{name}/memory", small, showNode},
	{"GET connections", large, listing(addConnections)},
	{"DELETE connections/{name}", small, closeConnection},
	{"DELETE connections/{node}/{name}", small, closeConnection},
	{"GET aliveness-test/{vhost}", small, checking(checkShards)},
	{"GET health/checks/alarms", small, checking(checkShards)},
	{"GET health/checks/local-alarms", small, checking(checkLocalAlarms)},
	{"GET health/checks/virtual-hosts", small, checking()},
	{"GET health/checks/is-in-service", small, checking()},
	{"GET health/checks/ready-to-serve-clients", small, checking()},
	{"GET health/checks/port-listener/{name}", small, checking(checkPort)},
	{"GET health/checks/protocol-listener/{name}", small, checking(checkProtocols)},
	{"GET healthchecks/node", small, checking(checkLocalAlarms)},
	{"GET federation-links", small, listNothing},

	{"GET vhosts", large, listing(addVhosts)},
	{"GET vhosts/{vhost}", large, showVhost},
	{"PUT vhosts/{name}", large, putVhost},
	{"DELETE vhosts/{vhost}", large, deleteVhost},
	{"GET vhost-limits/{vhost}", small, listNothing},
	{"DELETE vhost-limits/{vhost}/{name}", small, func(c *call) error { return c.done(false, nil) }}, // Terraform sends it to update a vhost

	{"GET queues", large, listQueues},
	{"GET queues/{vhost}", large, listQueues},
	{"GET queues/{vhost}/{queue}", small, showQueue},
	{"PUT queues/{vhost}/{queue}", small, putQueue},
	{"DELETE queues/{vhost}/{queue}", small, deleteQueue},
	{"DELETE queues/{vhost}/{queue}/contents", small, purgeQueue},
	{"POST queues/{vhost}/{queue}/get", 0, getMessages},

	{"GET exchanges", large, listing(addExchanges)},
	{"GET exchanges/{vhost}", large, listing(addExchanges)},
	{"GET exchanges/{vhost}/{exchange}", small, showExchange},
	{"PUT exchanges/{vhost}/{exchange}", small, putExchange},
	{"DELETE exchanges/{vhost}/{exchange}", small, deleteExchange},
	{"POST exchanges/{vhost}/{exchange}/publish", 0, publish},

	{"GET bindings", large, listing(addBindings)},
	{"GET bindings/{vhost}", large, listing(addBindings)},
	{"GET queues/{vhost}/{queue}/bindings", large, listing(addBindings)},
	{"GET exchanges/{vhost}/{source}/bindings/source", large, listing(addBindings)},
	{"GET exchanges/{vhost}/{exchange}/bindings/destination", large, listing(addBindings)},
	{"GET bindings/{vhost}/e/{source}/q/{queue}", large, listing(addBindings)},
	{"GET bindings/{vhost}/e/{source}/e/{exchange}", large, listing(addBindings)},
	{"POST bindings/{vhost}/e/{source}/q/{queue}", small, bind},
	{"POST bindings/{vhost}/e/{source}/e/{exchange}", small, bind},
	{"GET bindings/{vhost}/e/{source}/q/{queue}/{key}", large, showBinding},
	{"GET bindings/{vhost}/e/{source}/e/{exchange}/{key}", large, showBinding},
	{"DELETE bindings/{vhost}/e/{source}/q/{queue}/{key}", large, unbind},
	{"DELETE bindings/{vhost}/e/{source}/e/{exchange}/{key}", large, unbind},

	{"GET users", large, listing(addUsers)},
	{"GET users/{name}", large, showUser},
	{"GET permissions", large, listing(addPermissions)},
	{"GET users/{name}/permissions", large, listing(addPermissions)},
	{"GET vhosts/{vhost}/permissions", large, listing(addPermissions)},
	{"GET permissions/{vhost}/{name}", large, showPermission},
	{"PUT permissions/{vhost}/{name}", large, putPermission},
	{"DELETE permissions/{vhost}/{name}", large, deletePermission},
	{"PUT users/{name}", large, putUser},
	{"DELETE users/{name}", large, deleteUser},

	{"GET policies", large, listing(policies.add)},
	{"GET policies/{vhost}", large, listing(policies.add)},
	{"GET policies/{vhost}/{name}", large, policies.show},
	{"PUT policies/{vhost}/{name}", large, policies.put},
	{"DELETE policies/{vhost}/{name}", large, policies.delete},
	{"GET operator-policies", large, listing(operatorPolicies.add)},
	{"GET operator-policies/{vhost}", large, listing(operatorPolicies.add)},
	{"GET operator-policies/{vhost}/{name}", large, operatorPolicies.show},
	{"PUT operator-policies/{vhost}/{name}", large, operatorPolicies.put},
	{"DELETE operator-policies/{vhost}/{name}", large, operatorPolicies.delete},
}

// instead has the advice for a route that is refused, by its first segment.
var instead = map[string]string{
	"users":             "use ferry user add, ferry user password or ferry user list",
	"permissions":       "use ferry user grant or ferry user list",
	"topic-permissions": "rights are for whole exchanges: use ferry user grant",
	"user-limits":       "use ferry user limit",
	"vhost-limits":      "limits are for users: use ferry user limit",
	"connections":       "use ferry connection list or ferry connection close",
	"channels":          "use ferry connection list or ferry consumer list",
	"consumers":         "use ferry consumer list",
	"definitions":       "use ferry export or ferry apply",
	"health":            "use ferry health",
	"healthchecks":      "use ferry health",
	"shovels":           noShovels,
	"parameters":        noShovels,
	"federation-links":  noShovels,
}

const noShovels = "it has no shovels, federation or parameters: use ferry message move or ferry dlq redrive"

// find returns the route of a request, and its variable segments. It refuses other routes with the status
// 400. Tools take 404 for a deleted object, and rabbitmqadmin prints only the reason of a 400.
func find(method, escapedPath string) (*route, map[string]string, error) {
	request := method + " " + strings.TrimRight(strings.TrimPrefix(escapedPath, prefix), "/")
	for i := range routes {
		if path, ok := routes[i].match(request); ok {
			return &routes[i], path, nil
		}
	}
	first, _, _ := strings.Cut(request[len(method)+1:], "/")
	advice := cmp.Or(instead[first], "see ferry help")
	return nil, nil, door.Invalid("FerryMQ does not serve %.10s %.200s: %s", method, escapedPath, advice)
}

func (r *route) match(request string) (map[string]string, bool) {
	path := map[string]string{}
	for want := range strings.SplitSeq(r.pattern, "/") {
		var escaped string
		escaped, request, _ = strings.Cut(request, "/")
		switch got, err := url.PathUnescape(escaped); {
		case err == nil && got != "" && want[0] == '{':
			path[want[1:len(want)-1]] = got
		case escaped == "" && want == "{exchange}" && request == "publish": // many scripts give its real, empty name
			path["exchange"] = defaultExchange
		case want != escaped:
			return nil, false
		}
	}
	return path, request == ""
}
