package console

import (
	"net/http"
	"net/url"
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
	clients := connectionsOf(r.Context(), conn)
	for i := range clients.Rows {
		clients.Rows[i].Offers = c.offers(url.Values{"connection": {clients.Rows[i].Connection}}, "connection-close")
	}
	return view{Page: "cluster", Title: "Cluster", Live: true, Offers: c.offers(nil, "transfer-leader"), Data: clusterData{info, clusterFindings(info), clients}}, nil
}
