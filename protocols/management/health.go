package management

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
)

// Node is what the health checks ask.
type Node interface {
	// Ready returns why the node cannot serve clients, or nil.
	Ready(asVoter bool) error
	// Alarm returns why the node refuses messages, or nil.
	Alarm() error
}

// healthPath is ElasticMQ's health check.
const healthPath = "/health"

// isProbe reports whether a request is one that health checks send without a login.
func isProbe(r *http.Request) bool {
	return (r.RequestURI == "/" || r.URL.Path == healthPath) && (r.Method == http.MethodGet || r.Method == http.MethodHead)
}

// answerProbe reports whether it has answered. It does not answer for the first page of a node that is ready.
func (h *Handler) answerProbe(w http.ResponseWriter, r *http.Request) bool {
	err := h.o.Node.Ready(false)
	if err == nil && r.URL.Path != healthPath {
		return false
	}
	sendHealth(w, err)
	return true
}

func sendHealth(w http.ResponseWriter, failure error) {
	if failure != nil {
		send(w, http.StatusServiceUnavailable, object{"status": "failed", "reason": failure.Error(),
			"alarms": []object{}}) // rabbitmqadmin 2 shows the reason only beside this list
	} else {
		send(w, http.StatusOK, object{"status": "ok"})
	}
}

// checking returns a route that fails unless the node is ready, and passes the further checks.
func checking(further ...func(*call) error) func(*call) error {
	return func(c *call) error {
		err := c.o.Node.Ready(false)
		for _, check := range further {
			if err == nil {
				err = check(c)
			}
		}
		sendHealth(c.w, err)
		return nil
	}
}

// checkShards fails unless every shard has a leader that accepts and commits messages. It sends none.
func checkShards(c *call) error {
	info, err := c.conn.Cluster(c.Context())
	return cmp.Or(shardFailure(info.Groups), err)
}

func shardFailure(groups []client.GroupInfo) error {
	for _, g := range groups {
		if why := cmp.Or(g.Fault, strings.Join(g.Alarms, ", ")); why != "" {
			return fmt.Errorf("messages are refused (%s): see ferry cluster status", why)
		}
		if slices.Contains(g.Warnings, health.WarningNotCommitting) {
			return errors.New("a leader commits no messages: see ferry cluster status")
		}
	}
	return nil
}

func checkLocalAlarms(c *call) error { return c.o.Node.Alarm() }

func checkPort(c *call) error {
	if !slices.ContainsFunc(c.o.Listeners, func(address string) bool {
		_, port := splitAddress(address)
		return port != 0 && strconv.Itoa(port) == c.path["name"]
	}) {
		return fmt.Errorf("this node does not listen on port %.20q", c.path["name"])
	}
	return nil
}

// amqpNames all mean the one listener for AMQP.
var amqpNames = []string{"amqp", "amqp091", "amqp0.9.1", "amqp0-9-1", "amqp10", "amqp1.0", "amqp1-0"}

func checkProtocols(c *call) error {
	_, amqpPort := splitAddress(c.o.AMQP)
	for name := range strings.SplitSeq(strings.ToLower(c.path["name"]), ",") {
		if name != "http" && (amqpPort == 0 || !slices.Contains(amqpNames, name)) {
			return fmt.Errorf("this node has no listener for %.20q", name)
		}
	}
	return nil
}
