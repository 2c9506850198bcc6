package cli

import (
	"context"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/image"
)

// image returns this run as package image sees it.
func (a *app) image() image.Process {
	return image.Process{Env: a.Env, Out: a.Out, Err: a.Err, Root: a.imageRoot, StartNode: a.runContainer}
}

// container is the command of a container that is given none.
func (a *app) container() *cobra.Command {
	return &cobra.Command{Use: "container", Hidden: true, RunE: func(cmd *cobra.Command, _ []string) error { return a.runContainer(cmd.Context()) }}
}

// runContainer runs `ferry dev` or `ferry server`. The image ran `server` up to 0.3.0, and a container with the
// settings or the data of a server must not become an open `dev`.
func (a *app) runContainer(ctx context.Context) error {
	c := a.dev()
	if a.image().IsServer() {
		c = a.server()
	}
	c.SetContext(ctx)
	return c.RunE(c, nil)
}

func pathExists(parts ...string) bool {
	_, err := os.Stat(filepath.Join(parts...))
	return err == nil
}
