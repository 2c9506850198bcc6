package cli

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/cmd/ferry/internal/image"
	"github.com/ferrymq/ferrymq/server/config"
)

const httpVariable = image.HTTPVariable

// health checks whether a node is ready. A container without a shell can use it as
// its health check.
func (a *app) health() *cobra.Command {
	c := &cobra.Command{
		Use:   "health",
		Short: "Check whether a node is ready",
		Long: "Check whether a node is ready: exit code 0 if it is, 1 if it is not. It needs no\n" +
			"credentials: a node with TLS and users answers this request in plain HTTP, too.",
	}
	addr := c.Flags().String("http", a.env(httpVariable, config.Default().HTTP), "the node's HTTP address ("+httpVariable+")")
	timeout := c.Flags().Duration("timeout", defaultTimeout/2, "limit of the request")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if *timeout <= 0 {
			return usagef("--timeout: %v is not above 0", *timeout)
		}
		from := a.sourceOf(c.Flags(), "http", httpVariable)
		if *addr == config.HTTPOff {
			return usagef("%s: a node with --http off has no health page: give it a loopback address, or use ferry cluster status", from.name("http", httpVariable))
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		local, err := config.LocalAddr(*addr)
		if err != nil {
			return usagef("%s: %v", from.name("http", httpVariable), err)
		}
		answer, err := image.AskReady(ctx, "http://"+local+"/readyz")
		if err != nil {
			text := err.Error()
			if from == fromVariable {
				text += a.httpAdvice(err)
			}
			return errors.New(text) // not wrapped, so that the exit code is 1 for every error
		}
		_, err = fmt.Fprintln(a.Out, answer)
		return err
	}
	return c
}

// httpAdvice returns the end of an error's text if nothing answers at the address in httpVariable, or else "".
func (a *app) httpAdvice(err error) string {
	if _, unreachable := errors.AsType[*url.Error](err); !unreachable {
		return ""
	}
	if !a.image().InContainer() {
		return addressAdvice(httpVariable)
	}
	return image.HTTPAdvice
}
