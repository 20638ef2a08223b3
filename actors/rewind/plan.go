package rewind

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"kagami/actors/partition"
	"kagami/fsm/rewind"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// plan implements [Manager.Plan].
func (s *session) plan(ctx context.Context, q messages.RewindRequest) (plan messages.RewindPlan, err error) {
	if q.Action != messages.RewindOffsets {
		if plan, err = s.checkTopics(s.Image(), &q); err != nil || plan.Began {
			return plan, err
		}
	}
	at, err := s.history.Resolve(q.RewindTime, s.Clock.Now().UnixMilli(), q.Action != messages.RewindOffsets)
	if err != nil {
		return plan, err
	}
	s.leases[at] = s.Clock.Now().Add(leaseTime)
	now, err := s.observe(ctx)
	switch {
	case err != nil:
		return plan, fmt.Errorf("read the mirror's offsets: %w", err)
	case q.Action == messages.RewindOffsets:
		plan, err = s.history.Offsets(at, q.Group, now)
	default:
		plan, err = s.planRewind(ctx, at, q, now)
	}
	if errors.Is(err, rewind.ErrDamaged) {
		err = fmt.Errorf("%w: the restore point of %s cannot be read, because %w; the history reaches from %s to %s",
			messages.ErrInvalidRequest,
			format(at), err, format(s.history.Oldest()), format(s.history.Newest()))
	}
	return plan, err
}

// checkTopics validates and sorts the topics of q. If they have already been stopped for the point that q selects, it
// returns a plan with Began set.
func (s *session) checkTopics(image *metadata.Image, q *messages.RewindRequest) (none messages.RewindPlan, _ error) {
	q.Topics = slices.Compact(slices.Sorted(slices.Values(q.Topics)))
	q.Keep = slices.Compact(slices.Sorted(slices.Values(q.Keep)))
	var stopped []string
	var stop messages.TopicStop
	times := map[int64]bool{}
	for _, name := range q.Topics {
		t := image.Topic(name)
		if t == nil || t.Mirror != s.mirror {
			return none, fmt.Errorf("%w: topic %.249q is not in mirror %s", messages.ErrInvalidRequest, name, s.mirror)
		}
		if !t.IsMirrored() {
			stopped = append(stopped, name)
			times[t.Stop.RewindTo] = true
			stop = t.Stop
		}
	}
	isUnselected := func(name string) bool {
		_, found := slices.BinarySearch(q.Topics, name)
		return !found
	}
	at := stop.RewindTo
	switch began := len(stopped) == len(q.Topics) && len(times) == 1 && at != 0; {
	case len(q.Topics) == 0 || slices.ContainsFunc(q.Keep, isUnselected):
		return none, fmt.Errorf("%w: a rewind needs topics, and can keep only those among them",
			messages.ErrInvalidRequest)
	case began && s.history.Find(cmp.Or(q.At, stop.At-q.AgoMillis)) == at:
		// A relative time counts from the first run of the command.
		return messages.RewindPlan{At: at, Began: true}, nil
	case began:
		return none, fmt.Errorf("%w: the topics have been rewound to %s already, which has ended their window; "+
			"if that has not finished, repeat the command with that time", messages.ErrInvalidRequest, format(at))
	case len(stopped) > 0:
		return none, fmt.Errorf("%w: these topics have been stopped, which has ended their window; "+
			"leave them out with --topics: %s", messages.ErrInvalidRequest, messages.ShortList(stopped))
	case image.Mirror(s.mirror).Window() == 0:
		return none, fmt.Errorf("%w: mirror %s has no rewind window, because %s is 0; "+
			"kagami quarantine list shows the records that the source has removed, "+
			"and kagami group reset --as-of returns a group to its earlier offsets",
			messages.ErrInvalidRequest, s.mirror, config.MirrorRewind)
	}
	return none, nil
}

func (s *session) planRewind(
	ctx context.Context, at int64, q messages.RewindRequest, now rewind.Observation,
) (messages.RewindPlan, error) {
	planner, err := s.history.Plan(at, q, now)
	if err != nil {
		return messages.RewindPlan{}, err
	}
	count := partition.CountRequest{Mirror: s.mirror, Topics: map[string][]messages.RestorePartition{}, Keep: q.Keep}
	for name, t := range planner.Point.Topics {
		count.Topics[name] = t.Partitions
	}
	counts := askLeaders(ctx, s.Config, readCounts, s.mirror, count)
	plan := planner.Finish(counts)
	if q.Action == messages.RewindExport {
		plan.Point = &planner.Point
	} else if problem := s.checkSpace(counts); problem != "" {
		plan.Refusals = append(plan.Refusals, messages.RewindNote{Text: problem})
	}
	return plan, nil
}

// checkSpace says which disk has no room for the quarantine, or returns "". A node needs room only for its largest
// partition, because a replica frees the records right after copying them.
func (s *session) checkSpace(counts map[messages.TopicPartition]rewind.Count) string {
	image := s.Image()
	needed := map[messages.NodeID]int64{}
	for tp, c := range counts {
		if t := image.Topic(tp.Topic); t != nil && int(tp.Partition) < len(t.Partitions) {
			for _, node := range t.Partitions[tp.Partition].Replicas {
				needed[node] = max(needed[node], c.CopyBytes)
			}
		}
	}
	for _, u := range s.Disks() {
		if room := max(0, u.Free-u.ProduceReserve); u.Size > 0 && needed[u.Node] > room {
			return fmt.Sprintf("the removed records do not fit into the quarantine: node %d needs %s and has %s; "+
				"free space there, for example with kagami quarantine drop",
				u.Node, humanize.IBytes(uint64(needed[u.Node])), humanize.IBytes(uint64(room)))
		}
	}
	return ""
}
