package management

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func overview(c *call) error {
	hosts, err := c.survey()
	if err != nil {
		return err
	}
	var hidden client.HiddenTotals
	var messages counts
	var traffic stats
	if c.o.Rules().User(c.user()).Monitors() {
		if hidden, err = c.conn.Internal().HiddenTotals(c.Context()); err != nil {
			return err
		}
		hidden.Sum.Shard = "hidden from " + c.user() // the key of its samples, which no queue has
		m := meter{rates: c.rates}
		messages.add(&hidden.Sum)
		traffic.add(m.stats(&hidden.Sum))
	}
	objects := map[string]int{"queues": hidden.Queues, "exchanges": hidden.Exchanges + hidden.Vhosts*len(builtInExchanges),
		"consumers": consumersOf(&hidden.Sum), "connections": 0, "channels": 0}
	for _, h := range hosts {
		messages = counts{messages.Messages + h.Messages, messages.Ready + h.Ready, messages.Unacked + h.Unacked}
		traffic.add(h.Stats)
		objects["queues"] += h.queues
		objects["exchanges"] += h.exchanges + len(builtInExchanges)
		objects["consumers"] += h.consumers
	}
	err = c.eachConnection(func(i *client.ConnectionInfo) error {
		objects["connections"]++
		objects["channels"] += i.Channels
		return nil
	})
	if err != nil {
		return err
	}
	var types []object
	for t := range client.ExchangeConsistentHash + 1 {
		types = append(types, object{"name": t.String(), "enabled": true})
	}
	listeners := []object{} // Telegraf refuses null
	if ip, port := splitAddress(c.o.AMQP); port != 0 {
		listeners = append(listeners, object{"node": c.conn.Node(), "protocol": "amqp", "ip_address": ip, "port": port})
	}
	return c.answer(object{
		"product_name": "FerryMQ", "product_version": c.o.Version, "cluster_name": "FerryMQ", "node": c.conn.Node(),
		"rabbitmq_version": declaration.RabbitMQVersion, "management_version": declaration.RabbitMQVersion,
		"disable_stats": false, "rates_mode": "basic", "exchange_types": types, "listeners": listeners,
		"object_totals": objects, "message_stats": traffic,
		"queue_totals": object{"messages": messages.Messages, "messages_ready": messages.Ready, "messages_unacknowledged": messages.Unacked,
			"messages_details": object{"rate": 0}},
		// rabbitmqadmin 2 requires that rate and these fields, which are not measured.
		"erlang_version": "", "erlang_full_version": "", "statistics_db_event_queue": 0,
		"churn_rates": object{"connection_created": 0, "connection_closed": 0, "channel_created": 0, "channel_closed": 0,
			"queue_declared": 0, "queue_created": 0, "queue_deleted": 0},
	}, nil)
}

// splitAddress returns the port 0 for an address that has none.
func splitAddress(address string) (host string, port int) {
	host, text, _ := net.SplitHostPort(address)
	port, _ = strconv.Atoi(text)
	return host, port
}

func (c *call) user() string { return cmp.Or(c.conn.User(), access.AnonymousUser) }

// loginName returns the name of the request's login. A name beside a JWT is not verified, so it does not count.
func (c *call) loginName() string {
	if login, _, _ := c.HTTP.BasicAuth(); login != "" && c.Identity().Issuer == "" {
		return login
	}
	return c.user()
}

// withPerson adds the name from single sign-on, if there is one.
func withPerson(o object, person string) object {
	if person != "" {
		o["person"] = person
	}
	return o
}

func whoami(c *call) error {
	tag := "management"
	if c.o.Rules().May(c.user(), access.Admin, "") {
		tag = "administrator"
	} else if u := c.o.Rules().User(c.user()); u != nil && u.Monitors() {
		tag = "monitoring"
	}
	return c.answer(withPerson(object{"name": c.loginName(), "tags": []string{tag}}, c.Identity().Name), nil)
}

// listFeatures names stream_queue although streams are refused. NServiceBus uses none, but takes the flag as
// the sign that quorum queues can forward dead letters at least once.
func listFeatures(c *call) error {
	flag := func(name string) object {
		return object{"name": name, "state": "enabled", "stability": "stable", "desc": "", "doc_url": "", "provided_by": ""}
	}
	return c.answer([]object{flag("quorum_queue"), flag("stream_queue")}, nil)
}

// alarmsOf returns RabbitMQ's alarms for the leader of a shard. Monitors take them as the sign of blocked
// publishers, so a held queue counts too. It fails no health check, which would take the node from all clients.
func alarmsOf(g client.GroupInfo) (memory, disk bool) {
	memory = slices.Contains(g.Alarms, api.ExplainMemory) || slices.Contains(g.Alarms, api.ExplainBacklog)
	disk = slices.Contains(g.Alarms, api.ExplainDisk)
	for _, h := range g.Held {
		if !h.PublishersWait() {
			continue
		}
		if h.Cause == api.CauseMemory {
			memory = true
		} else {
			disk = true
		}
	}
	return memory, disk
}

// nodes describes the nodes by name. A node has the alarms of the shards that it leads, and that of its disk.
func (c *call) nodes() (map[string]object, error) {
	info, err := health.Read(c.Context(), c.conn, false)
	all := map[string]object{}
	node := func(name string) object {
		if all[name] == nil {
			all[name] = object{"name": name, "type": "disc", "running": false, "partitions": []string{}, "mem_alarm": false, "disk_free_alarm": false,
				// rabbitmqadmin 2 requires these fields, also of a node that is down.
				"uptime": 0, "mem_limit": 0, "fd_total": 0, "run_queue": 0, "processors": 0, "os_pid": "0", "proc_total": 0, "disk_free_limit": 0,
				"rates_mode": "basic", "enabled_plugins": []string{}, "being_drained": false}
		}
		return all[name]
	}
	for _, g := range info.Groups {
		memory, disk := alarmsOf(g)
		for _, m := range g.Members {
			n := node(m.Node)
			n["running"] = n["running"] == true || m.Healthy
			n["mem_alarm"] = n["mem_alarm"] == true || (m.Leader && memory)
			n["disk_free_alarm"] = n["disk_free_alarm"] == true || (m.Leader && disk)
		}
	}
	for _, n := range info.Nodes() { // also one that is silent and has no replica
		if described := node(n.Name); n.Usage.DiskFull {
			described["disk_free_alarm"] = true
		}
	}
	for _, u := range info.Usage {
		maps.Copy(node(u.Node), object{"running": true, "uptime": u.UptimeMs, "mem_used": u.MemoryBytes, "mem_limit": u.MemoryLimit,
			"memory": object{"total": u.MemoryBytes}, "disk_free": u.DiskFree, "fd_used": u.OpenFiles, "fd_total": u.OpenFilesLimit})
	}
	return all, err
}

func addNodes(l *list) error {
	all, err := l.nodes()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		err = cmp.Or(err, l.add(name, func() any { return all[name] }))
	}
	return err
}

func showNode(c *call) error {
	all, err := c.nodes()
	if err == nil && all[c.path["name"]] == nil {
		return errNotFound
	}
	return c.answer(all[c.path["name"]], err)
}

// eachConnection visits the connections of AMQP clients. The broker lists each once for every shard that it uses.
func (c *call) eachConnection(visit func(*client.ConnectionInfo) error) error {
	seen := map[[2]string]bool{}
	for i, err := range c.conn.Connections(c.Context()) {
		if socket := [2]string{i.Node, i.Addr}; err == nil && i.Door == "amqp" && !seen[socket] {
			seen[socket] = true
			err = visit(&i)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func addConnections(l *list) error {
	return l.eachConnection(func(i *client.ConnectionInfo) error {
		return l.add(i.ID, func() any {
			host, port := splitAddress(i.Addr)
			o := object{"name": i.ID, "node": i.Node, "user": i.User, "vhost": i.Vhost, "state": "running", "protocol": "AMQP 0-9-1", "channels": i.Channels,
				"peer_host": host, "peer_port": port, "connected_at": i.Since.UnixMilli(), "client_properties": object{"connection_name": i.Name}}
			if i.Container != "" {
				o["protocol"], o["container_id"] = "AMQP 1-0", i.Container
			}
			return withPerson(o, i.Person)
		})
	})
}

// closeConnection also takes a name whose slash is not escaped, as the tests of RabbitMQ's clients send it.
func closeConnection(c *call) error {
	return c.done(false, c.conn.CloseConnection(c.Context(), strings.TrimPrefix(c.path["node"]+"/"+c.path["name"], "/")))
}
