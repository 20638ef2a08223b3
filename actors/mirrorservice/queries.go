package mirrorservice

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"kagami/actors"
	"kagami/actors/partition"
	"kagami/internal/config"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

func (n *Node) describePartition(h *partition.Handle) *pb.PartitionState {
	st := h.Status()
	health := h.Health(n.config.Clock.Now())
	s := &pb.PartitionState{
		Mirror: h.Mirror, Topic: h.TopicPartition.Topic, Partition: h.TopicPartition.Partition,
		TopicId: h.Key.TopicID[:],
		State:   st.State.String(), PreviousState: st.Previous.String(), Desired: st.Desired.String(),
		RetryAttempt: int32(st.RetryAttempt), LastError: health.Cause, StateSinceMillis: st.Since.UnixMilli(),
		LeaderEpoch: messages.NoEpoch, SourceLeaderEpoch: messages.NoEpoch, LastMirrorEpoch: st.LastMirrorEpoch,
		LatestLogEpoch: messages.NoEpoch,
		LogStart:       messages.NoOffset, LogEnd: messages.NoOffset, HighWatermark: messages.NoOffset,
		SourceHighWatermark: health.SourceOffset, Lag: health.Lag, Stalled: health.Stalled,
		LastKnownSourceOffset: health.SeenOffset, LastKnownLag: health.SeenLag,
		LastKnownAgeMillis: health.SeenAge.Milliseconds(),
		Losses: &pb.Losses{
			CutRecords: st.TruncatedRecords, CutBytes: st.TruncatedBytes, CutFrom: st.TruncatedFrom,
			CutTo:   st.TruncatedTo,
			GapFrom: st.GapFrom, GapTo: st.GapTo, GapAtMillis: st.GapAtMillis,
		},
	}
	if !st.NextRetry.IsZero() {
		s.NextRetryMillis = st.NextRetry.UnixMilli()
	}
	if r, err := n.config.Replicas.Get(h.TopicPartition); err == nil {
		rs := r.State()
		s.LeaderEpoch = rs.LeaderEpoch
		s.LogStart = rs.LogStart
		s.LogEnd = rs.End
		s.HighWatermark = rs.HighWatermark
		s.Mode = rs.Mode.String()
		s.Generation = rs.Generation
		s.ReadOnly = rs.ReadOnly
		s.LatestLogEpoch = r.Log().LatestEpoch()
	}
	leader, _, known := n.Mirrors.View(h.Mirror).Leader(h.TopicPartition)
	if known {
		s.SourceLeaderEpoch = leader.Epoch
	}
	if st.State == messages.StateMirroring {
		ls := h.Lag().Snapshot()
		f := &pb.Fetcher{FetchedBytes: ls.Bytes, LastFetchMillis: ls.Progress.SeenAt}
		if known {
			f.SourceBroker = int32(leader.ID)
			f.SourceHost = leader.Host
			f.SourcePort = leader.Port
		}
		s.Fetcher = f
	}
	return s
}

func (n *Node) mirrorSummary(ctx context.Context, mirrorName string, health MirrorHealth) (*pb.MirrorSummary, error) {
	image := n.config.Store.Image()
	mi := image.Mirror(mirrorName)
	if mi == nil {
		return nil, fmt.Errorf("%w: %s", messages.ErrUnknownMirror, mirrorName)
	}
	status, err := n.Mirrors.Status(ctx, mirrorName)
	if err != nil {
		return nil, err
	}
	s := &pb.MirrorSummary{
		Mirror: mirrorName, SourceClusterId: mi.Configs[config.MirrorSourceClusterID],
		BootstrapServers:  mi.Configs[config.BootstrapServers],
		PartitionsByState: map[string]int32{}, Lag: -1, LastRefreshError: status.LastError,
		SourceReachable:  status.LastError == "" && !status.LastRefresh.IsZero(),
		CoordinatorShard: -1,
	}
	if shards := stateTopicPartitionCount(image); shards > 0 {
		s.CoordinatorShard = messages.CoordinatorShard(mirrorName, shards)
	}
	if !status.LastRefresh.IsZero() {
		s.LastRefreshMillis = status.LastRefresh.UnixMilli()
	}
	for _, t := range image.TopicsOfMirror(mirrorName) {
		s.Topics++
		s.Partitions += int32(len(t.Partitions))
	}
	n.Partitions.Range(func(h *partition.Handle) bool {
		if h.Mirror == mirrorName {
			s.PartitionsByState[h.Status().State.String()]++
		}
		return true
	})
	s.StalledPartitions = health.Stalled
	if health.Current > 0 && health.Unknown == 0 {
		s.Lag = health.Lag
	}
	return s, nil
}

// listActors returns this node's actors, sorted by name. If there are too many, it omits partitions first.
func (n *Node) listActors(_ context.Context, q *pb.ActorListQuery) (*pb.ActorList, error) {
	limit := actors.ListLimit
	if l := int(q.GetLimit()); l > 0 && l < limit {
		limit = l
	}
	partitionErrors := map[string]string{}
	n.Partitions.Range(func(h *partition.Handle) bool {
		partitionErrors[h.ActorName()] = h.Status().Error
		return true
	})
	var others, partitions []string
	for _, name := range slices.Sorted(slices.Values(actors.Running(n.config.System))) {
		switch _, isPartition := partitionErrors[name]; {
		case !strings.HasPrefix(name, q.GetNamePrefix()):
		case isPartition:
			partitions = append(partitions, name)
		default:
			others = append(others, name)
		}
	}
	names := slices.Concat(others, partitions)
	out := &pb.ActorList{NodeId: int32(n.config.Node), Truncated: len(names) > limit}
	names = names[:min(limit, len(names))]
	slices.Sort(names)
	for _, name := range names {
		kind, _ := actors.ParseName(name)
		info := &pb.ActorInfo{Name: name, Kind: kind, Mailbox: -1, LastError: partitionErrors[name]}
		out.Actors = append(out.Actors, info)
	}
	return out, nil
}

// stateTopicPartitionCount returns the partition count of __mirror_state, or 0 if the topic does
// not exist.
func stateTopicPartitionCount(image *metadata.Image) int32 {
	if t := image.Topic(messages.MirrorStateTopic); t != nil {
		return int32(len(t.Partitions))
	}
	return 0
}

// partitionListLimit is the maximum number of partitions in a PartitionList response. It keeps the
// response within a few MiB.
const partitionListLimit = 5000

// listPartitions returns one page of the mirror partitions that this node leads, sorted by topic
// and partition.
func (n *Node) listPartitions(_ context.Context, q *pb.PartitionListQuery) (*pb.PartitionList, error) {
	limit := partitionListLimit
	if l := int(q.GetLimit()); l > 0 && l < limit {
		limit = l
	}
	var found []*partition.Handle
	n.Partitions.Range(func(h *partition.Handle) bool {
		tp := h.TopicPartition
		after := q.GetAfterTopic() == "" ||
			cmp.Or(cmp.Compare(tp.Topic, q.GetAfterTopic()), cmp.Compare(tp.Partition, q.GetAfterPartition())) > 0
		matchesMirror := q.GetMirror() == "" || h.Mirror == q.GetMirror()
		matchesTopic := q.GetTopic() == "" || tp.Topic == q.GetTopic()
		if after && matchesMirror && matchesTopic {
			found = append(found, h)
		}
		return true
	})
	slices.SortFunc(found, func(a, b *partition.Handle) int { return a.TopicPartition.Compare(b.TopicPartition) })
	out := &pb.PartitionList{Truncated: len(found) > limit}
	for _, h := range found[:min(limit, len(found))] {
		out.Partitions = append(out.Partitions, n.describePartition(h))
	}
	return out, nil
}

// listMirrors summarizes the named mirror, or all mirrors if the name is empty. States and lag
// cover only the partitions that this node leads.
func (n *Node) listMirrors(ctx context.Context, q *pb.MirrorListQuery) (*pb.MirrorList, error) {
	out := &pb.MirrorList{}
	health := n.MirrorHealth()
	for _, m := range n.config.Store.Image().Mirrors() {
		if q.GetMirror() != "" && m.Name != q.GetMirror() {
			continue
		}
		s, err := n.mirrorSummary(ctx, m.Name, health[m.Name])
		if err != nil {
			return nil, err
		}
		out.Mirrors = append(out.Mirrors, s)
	}
	return out, nil
}
