package console

import (
	"net/http"

	"github.com/ferrymq/ferrymq/transport/access"
)

type clusterData struct {
	clusterState
	Findings []finding
	Clients  clientList
}

func (c *caller) cluster(r *http.Request) (view, error) {
	conn, err := c.connected(r.Context())
	if err != nil {
		return view{}, err
	}
	info, err := clusterOf(r.Context(), conn)
	if err != nil {
		return view{}, err
	}
	return view{Page: "cluster", Title: "Cluster", Live: true, Write: c.may(access.Admin, ""), Data: clusterData{info, clusterFindings(info), connectionsOf(r.Context(), conn)}}, nil
}
