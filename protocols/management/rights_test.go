package management_test

import (
	"cmp"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/management"
	"github.com/ferrymq/ferrymq/transport/access"
)

// need is a right on the queue or exchange for which a letter stands in the manual. any is one of the four.
type need struct{ right, letter string }

var (
	fourRights = []string{"publish", "consume", "manage", "look"}
	letters    = strings.NewReplacer("{vhost}", "V", "{queue}", "Q", "{exchange}", "X", "{source}", "S", "{name}", "N", "{node}", "N", "{key}", "K")
)

// statedRights reads the table of the manual. It returns the needs of each route, such as "PUT queues/V/Q".
func statedRights(t *testing.T) map[string][]need {
	page, err := os.ReadFile("../../docs/reference/permissions.md")
	require.NoError(t, err)
	stated := map[string][]need{}
	for _, row := range regexp.MustCompile(`(?m)^\| ((?:GET|PUT|POST|DELETE|, )+) \| (.+) \| (.+) \|$`).FindAllStringSubmatch(string(page), -1) {
		var needs []need
		for _, n := range regexp.MustCompile("(admin|any|publish|consume|manage)(?:`| right)(?: [io]n ([VQXS]))?").FindAllStringSubmatch(row[3], -1) {
			needs = append(needs, need{n[1], n[2]})
		}
		for method := range strings.SplitSeq(row[1], ", ") {
			for path := range strings.SplitSeq(row[2], ", ") {
				stated[method+" "+strings.Trim(path, "`")] = needs
			}
		}
	}
	return stated
}

func login(t *testing.T, node *doortest.Node, u access.User) tool {
	return tool{t, node, u.Name, node.AddUser(&u)}
}

const somePolicy = ` {"pattern": "none", "definition": {"max-length": 1}}`

// furnish makes a virtual host with the queue Q, the exchanges X and S, bindings with the key K, policies N,
// and a permission of the user N.
func (c tool) furnish(v string) {
	for _, request := range []string{"vhosts/V", "queues/V/Q", "exchanges/V/X", "exchanges/V/S", "policies/V/N" + somePolicy, "operator-policies/V/N" + somePolicy} {
		c.want(201, "PUT "+strings.Replace(request, "V", v, 1))
	}
	c.send("PUT users/N" + userBody(""))
	c.want(201, "PUT permissions/"+v+"/N"+permitsAll)
	c.want(201, "POST bindings/"+v+`/e/S/q/Q {"routing_key": "K"}`)
	c.want(201, "POST bindings/"+v+`/e/S/e/X {"routing_key": "K"}`)
}

func TestEveryRouteWorksWithExactlyTheRightsInTheManual(t *testing.T) {
	t.Parallel()
	node, stated := doortest.StartSecure(t), statedRights(t)
	admin, users := login(t, node, access.User{Name: "root", Admin: true}), 0
	require.Len(t, stated, len(management.Routes()))
	admin.furnish("read")
	for i, pattern := range management.Routes() {
		route, v := letters.Replace(pattern), "read"
		require.Contains(t, stated, route)
		if !strings.HasPrefix(route, "GET") {
			v = fmt.Sprint("v", i)
			admin.furnish(v)
		}
		request := strings.NewReplacer("/V", "/"+v, "nodes/N", "nodes/n1").Replace(route)
		if path, creates := strings.CutPrefix(request, "PUT "); creates {
			admin.send("DELETE " + path)
			kind, _, _ := strings.Cut(path, "/")
			request += cmp.Or(map[string]string{"users": userBody(""), "permissions": permitsAll}[kind], somePolicy)
		}
		if strings.HasSuffix(route, "/publish") || strings.HasSuffix(route, "/get") {
			request += ` {"routing_key": "K", "payload": "", "ackmode": "ack_requeue_true"}`
		}
		if strings.HasPrefix(route, "DELETE connections") {
			id := idOfNewConnection(t, node, v)
			if route == "DELETE connections/N" {
				id = url.PathEscape(id)
			}
			request = "DELETE connections/" + id
		}
		port := node.URL[strings.LastIndex(node.URL, ":")+1:]
		request = strings.NewReplacer("port-listener/N", "port-listener/"+port, "protocol-listener/N", "protocol-listener/http").Replace(request)
		sendWith := func(rights []need) answer {
			users++
			u := access.User{Name: fmt.Sprint("u", users)}
			lists := map[string]*[]string{"publish": &u.Publish, "consume": &u.Consume, "manage": &u.Manage, "look": &u.Look, "any": &u.Look}
			for _, n := range rights {
				if u.Admin = n.right == "admin"; !u.Admin {
					*lists[n.right] = append(*lists[n.right], "vhost."+v+"."+n.letter)
				}
			}
			return login(t, node, u).send(request)
		}
		require.Contains(t, tool{T: t, node: node}.want(401, request).Header.Get("WWW-Authenticate"), "Basic ")
		for _, lacking := range stated[route] {
			rights := allRightsBut(lacking)
			if strings.HasPrefix(route, "DELETE bindings") { // manage on the source would do, too
				rights = slices.DeleteFunc(rights, func(n need) bool { return n == need{"manage", "S"} })
			}
			a := sendWith(rights)
			hidden := lacking == need{"any", "S"} && (a.StatusCode == 404 || a.text == "[]\n")
			require.True(t, a.StatusCode == 403 || hidden, "%s without %v: %s %s", route, lacking, a.Status, a.text)
		}
		a := sendWith(stated[route])
		require.Less(t, a.StatusCode, 300, "%s: %s", route, a.text)
	}
}

func idOfNewConnection(t *testing.T, node *doortest.Node, name string) string {
	node.Connect(client.WithName(name))
	for i, err := range node.Conn.Connections(t.Context()) {
		require.NoError(t, err)
		if i.Name == name {
			return i.ID
		}
	}
	t.Fatalf("the connection %s is not listed", name)
	return ""
}

func allRightsBut(lacking need) (all []need) {
	for _, letter := range []string{"Q", "X", "S"} {
		for _, right := range fourRights {
			if !slices.Contains([]need{{right, letter}, {"any", letter}, {"any", "V"}}, lacking) {
				all = append(all, need{right, letter})
			}
		}
	}
	return all
}

func TestListsAndSumsHaveOnlyWhatTheCallerMaySee(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	admin := login(t, node, access.User{Name: "root", Admin: true})
	admin.furnish("shop")
	admin.furnish("secret")
	admin.want(201, "PUT queues/shop/secret")
	admin.want(404, "PUT queues/misspelt/q")
	c := login(t, node, access.User{Name: "app", Consume: []string{"vhost.shop.Q"}})
	for _, list := range []string{"queues", "exchanges", "bindings", "vhosts", "policies", "operator-policies"} {
		require.Contains(t, admin.get(list).text, "secret")
		require.Contains(t, c.get(list).text, "shop")
		require.NotRegexp(t, `secret|"S"`, c.get(list).text)
	}
	c.get("overview").has(`{"object_totals.queues": 1}`)
	c.get("whoami").has(`{"name": "app", "tags": ["management"]}`)
}

func TestAClientGetsAChallengeIfAnonymousMayNot(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	node.SetUser(access.User{Name: access.AnonymousUser})
	node.SetUser(access.User{Name: "app", Manage: []string{"q"}})
	password, err := access.NewPassword("svc.orders", "app", access.NewSecret("right"))
	require.NoError(t, err)
	_, err = node.Conn.ChangeExtras(t.Context(), func(_ *access.Document, x *access.Extras) error {
		x.SetPassword(password)
		return nil
	})
	require.NoError(t, err)
	tool{T: t, node: node}.want(401, "PUT queues/%2F/q")
	tool{t, node, "svc.orders", "wrong"}.want(401, "GET overview")
	tool{t, node, "svc.orders", "right"}.want(201, "PUT queues/%2F/q")
}
