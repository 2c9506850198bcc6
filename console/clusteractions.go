package console

import (
	"cmp"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/transport/api"
)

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
	f := &form.Form{Title: "Move leadership", Text: "Clients follow the new leader by themselves.", Submit: "Move"}
	var shards, nodes []string
	if state.Sharded() {
		for _, s := range state.Layout.Shards {
			shards = append(shards, s.Name)
		}
		for _, n := range state.Layout.Nodes {
			nodes = append(nodes, n.Name)
		}
		f.Add(form.Field{Name: "shard", Label: "Of the shard", Kind: form.Choice, Choices: form.Options(shards...)})
	} else {
		for _, m := range state.Members() {
			if m.Voter && m.Healthy && !m.Leader {
				nodes = append(nodes, m.Node)
			}
		}
	}
	if len(nodes) == 0 {
		return nil, inputf("no other node can lead now")
	}
	return f.Add(form.Field{Name: "node", Label: "To the node", Kind: form.Choice, Choices: form.Options(nodes...)}), nil
}

func transferLeader(t *task) (outcome, error) {
	node := t.Text("node")
	return done("Node " + shown(node) + " leads."), t.conn.TransferShardLeader(t.ctx, cmp.Or(t.Text("shard"), api.MainShard), node)
}
