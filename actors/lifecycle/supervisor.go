package lifecycle

import (
	"context"
	"fmt"
	"maps"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/messages"
	"kagami/persistence/metadata"
)

type (
	imageApplied struct {
		image *metadata.Image
		prune bool
	}
	leadershipChanged struct{ number int32 }
)

// term identifies one uninterrupted period in which this node leads a partition of the internal
// topic.
type term struct {
	key        messages.PartitionKey
	epoch      int32
	leadership uint64
}

// assignment is a partition whose leader is this node according to the metadata image.
type assignment struct {
	key     messages.PartitionKey
	epoch   int32
	replica Replica
	unwatch func()
}

// supervisor starts and stops shard actors as this node gains and loses leadership.
type supervisor struct {
	set      *Set
	ctx      context.Context //nolint:containedctx // parent of the shards' contexts, canceled by Close
	assigned map[int32]assignment
}

// Receive implements [actor.Actor].
func (s *supervisor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case imageApplied:
		s.apply(c, m.image)
		if m.prune {
			for _, ref := range s.set.Running() {
				c.Send(ref.pid, Prune{})
			}
		}
	case leadershipChanged:
		s.reconcile(c, m.number)
	case *actor.Stopping, *actor.Restarting:
		for _, a := range s.assigned {
			a.unwatch()
		}
		clear(s.assigned)
		for _, ref := range *s.set.running.Swap(&map[int32]*Ref{}) {
			// Cancel the child actor's context. The child itself needs no Stop, because protoactor
			// stops children together with their parent.
			ref.cancel()
		}
	}
}

func (s *supervisor) apply(c actor.Context, image *metadata.Image) {
	keep := map[int32]bool{}
	if t := image.Topic(s.set.config.Topic); t != nil {
		for n := range int32(len(t.Partitions)) {
			keep[n] = t.Partitions[n].Leader == s.set.config.Node && s.assign(c, t, n)
		}
	}
	for n, a := range s.assigned {
		if !keep[n] {
			a.unwatch()
			delete(s.assigned, n)
		}
		s.reconcile(c, n)
	}
}

// assign records that this node should lead partition n. It returns false if the replica is not
// open, in which case the next metadata update tries again.
func (s *supervisor) assign(c actor.Context, t *metadata.Topic, n int32) bool {
	local, err := s.set.config.Replica(messages.TopicPartition{Topic: t.Name, Partition: n})
	if err != nil {
		s.set.config.Log.Error("cannot start coordinator shard: its replica is unavailable",
			zap.String(messages.FieldTopic, t.Name), zap.Int32("shard", n), zap.Error(err))
		return false
	}
	a, known := s.assigned[n]
	if a.replica != local {
		if known {
			a.unwatch()
		}
		a.replica = local
		a.unwatch = actors.WatchLeadership(c, local, leadershipChanged{number: n})
	}
	a.key = t.Key(n)
	a.epoch = t.Partitions[n].LeaderEpoch
	s.assigned[n] = a
	return true
}

// reconcile starts or stops the actor for partition n of the internal topic. Every period of
// leadership gets a new actor, because another node may have written to the log in between.
func (s *supervisor) reconcile(c actor.Context, n int32) {
	a, leads := s.assigned[n]
	current := term{key: a.key, epoch: a.epoch}
	if leads {
		current.leadership, leads = actors.Leading(a.replica)
	}
	if ref := s.set.Running()[n]; ref != nil {
		if leads && ref.term == current {
			return
		}
		s.setRunningShard(n, nil)
		ref.cancel()
		c.Stop(ref.pid)
	}
	if !leads {
		return
	}
	cfg := s.set.config
	ctx, cancel := context.WithCancel(s.ctx)
	log := cfg.Log.Named(cfg.Name).With(zap.Int32("shard", n), zap.Int32(messages.FieldEpoch, a.epoch))
	pid := c.SpawnPrefix(actors.Props(cfg.Clock, cfg.Log, func() actor.Actor {
		return cfg.NewActor(Env{Number: n, Epoch: a.epoch, Replica: a.replica, Log: log, set: s.set, ctx: ctx})
	}), fmt.Sprintf("%s-%d", cfg.Name, n))
	s.setRunningShard(n, &Ref{root: cfg.System.Root, pid: pid, term: current, stopped: ctx.Done(), cancel: cancel})
}

func (s *supervisor) setRunningShard(n int32, ref *Ref) {
	next := maps.Clone(s.set.Running())
	delete(next, n)
	if ref != nil {
		next[n] = ref
	}
	s.set.running.Store(&next)
}
