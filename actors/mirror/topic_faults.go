package mirror

import (
	"context"
	"errors"
	"slices"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fsm/source"
	"kagami/messages"
)

// suspect tracks a topic that the source may have deleted or recreated, or may itself be mirroring
// (a mirror loop). The topic is tracked until a metadata refresh confirms or refutes the suspicion.
type suspect struct {
	// clearableFrom is the sequence number of the first metadata refresh that may declare the topic
	// healthy. Earlier refreshes may have read the source's metadata before the problem arose.
	clearableFrom int64
	loop          bool // if set, refreshes also check whether the source is itself mirroring the topic
}

// recordSuspectedFault notes that a topic may have been recreated on the source, or that the source
// may itself be mirroring it (a loop). Only a refresh that starts later may declare the topic
// healthy again. For a recreated topic it takes the second such refresh, because the first may
// still get stale metadata.
func (m *mirrorActor) recordSuspectedFault(msg suspectTopic) {
	s := m.suspects[msg.topic]
	if msg.loop {
		s.loop = true
		s.clearableFrom = max(s.clearableFrom, m.cycle+1)
	} else {
		s.clearableFrom = max(s.clearableFrom, m.cycle+2)
	}
	m.suspects[msg.topic] = s
}

func (m *mirrorActor) loopSuspects() []string {
	var out []string
	for topic, s := range m.suspects {
		if s.loop {
			out = append(out, topic)
		}
	}
	slices.Sort(out)
	return out
}

// reportFaults tells the listener about the topic problems that a metadata refresh found, and
// returns the healthy topics. A topic does not count as healthy if a problem with it was suspected
// so recently that this refresh may have seen stale metadata.
func (m *mirrorActor) reportFaults(r refreshResult) map[string]struct{} {
	for _, f := range r.faults {
		m.listener.TopicFault(m.name, f.Topic, f.Hold, f.Text)
		if s := m.suspects[f.Topic]; !s.loop {
			// The suspicion is confirmed, so forget it. Every refresh checks for deleted and
			// recreated topics anyway. Only the check for a mirror loop needs the entry.
			delete(m.suspects, f.Topic)
		}
	}
	healthy := make(map[string]struct{}, len(r.healthy))
	for _, topic := range r.healthy {
		if s, ok := m.suspects[topic]; ok && s.clearableFrom > m.cycle {
			continue
		}
		delete(m.suspects, topic)
		healthy[topic] = struct{}{}
	}
	image := m.Host.Image()
	for topic := range m.suspects {
		if t := image.Topic(topic); t == nil || t.Mirror != m.name || t.Desired == messages.DesiredStopped {
			delete(m.suspects, topic)
		}
	}
	return healthy
}

// checkLoops rechecks the topics suspected of a mirror loop. A topic that the source still mirrors
// moves from result.healthy to result.faults. If the check is inconclusive, the topic ends up in
// neither list.
func (r refresher) checkLoops(ctx context.Context, result *refreshResult) {
	if len(r.loops) == 0 {
		return
	}
	mirrors, err := r.source.AllMirrors(ctx, r.host.Image().ClusterID())
	if err != nil {
		r.log.Warn("cannot check whether a mirror loop has ended; "+
			"the partitions that failed because of the loop stay FAILED", zap.Error(err))
	}
	result.healthy = slices.DeleteFunc(result.healthy, func(topic string) bool {
		if !slices.Contains(r.loops, topic) {
			return false
		}
		if err != nil {
			return true
		}
		loop := mirrors.CheckLoop(topic)
		if errors.Is(loop, fetch.ErrMirrorLoop) {
			result.faults = append(result.faults, source.Fault{
				Topic: topic,
				Hold:  messages.HoldMirrorLoop,
				Text:  loop.Error(),
			})
		}
		return loop != nil
	})
}
