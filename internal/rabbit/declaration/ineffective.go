package declaration

import (
	"context"
	"errors"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/table"
)

// refuseIneffective refuses a key that would be ignored at the cost of the order of messages. Earlier releases
// have stored such policies, so a stored one can be set again, and a definitions file can have one.
func refuseIneffective(ctx context.Context, conn *client.Conn, p access.Policy) error {
	why := WhyIneffective(p)
	if why == nil {
		return nil
	}
	x, err := conn.Extras(ctx)
	if err != nil || slices.ContainsFunc(x.Policies, func(o access.Policy) bool { return namedLike(p)(o) && WhyIneffective(o) != nil }) {
		return err
	}
	return &client.Error{Code: api.CodeInvalid, Op: "set policy", Detail: why.Error()}
}

// WhyIneffective returns why a key of a policy is ignored at the cost of the order of messages, or nil.
func WhyIneffective(p access.Policy) error {
	definition, _ := table.FromJSON(p.Definition) // an invalid one has no keys
	if _, has := definition.Get("max-priority"); has {
		return errors.New("max-priority: a policy cannot give priorities, as in RabbitMQ: declare the queue with x-max-priority")
	}
	return nil
}
