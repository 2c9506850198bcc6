package broker

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// Messages that name an exchange and keys.

func decodeRoute(in *intake, payload []byte) (command.Command, error) {
	var m transport.Route
	if err := m.Decode(payload); err != nil {
		return nil, err
	}
	head, err := in.header(&m.OpHeader, int(m.Count))
	if err != nil {
		return nil, err
	}
	in.setTerms(m.Stop != api.StopNever)
	if m.Ordered {
		return nil, refuse(api.CodeInvalid, "routed messages cannot be ordered: chain them, or use a commit")
	}
	if err := checkChain(&transport.Publish{Stop: m.Stop}, in.request.Chains); err != nil {
		return nil, err
	}
	if err := in.require(command.VersionDoors, "routing"); err != nil {
		return nil, err
	}
	check := recordCheck{in: in, routed: true}
	if err := check.all(m.Records, m.Count); err != nil {
		return nil, err
	}
	return &command.Route{OpHeader: head, Stop: m.Stop, Count: m.Count, Records: m.Records}, nil
}

func checkRoute(r rights, x *command.Route) string { return checkRouted(r, x.Records, x.Count) }

// checkRouted returns why the user may not publish routed messages, or "". A message needs the right on its
// exchange. Through the default exchange it needs the right on each queue.
func checkRouted(r rights, messages []byte, count uint32) (why string) {
	if r.may(access.Publish, access.All) {
		return ""
	}
	var a routed.Address
	allowed := map[string]bool{}
	_ = transport.EachRecord(messages, count, func(message []byte) error {
		address, record, err := routed.Split(message)
		if err != nil { // a commit before machine version 3
			why = r.need("", access.Publish)
			return err
		}
		if why == "" && !allowed[string(address)] {
			encoded := string(address)
			a.Read(encoded)
			why, allowed[encoded] = checkAddress(r, &a), true
		}
		if why == "" {
			why = r.checkReplyTo(record)
		}
		return nil
	})
	return why
}

func checkAddress(r rights, a *routed.Address) string {
	if a.Exchange != "" {
		return r.need(a.Exchange, access.Publish)
	}
	for _, queue := range a.Keys {
		if why := r.need(queue, access.Publish); why != "" && queue != "" {
			return why
		}
	}
	return ""
}
