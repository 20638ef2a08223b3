package consistency

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"kagami/fsm/cut"
	"kagami/fsm/protection"
	"kagami/messages"
)

// A source that mirrors the topics itself has no transaction decisions for them. It has a consistent point instead.
// That point is also valid on this cluster as soon as the copy has everything that the source had when it offered the
// point.

const (
	// inheritPatience is how long the copy may take to reach a point of the source. The wait is limited because the
	// source, once it has a later point, can compact records of the earlier point that have not been copied yet.
	inheritPatience = 15 * time.Second
	// offerInterval is how often the source is asked while some of its sets have not been reached.
	offerInterval = time.Second
	// recheckInterval is the shortest time between two unscheduled checks of which topics the source mirrors.
	recheckInterval = 10 * time.Second
	// hiddenName stands for a topic or group of a set that the asking cluster may not see.
	hiddenName = "(hidden)"
)

// offer is a point that another cluster may inherit. Now is the current time by the clock that the point's times come
// from.
type offer struct {
	Point cut.Point
	Now   int64
}

// inheritance follows the points of the source's mirrors, set by set.
type inheritance struct {
	reached, pending cut.Point
	askedAt          time.Time
	offeredSince     map[string]int64 // by topic
}

func (s *session) findChained() {
	chain, _ := protection.Find(s.Mirrors.Findings(s.mirror), protection.KindChain)
	s.chained = make(map[string]bool, len(chain.Topics))
	for _, name := range chain.Topics {
		s.chained[name] = true
	}
}

// recheckChain makes the mirror check soon which topics the source mirrors. It is called when the source has truncated
// a log or withdrawn a point, which are signs of a failover or a start on the source.
func (s *session) recheckChain() {
	if now := s.Clock.Now(); now.Sub(s.recheckedAt) >= recheckInterval {
		s.recheckedAt = now
		s.Mirrors.Resync(s.mirror)
	}
}

// inherit returns the source's latest sets that the copy has reached. If ask is set, it also requests the source's
// current point.
func (s *session) inherit(ctx context.Context, ask bool) cut.Point {
	in := &s.inherited
	now := s.Clock.Now()
	if len(s.chained) == 0 || in.reached == nil {
		*in = inheritance{reached: cut.Point{}, pending: cut.Point{}}
	}
	isOlder := func(age time.Duration) func(string, cut.Topic) bool {
		return func(name string, t cut.Topic) bool {
			return !s.chained[name] || s.replaced[name] || now.Sub(time.UnixMilli(t.AskedAt)) > age
		}
	}
	in.pending.DeleteSets(in.pending.Sets(isOlder(inheritPatience)))
	in.reached.DeleteSets(in.reached.Sets(isOlder(2 * inheritPatience)))
	advanced := in.advance(func(name string, t cut.Topic) bool {
		for index := range t.Partitions {
			if s.coverage(messages.TopicPartition{Topic: name, Partition: index}).Round.UnixMilli() <= t.AskedAt {
				return true
			}
		}
		return false
	})
	isOfferDue := advanced || len(in.pending) == 0 || now.Sub(in.askedAt) >= offerInterval
	if ask && len(s.chained) > 0 && s.isReachable() && isOfferDue {
		s.readOffer(ctx, in)
	}
	// The source offers a set in which it has seen no transaction only after its own offset sync has caught up. This
	// cluster's offset sync must catch up too before the set is used.
	usable := maps.Clone(in.reached)
	syncedAt := s.Mirrors.Progress(s.mirror).InEffect.UnixMilli()
	unobserved := usable.Unobserved()
	usable.DeleteSets(usable.Sets(func(name string, t cut.Topic) bool {
		return unobserved[t.Set] && s.stored[name].Partitions == nil && syncedAt < in.offeredSince[name]
	}))
	return usable
}

// advance moves each set in which no topic is behind from pending to reached, and reports whether it moved any.
func (in *inheritance) advance(isBehind func(name string, t cut.Topic) bool) bool {
	arrived := maps.Clone(in.pending)
	arrived.DeleteSets(arrived.Sets(isBehind))
	in.reached.DeleteSets(in.reached.Sets(func(name string, _ cut.Topic) bool {
		return arrived[name].Partitions != nil
	}))
	for name, t := range arrived {
		in.reached[name] = t
		delete(in.pending, name)
	}
	return len(arrived) > 0
}

// readOffer adds the source's current sets to the pending ones, except where an earlier one is still pending.
func (s *session) readOffer(ctx context.Context, in *inheritance) {
	ctx, cancel := context.WithTimeoutCause(ctx, sourceTimeout, messages.ErrTimedOut)
	defer cancel()
	client := s.Mirrors.Client()
	name := s.mirror
	asked := s.Clock.Now()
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
	offered := cut.Point{}
	since := map[string]int64{}
	for _, u := range answers {
		maps.Copy(offered, s.usablePart(u, asked.UnixMilli()))
	}
	for name := range offered {
		since[name] = protection.Earliest(in.offeredSince[name], s.Clock.Now().UnixMilli()+1)
	}
	if len(since) < len(in.offeredSince) {
		s.recheckChain()
	}
	isWithdrawn := func(name string, _ cut.Topic) bool { return since[name] == 0 }
	in.reached.DeleteSets(in.reached.Sets(isWithdrawn))
	in.pending.DeleteSets(in.pending.Sets(isWithdrawn))
	offered.DeleteSets(offered.Sets(func(name string, _ cut.Topic) bool { return in.pending[name].Partitions != nil }))
	maps.Copy(in.pending, offered)
	in.askedAt = asked
	in.offeredSince = since
}

// usablePart decodes a point of the source, and keeps the mirrored topics of the sets that are valid and have
// finished their first copy. It converts their times to this node's clock.
func (s *session) usablePart(u messages.Upstream, askedAt int64) cut.Point {
	var offered cut.Point
	if json.Unmarshal(u.Point, &offered) != nil {
		return nil
	}
	point := cut.Point{}
	unmirrored := map[string][]string{}
	for name, t := range offered {
		if !s.isMirrored(messages.TopicPartition{Topic: name}) {
			unmirrored[t.Set] = append(unmirrored[t.Set], name)
			continue
		}
		age := min(max(0, u.Now-t.At), askedAt-1)
		point[name] = cut.Topic{
			Set: t.Set, At: askedAt - age, AskedAt: askedAt, Overtaken: t.Overtaken, Unsynced: t.Unsynced,
			Observed: t.Observed, Groups: slices.Compact(t.Groups), Denied: slices.Compact(t.Denied),
			Unmirrored: t.Unmirrored, Inputs: t.Inputs, Partitions: t.Partitions,
		}
	}
	point.DeleteSets(point.Sets(func(name string, t cut.Topic) bool {
		for index, p := range t.Partitions {
			c := s.coverage(messages.TopicPartition{Topic: name, Partition: index})
			isCopied := !c.Round.IsZero() && !c.FirstCopy
			isValid := p.Stable >= 0 && p.Stable <= p.End
			if !isCopied || !isValid {
				return true
			}
		}
		return t.Unsynced || !s.chained[name] || s.image.Topic(name) == nil || len(t.Partitions) == 0
	}))
	for _, name := range slices.Sorted(maps.Keys(point)) {
		t := point[name]
		t.Unmirrored = slices.Sorted(slices.Values(slices.Concat(t.Unmirrored, unmirrored[t.Set])))
		point[name] = t
		delete(unmirrored, t.Set)
	}
	return point
}

// Export returns a mirror's point as JSON, for a cluster that mirrors the same topics from this one. now is the current
// time by the coordinator's clock. The point is nil if there is none, or if the coordinator does not respond.
func (m *Manager) Export(ctx context.Context, q messages.UpstreamQuery) (_ []byte, now int64) {
	o, err := callCoordinator(ctx, m.config, readOffer, q.Mirror, q.Mirror)
	visible := cut.Point{}
	incomplete := o.Point.Sets(func(name string, t cut.Topic) bool {
		return !q.MayRead(name) || slices.ContainsFunc(t.Unmirrored, func(other string) bool {
			return !q.MayRead(other)
		})
	})
	for name, t := range o.Point {
		if !q.MayRead(name) {
			continue
		}
		isHidden := func(group string) bool { return !q.MayDescribe(group) }
		if slices.ContainsFunc(t.AllGroups(), isHidden) {
			t.Denied = []string{hiddenName}
		}
		t.Groups = slices.DeleteFunc(slices.Clone(t.Groups), isHidden)
		t.Inputs = slices.DeleteFunc(slices.Clone(t.Inputs), func(input string) bool { return !q.MayRead(input) })
		if incomplete[t.Set] {
			t.Unmirrored = []string{hiddenName}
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
	return encoded, o.Now
}
