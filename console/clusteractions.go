package console

import (
	"cmp"
	"net/url"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// askClose names the connection, because the rows of its list move with each refresh.
func askClose(t *task) (*form.Form, error) {
	for c, err := range t.conn.Connections(t.ctx, client.MissingNodes(new([]client.MissingNode))) {
		if err != nil {
			return nil, err
		}
		if c.ID == t.on.Get("connection") {
			return &form.Form{Title: "Close this connection?", Submit: "Close the connection", Items: []string{shown(cmp.Or(c.Name, c.ID) + " from " + c.Addr)},
				Text: "It has " + plural(c.Held, "leased message") + ". Other consumers get its messages at once.",
				Loss: "If it owns queues, such as exclusive ones of AMQP, this permanently deletes them."}, nil
		}
	}
	return nil, inputf("this connection has ended, or its node does not answer")
}

func closeConnection(t *task) (outcome, error) {
	id := t.Checked("connection", client.CheckConnectionID)
	if err := t.Err(); err != nil {
		return outcome{}, err
	}
	return done("Connection " + shown(id) + " is closed. Its messages go to other consumers."), t.conn.CloseConnection(t.ctx, id)
}

func askLeader(t *task) (*form.Form, error) {
	state, err := status.ClusterOf(t.ctx, t.conn)
	if err != nil {
		return nil, err
	}
	shard := cmp.Or(t.on.Get("shard"), api.MainShard)
	at := slices.IndexFunc(state.Groups, func(g client.GroupInfo) bool { return api.ShardName(g.Shard) == shard })
	if at < 0 {
		return nil, inputf("there is no such shard")
	}
	group := state.Groups[at]
	nodes := status.Successors(group)
	if len(nodes) == 0 {
		return nil, inputf("no other node can lead now")
	}
	f := &form.Form{Title: "Move leadership", Text: "Clients follow the new leader by themselves.", Submit: "Move"}
	if state.Sharded() {
		f.Title += " of the shard " + shown(shard)
	}
	if group.Leader != "" {
		f.Text = "Node " + shown(group.Leader) + " leads now. " + f.Text
	}
	return f.Add(form.Field{Name: "node", Label: "To the node", Kind: form.Choice, Choices: form.Options(nodes...)}), nil
}

func transferLeader(t *task) (outcome, error) {
	node, shard := t.Text("node"), t.Text("shard")
	result := done("Node " + shown(node) + " leads.")
	if shard != "" {
		result = done("Node " + shown(node) + " leads the shard " + shown(shard) + ".")
	}
	return result, t.conn.TransferShardLeader(t.ctx, cmp.Or(shard, api.MainShard), node)
}

func leaderCommand(on url.Values) *remedy.Command {
	command := remedy.Ferry("cluster transfer-leader", "NODE")
	if shard := on.Get("shard"); shard != "" {
		return command.Flag("--shard", shard)
	}
	return command
}
