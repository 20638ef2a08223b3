package fetch

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// cappedRequest keeps kgo from raising a request's version, and from splitting or rerouting it.
type cappedRequest struct {
	kmsg.Request
	version int16
}

func (r cappedRequest) MaxVersion() int16 { return r.version }

// Relay sends req, in at most its current version, to the broker that advertises address, or to any
// broker if address is empty. It never connects to an address that the source does not advertise.
func (s *Source) Relay(ctx context.Context, address string, req kmsg.Request) (kmsg.Response, error) {
	var to kmsg.Requestor = s.client
	if address != "" {
		brokers, err := s.Brokers(ctx)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(brokers, func(b Broker) bool { return b.Address() == address })
		if i < 0 {
			return nil, fmt.Errorf("the source has no live broker at %.300q", address)
		}
		to = s.client.Broker(int(brokers[i].ID))
	}
	resp, err := to.Request(ctx, cappedRequest{req, req.GetVersion()})
	if err != nil {
		return nil, s.connectionError(kmsg.NameForKey(req.Key()), err)
	}
	return resp, nil
}
