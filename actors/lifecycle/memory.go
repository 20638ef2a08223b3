package lifecycle

import (
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/internal/config"
	"kagami/messages"
)

// MemoryHooks limit the state that clients can create in a node's coordinators. A request is charged
// its estimated growth when it arrives. A measurement soon afterwards replaces the estimates, so no
// code has to account for the state that it removes.
type MemoryHooks[Core, Req any] struct {
	// Limit returns the limit for all shards together, in bytes.
	Limit func() int64
	// Size returns the approximate size of a shard's state, in bytes.
	Size func(*Core) int
	// Growth returns about how many bytes a request adds to the state. A request for which it returns
	// 0 or less is served even at the limit.
	Growth func(*Core, Req) int
}

// measureDelay is the time between a change of the state and its measurement.
const measureDelay = time.Second

// measure is the timer message that triggers a measurement.
type measure struct{}

// chargeRequest returns an error if there is no room for the state that req adds.
func (s *Server[Core, Req, Resp, Write]) chargeRequest(c actor.Context, req Req) error {
	m := s.hooks.Memory
	if m == nil {
		return nil
	}
	growth := int64(m.Growth(s.Core, req))
	if growth <= 0 {
		return nil
	}
	if limit := m.Limit(); s.set.memoryBytes.Load()+growth > limit {
		err := fmt.Errorf("%w: this node's %s would take more than %d bytes: remove unused ones or raise %s",
			messages.ErrPolicyViolation, s.set.config.Kind, limit, config.CoordinatorBytesMax)
		if !s.set.full.Swap(true) {
			s.Log.Warn("rejecting requests that need more coordinator memory", zap.Error(err))
		}
		return err
	}
	s.set.full.Store(false)
	s.setCharged(s.chargedBytes + growth)
	s.scheduleMeasure(c)
	return nil
}

func (s *Server[Core, Req, Resp, Write]) scheduleMeasure(c actor.Context) {
	if s.hooks.Memory != nil && s.stopMeasure == nil {
		s.stopMeasure = s.After(c, measureDelay, measure{})
	}
}

// measure charges the shard the size of its state, which is 0 unless the state is loaded.
func (s *Server[Core, Req, Resp, Write]) measure() {
	if s.stopMeasure != nil {
		s.stopMeasure()
		s.stopMeasure = nil
	}
	size := 0
	if s.hooks.Memory != nil && s.Core != nil {
		size = s.hooks.Memory.Size(s.Core)
	}
	s.setCharged(int64(size))
}

func (s *Server[Core, Req, Resp, Write]) setCharged(bytes int64) {
	s.set.memoryBytes.Add(bytes - s.chargedBytes)
	s.chargedBytes = bytes
}
