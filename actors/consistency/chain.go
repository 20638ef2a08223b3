package consistency

import (
	"context"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"time"

	"kagami/fsm/cut"
	"kagami/internal/protection"
	"kagami/messages"
)

// A source that mirrors the topics itself has no decisions about their transactions. It has a consistent point
// instead, which is also one here as soon as the copy has everything that the source had at the time.

// inheritPatience is how long the copy may take to reach a point of the source. Once the source has a later
// point, it can compact records of this one that have not been copied.
const inheritPatience = 15 * time.Second

// offer is a point that another cluster may inherit.
type offer struct {
	Point      cut.Point
	Generation int64
}

// inheritance follows the points of the source's mirrors.
type inheritance struct {
	warmup
	generation int64
	reached    cut.Point
	pending    cut.Point // received at pendingAt, and not reached yet
	pendingAt  time.Time
}

// inChain reports whether the point must come from the source's mirrors. A tracker serves only if none of the
// transactional topics comes from those.
func (s *session) inChain() bool {
	chained, ok := protection.Find(s.Mirrors.Findings(s.mirror), protection.KindChain)
	return ok && (len(s.transactional) == 0 || slices.ContainsFunc(chained.Topics, func(name string) bool { return s.transactional[name] }))
}

// inherit returns the source's latest point that the copy has reached. With ask, it also reads the next one.
func (s *session) inherit(ctx context.Context, ask bool) cut.Result {
	if s.inherited == nil {
		s.inherited = &inheritance{warmup: warmup{began: s.Clock.Now().UnixMilli() + 1, earliest: math.MaxInt64}}
	}
	in := s.inherited
	switch {
	case s.Clock.Now().Sub(in.pendingAt) > inheritPatience:
		in.pending = nil
	case in.pending != nil && s.allPartitions(in.pending, func(tp messages.TopicPartition) bool { return s.coverage(tp).Round.After(in.pendingAt) }):
		in.reached, in.pending = in.pending, nil
	}
	if ask && in.pending == nil {
		s.readOffer(ctx, in)
	}
	in.advance(s.Mirrors.Progress(s.mirror), true)
	result := cut.Result{Point: in.reached, Stable: map[messages.TopicPartition]int64{}}
	for _, point := range []cut.Point{in.pending, in.reached} {
		for name, t := range point {
			for index, p := range t.Partitions {
				result.Stable[messages.TopicPartition{Topic: name, Partition: index}] = p.Stable
			}
		}
	}
	return result
}

func (s *session) allPartitions(point cut.Point, check func(messages.TopicPartition) bool) bool {
	for name, t := range point {
		for index := range t.Partitions {
			if !check(messages.TopicPartition{Topic: name, Partition: index}) {
				return false
			}
		}
	}
	return true
}

// readOffer makes the source's current point the pending one. Its time becomes that of the request, because the
// source holds group offsets and purges back until its point has their results.
func (s *session) readOffer(ctx context.Context, in *inheritance) {
	ctx, cancel := context.WithTimeoutCause(ctx, sourceTimeout, messages.ErrTimedOut)
	defer cancel()
	client, name, asked := s.Mirrors.Client(), s.mirror, s.Clock.Now()
	answers, err := await(ctx, func() (map[string]messages.Upstream, error) {
		source, err := client.Source(ctx, name)
		if err != nil {
			return nil, err
		}
		return source.UpstreamPoints(ctx)
	})
	if err != nil {
		return // the next step tries again
	}
	point, generation := cut.Point{}, int64(0)
	for _, u := range answers {
		if part := s.usablePart(u.Point, asked); len(part) > 0 {
			maps.Copy(point, part)
			generation += u.Generation
		}
	}
	if len(point) == 0 {
		in.reached = nil
		return
	}
	if generation != in.generation {
		*in = inheritance{warmup: warmup{began: s.Clock.Now().UnixMilli() + 1, earliest: math.MaxInt64}, generation: generation}
	}
	in.pending, in.pendingAt = point, s.Clock.Now()
}

// usablePart decodes a point of the source, and keeps the mirrored topics of the sets that are valid and have
// finished their first copy.
func (s *session) usablePart(encoded []byte, at time.Time) cut.Point {
	var offered cut.Point
	if json.Unmarshal(encoded, &offered) != nil {
		return nil
	}
	point, unusable := cut.Point{}, map[string]bool{}
	for name, t := range offered {
		local := s.image.Topic(name)
		if !s.isMirrored(messages.TopicPartition{Topic: name}) {
			continue
		}
		unusable[t.Set] = unusable[t.Set] || t.Unsynced || local == nil || len(t.Partitions) == 0
		for index, p := range t.Partitions {
			c := s.coverage(messages.TopicPartition{Topic: name, Partition: index})
			unusable[t.Set] = unusable[t.Set] || c.Round.IsZero() || c.FirstCopy || p.Stable < 0 || p.Stable > p.End
		}
		point[name] = cut.Topic{Set: t.Set, At: at.UnixMilli(), Partitions: t.Partitions}
	}
	maps.DeleteFunc(point, func(_ string, t cut.Topic) bool { return unusable[t.Set] })
	return point
}

// Export returns a mirror's point as JSON, for a cluster that mirrors its topics. It returns nil if there is
// none, or the coordinator does not respond.
func (m *Manager) Export(ctx context.Context, q messages.UpstreamQuery) (_ []byte, generation int64) {
	o, err := callCoordinator(ctx, m.config, readOffer, q.Mirror, q.Mirror)
	visible := cut.Point{}
	for name, t := range o.Point {
		if t.StoppedAt != 0 || !q.MayRead(name) {
			continue
		}
		t.Partitions = maps.Clone(t.Partitions)
		for index, p := range t.Partitions {
			p.Offsets = maps.Clone(p.Offsets)
			maps.DeleteFunc(p.Offsets, func(group string, _ cut.Offset) bool { return !q.MayDescribe(group) })
			t.Partitions[index] = p
		}
		visible[name] = t
	}
	if err != nil || len(visible) == 0 {
		return nil, 0
	}
	encoded, _ := json.Marshal(visible) // it has only numbers and strings
	return encoded, o.Generation
}
