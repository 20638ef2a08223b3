package handback

import (
	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/messages"
)

// The requests that nodes send each other for a handback.
const (
	statusCall    bus.Method[string, messages.HandbackReport]        = "handback.status"
	settleCall    guest.LeaderCall[settleRequest, settled]           = "handback.settle"
	abortTxnsCall bus.Method[guest.AfterMetadata[[]int64], struct{}] = "handback.abort"
)

func (s *Service) serveCalls() error {
	stop, err := s.Bus.Handle(
		statusCall.Route(s.localStatus), abortTxnsCall.Route(guest.WhenApplied(s.Service, s.abortTransactions)),
		settleCall.Route(guest.AsLeader(s.Service, settle)))
	if err == nil {
		s.closers = append(s.closers, stop)
	}
	return err
}
