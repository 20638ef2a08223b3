package target

// This file finds out whether topics have taken writes since they moved, for an undo and for the status that offers it.

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/guest"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/clock"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

const (
	// The status looks for writes every unwrittenInterval, or less often while over 1,000 partitions have none.
	unwrittenInterval             = 2 * time.Second
	unwrittenIntervalPerPartition = 2 * time.Millisecond

	writtenCall guest.LeaderCall[writtenRequest, bool] = "target.written"
)

// moves describes stopped topics that are writable on the same cluster.
type moves struct {
	topics []*metadata.Topic // sorted by name
	stops  map[messages.TopicPartition]messages.Progress
	target *metadata.Target // nil for this cluster
}

// readMoves divides stopped topics into those that are writable here, and those that have moved to the target.
func (s *Service) readMoves(ctx context.Context, mirror string, topics []*metadata.Topic) (here, moved moves, _ error) {
	stops, err := s.config.Mirrors.Stops(ctx, mirror, topics)
	if err != nil {
		return here, moved, err
	}

	here = moves{stops: stops}
	moved = moves{stops: stops, target: s.node.Store.Image().Target(mirror)}
	for _, tp := range partitionsOf(topics) {
		if _, stopped := stops[tp]; !stopped {
			return here, moved, fmt.Errorf("%s has not finished its stop; repeat kagami failover to wait for that", tp)
		}
	}

	for _, t := range topics {
		switch {
		case t.Move.IsZero():
			here.topics = append(here.topics, t)
		case moved.target == nil:
			return here, moved, fmt.Errorf("the target of mirror %s has changed meanwhile", mirror)
		default:
			moved.topics = append(moved.topics, t)
		}
	}
	return here, moved, nil
}

// unchanged returns the topics that still have the same stop in image.
func (m moves) unchanged(image *metadata.Image) (topics []*metadata.Topic) {
	for _, t := range m.topics {
		if now := image.Topic(t.Name); now != nil && !now.IsMirrored() && now.Stop.At == t.Stop.At {
			topics = append(topics, now)
		}
	}
	return topics
}

// writtenRequest asks whether a local partition has records from an offset on. With Fenced, it fails unless the write
// fence keeps the result true.
type writtenRequest struct {
	guest.PartitionRequest
	From   int64
	Fenced bool
}

func isWritten(ctx context.Context, r *replica.Replica, _ *kraft.Cluster, req writtenRequest) (bool, error) {
	if req.Fenced {
		if err := r.ConfirmWriteFence(ctx); err != nil {
			return false, err
		}
	}
	state := r.State()
	if req.From < state.LogStart {
		return true, nil
	}
	return batch.HasRecords(req.From, state.End, func(offset int64) ([]byte, error) {
		return persistence.ReadBatches(r.Log(), offset, 1, state.End)
	})
}

// writtenHere returns the topics that have taken writes on this cluster. With an error, there may be more.
func (m moves) writtenHere(ctx context.Context, node *guest.Service, fenced bool) (written []string, err error) {
	var requests []writtenRequest
	for _, tp := range partitionsOf(m.topics) {
		request := writtenRequest{From: m.stops[tp].LocalWritesFrom, Fenced: fenced}
		request.TopicPartition = tp
		requests = append(requests, request)
	}
	for i, result := range guest.OnLeaders(ctx, node, writtenCall, nil, requests) {
		err = cmp.Or(err, result.Err)
		if result.Value {
			written = append(written, requests[i].Topic)
		}
	}
	return slices.Compact(written), err
}

// writtenOn is like writtenHere for the target, which got exactly the local log. It reads up to the high watermarks, or
// to the given log ends if those are higher.
func (m moves) writtenOn(
	ctx context.Context, cluster *kraft.Cluster, logEnds map[messages.TopicPartition]int64,
) (written []string, _ error) {
	described, err := cluster.Topics(ctx, guest.Names(m.topics))
	if err != nil {
		return nil, err
	}

	ends := cluster.EndOffsets(ctx, slices.Collect(maps.Values(described.Topics)))
	hasRecords := func(t *metadata.Topic) (bool, error) {
		if described.Topics[t.Name].ID != m.target.Topic(t).TargetID || len(ends[t.Name]) != len(t.Partitions) {
			return false, fmt.Errorf("topic %s has been deleted on the target, or has other partitions there", t.Name)
		}
		for n, end := range ends[t.Name] {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(n)}
			if end == messages.NoOffset {
				return false, fmt.Errorf("the leader of %s on the target does not respond", tp)
			}
			found, err := cluster.HasRecords(ctx, tp, m.stops[tp].LocalWritesFrom, max(end, logEnds[tp]))
			if found || err != nil {
				return found, err
			}
		}
		return false, nil
	}

	found := make([]bool, len(m.topics))
	errs := make([]error, len(m.topics))
	parallel.For(len(m.topics), parallelAdoptions, func(i int) { found[i], errs[i] = hasRecords(m.topics[i]) })
	for i, t := range m.topics {
		if found[i] {
			written = append(written, t.Name)
		}
	}
	return written, cmp.Or(errs...)
}

// stopID identifies one stop of a topic.
type stopID struct {
	topic string
	at    int64
}

// unwrittenWatch finds the topics of one mirror whose move could be undone.
type unwrittenWatch struct {
	service *Service
	mirror  string
	written map[stopID]bool // they need not be read again
	cluster *kraft.Cluster  // the client of the target, or nil
}

// watchUnwritten keeps [Targets.Unwritten] up to date until ctx ends.
func (s *Service) watchUnwritten(ctx context.Context) {
	watches := map[string]*unwrittenWatch{}
	for interval := unwrittenInterval; clock.Tick(ctx, s.node.Clock, interval) == nil; {
		image := s.node.Store.Image()
		for _, m := range image.Mirrors() {
			if watches[m.Name] == nil {
				watches[m.Name] = &unwrittenWatch{service: s, mirror: m.Name, written: map[stopID]bool{}}
			}
		}
		unwritten := map[stopID]bool{}
		partitions := 0
		for mirror, w := range watches {
			examined, found := w.find(ctx, image)
			for _, t := range examined {
				unwritten[stopID{t.Name, t.Stop.At}] = false
			}
			for _, t := range found {
				unwritten[stopID{t.Name, t.Stop.At}] = true
				partitions += len(t.Partitions)
			}
			if image.Mirror(mirror) == nil {
				w.disconnect()
				delete(watches, mirror)
			}
		}
		s.config.Targets.unwritten.Store(&unwritten)
		interval = max(unwrittenInterval, time.Duration(partitions)*unwrittenIntervalPerPartition)
	}

	for _, w := range watches {
		w.disconnect()
	}
}

// candidates returns the topics for which the table accepts an undo, and those of them that must be read to find out
// whether they have taken writes. It returns nothing until the source serves one of the stopped topics.
func (w *unwrittenWatch) candidates(image *metadata.Image) (all, toRead []*metadata.Topic) {
	onSource := w.service.config.Mirrors.OnOldSource(w.mirror)
	if len(onSource) == 0 {
		clear(w.written)
	}
	if !slices.Contains(slices.Collect(maps.Values(onSource)), true) {
		return nil, nil
	}
	for _, t := range image.TopicsOfMirror(w.mirror) {
		if !cycle.Decide(locate.Topic(image, w.mirror, t, 0), cycle.Undo).Accepts() {
			continue
		}
		all = append(all, t)
		if onSource[t.Name] && !w.written[stopID{t.Name, t.Stop.At}] {
			toRead = append(toRead, t)
		}
	}
	return all, toRead
}

// find returns the topics that it has examined, and those of them that are known to have taken no writes.
func (w *unwrittenWatch) find(ctx context.Context, image *metadata.Image) (examined, unwritten []*metadata.Topic) {
	examined, topics := w.candidates(image)
	if len(topics) == 0 {
		w.disconnect()
		return examined, nil
	}

	limited, cancel := context.WithTimeoutCause(ctx, guest.CallTimeout, messages.ErrTimedOut)
	defer cancel()
	here, moved, err := w.service.readMoves(limited, w.mirror, topics)
	if err != nil {
		return nil, nil
	}

	add := func(m moves, written []string, err error) {
		for _, t := range m.topics {
			if _, found := slices.BinarySearch(written, t.Name); found {
				w.written[stopID{t.Name, t.Stop.At}] = true
			} else if err == nil {
				unwritten = append(unwritten, t)
			}
		}
	}

	written, err := here.writtenHere(limited, w.service.node, false)
	add(here, written, err)
	if len(moved.topics) > 0 && w.connect(ctx) == nil {
		written, err = moved.writtenOn(limited, w.cluster, nil)
		add(moved, written, err)
	}
	if err != nil { // the settings may have changed
		w.disconnect()
	}
	return examined, unwritten
}

func (w *unwrittenWatch) connect(ctx context.Context) error {
	if w.cluster != nil {
		return nil
	}
	settings, err := w.service.node.OpenSettings(w.mirror, storedSettings(w.service.node, w.mirror))
	if err == nil {
		w.cluster, err = kraft.NewCluster(ctx, settings.Brokers, zap.NewNop()) // it would log an outage each time
	}
	return err
}

func (w *unwrittenWatch) disconnect() {
	if w.cluster != nil {
		w.cluster.Close()
		w.cluster = nil
	}
}

// Unwritten returns the names of those stopped topics that have gained no partitions, had taken no writes a moment ago,
// and that their source still serves. It knows only the topics of the mirrors that this node coordinates.
// unexamined has the stopped topics about which it has no result.
func (ts *Targets) Unwritten(topics []*metadata.Topic) (names, unexamined []string) {
	results := *cmp.Or(ts.unwritten.Load(), new(map[stopID]bool))
	for _, t := range topics {
		hasGrown := len(t.Partitions) > int(t.Stop.Partitions) && t.Stop.Partitions > 0
		switch isUnwritten, isExamined := results[stopID{t.Name, t.Stop.At}]; {
		case t.IsMirrored(), hasGrown:
		case isUnwritten:
			names = append(names, t.Name)
		case !isExamined:
			unexamined = append(unexamined, t.Name)
		}
	}
	return names, unexamined
}
