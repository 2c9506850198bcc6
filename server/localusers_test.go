package server_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestTheTokenOnAVolumeEndsWhenThatLeavesTheCluster(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	all := []*config.Config{setupConfig(t, shopExport), setupConfig(t, shopExport), setupConfig(t, shopExport)}
	var nodes []setupNode
	for i, c := range all {
		c.Node, c.BootstrapExpect, c.Join = fmt.Sprint("n", 3-i), 3, []string{all[0].Gossip}
		nodes = append(nodes, beginSetup(t, c))
	}
	for _, n := range nodes {
		defer n.awaitReady().Stop()
	}
	conn, err := client.Dial(ctx, "ferry://"+all[0].Listen, client.WithCredentials(filepath.Join(all[0].Data, server.CredentialsFile)))
	require.NoError(t, err)
	defer conn.Close()
	giveToken := func(user string) {
		token, _ := access.NewToken(user, time.Now(), time.Time{})
		_, err := conn.ChangeAccess(ctx, func(d *access.Document) error {
			d.Remove(user)
			d.Users = append(d.Users, access.User{Name: user, Admin: true, Tokens: []access.Token{token}})
			return nil
		})
		require.NoError(t, err)
	}
	revoked := func(users ...string) func() bool {
		return func() bool {
			a, err := conn.Access(ctx)
			return err == nil && !slices.ContainsFunc(users, func(u string) bool { return len(a.User(u).Tokens) > 0 })
		}
	}

	giveToken("operator") // so a new volume gets no token that would replace the old one
	giveToken(access.DevUser)
	const ofN1 = access.NodeUserPrefix + "n1"
	nodes[2].end()
	require.False(t, revoked(ofN1)() || revoked(access.DevUser)())
	all[2].Data = t.TempDir()
	replaced := beginSetup(t, all[2]).awaitReady()
	require.Eventually(t, revoked(ofN1, access.DevUser), time.Minute, 20*time.Millisecond, "the volume was replaced")

	giveToken(ofN1)
	giveToken(access.DevUser)
	replaced.end()
	require.Eventually(t, func() bool {
		info, _ := conn.Cluster(ctx)
		for _, g := range info.Groups {
			for _, m := range g.Members {
				if m.Node == "n1" {
					_, _ = conn.RemoveServer(ctx, m.ServerID) // the next round repeats it
				}
			}
		}
		return revoked(ofN1, access.DevUser)()
	}, time.Minute, 50*time.Millisecond, "the node was removed")
	require.False(t, revoked(access.NodeUserPrefix+"n2")())
}
