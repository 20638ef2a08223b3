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
	// Evicts requests an [Evict] event every second while the shards together are near the limit.
	Evicts bool
}

// measureDelay is the time between a change of the state and its measurement.
const measureDelay = time.Second

// evictAbovePercent is the share of the limit from which shards evict, so that requests are not refused meanwhile.
const evictAbovePercent = 90

// Evict asks a shard to remove some of the state that it can best do without.
type Evict struct{}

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
		s.scheduleMeasure(c) // which may evict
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

// nextEviction returns an [Evict] event if one is due, and otherwise nil.
func (s *Server[Core, Req, Resp, Write]) nextEviction(c actor.Context) any {
	m := s.hooks.Memory
	evicts := m != nil && m.Evicts
	if !evicts || s.CheckAvailable() != nil || s.set.memoryBytes.Load() <= m.Limit()/100*evictAbovePercent {
		return nil
	}
	s.scheduleMeasure(c)
	return Evict{}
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
