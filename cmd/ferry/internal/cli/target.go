package cli

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	defaultURL          = "ferry://127.0.0.1:7700"
	urlVariable         = "FERRY_URL"
	credentialsVariable = "FERRY_CREDENTIALS"
)

// target is the cluster that a command connects to, and the credentials that it uses. It knows
// where both come from, because a user does not see a variable that was set an hour ago.
type target struct {
	url             string
	credentials     string // path of the file; "": none
	urlFrom         source
	credentialsFrom source
}

// source is where the value of a flag comes from.
type source int

const (
	fromDefault source = iota
	fromFlag
	fromVariable
	fromCredentials // only the URL
)

// sourceOf returns the source of a flag that has a variable.
func (a *app) sourceOf(flags *pflag.FlagSet, flag, variable string) source {
	switch {
	case flags.Changed(flag):
		return fromFlag
	case a.env(variable, "") != "":
		return fromVariable
	}
	return fromDefault
}

// name returns the setting that the user has to correct: the variable, or else the flag.
func (s source) name(flag, variable string) string {
	if s == fromVariable {
		return variable
	}
	return "--" + flag
}

// chooseTarget chooses the credentials file, and takes its URL unless another one is given. Dial
// reports a mistake in the file.
func (a *app) chooseTarget(flags *pflag.FlagSet) {
	t := &a.flags.target
	t.urlFrom, t.credentialsFrom = a.sourceOf(flags, "url", urlVariable), a.sourceOf(flags, "credentials", credentialsVariable)
	if t.credentialsFrom == fromVariable {
		t.credentials = a.env(credentialsVariable, "")
	}
	if t.credentialsFrom == fromDefault && t.urlFrom == fromDefault {
		t.credentials = a.image().LocalCredentials()
	}
	if t.credentials == "" || (t.url != "" && t.urlFrom != fromDefault) {
		return
	}
	if file, err := client.ReadCredentials(t.credentials); err == nil && file.URL != "" {
		t.url, t.urlFrom = file.URL, fromCredentials
	}
}

// explain completes the error of a command that could not connect or log in. It returns every other
// error as it is.
func (t *target) explain(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	switch {
	case errors.Is(err, client.ErrCredentials):
	case !ok || e.Op != "dial" || errors.Is(err, context.Canceled):
		return err
	case e.Code == api.CodeInvalid && e.Node == "": // from the client, not from a node
		return usagef("%s: %q: %s%s", t.urlFrom.name("url", urlVariable), e.Resource, e.Detail, t.urlAdvice())
	}
	return t.withAdvice(err)
}

// withAdvice adds to a failure to connect or log in the variables that may have caused it. It does
// not print their values: a user may have put a secret there.
func (t *target) withAdvice(err error) error {
	refused := errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrHandshake)
	notReady := errors.Is(err, client.ErrNoLeader) || errors.Is(err, client.ErrLimit) || errors.Is(err, client.ErrBusy) ||
		errors.Is(err, client.ErrShuttingDown)
	switch {
	case notReady && !refused: // a node has answered, and the cluster is the cause
		return err
	case errors.Is(err, client.ErrDenied), errors.Is(err, client.ErrCredentials) && !t.hasValidCredentials():
		return fmt.Errorf("%w%s", err, t.credentialsAdvice())
	case errors.Is(err, client.ErrTimeout) && !refused && t.urlFrom != fromCredentials:
		return fmt.Errorf("%w%s", err, t.urlAdvice()) // no node has judged the credentials
	}
	return fmt.Errorf("%w%s%s", err, t.credentialsAdvice(), t.urlAdvice())
}

func (t *target) hasValidCredentials() bool {
	_, err := client.ReadCredentials(t.credentials)
	return err == nil
}

// credentialsAdvice returns the end of an error's text, or "" if the credentials are not from
// their variable.
func (t *target) credentialsAdvice() string {
	if t.credentialsFrom != fromVariable {
		return ""
	}
	what := "the credentials"
	if t.urlFrom == fromCredentials {
		what = "the credentials and the address"
	}
	return fmt.Sprintf("; %s come from %s: correct it, or run `unset %[2]s` for a cluster without users, like that of `ferry dev`",
		what, credentialsVariable)
}

// urlAdvice returns the end of an error's text, or "" if the URL is not from its variable.
func (t *target) urlAdvice() string {
	if t.urlFrom != fromVariable {
		return ""
	}
	return addressAdvice(urlVariable)
}

// addressAdvice returns the end of an error's text about an address from a variable.
func addressAdvice(variable string) string {
	return fmt.Sprintf("; the address comes from %s: if that is left over from another cluster, run `unset %[1]s`", variable)
}
