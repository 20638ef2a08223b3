package mirrorservice

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"kagami/actors"
	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/internal/config"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// Name prefixes and kinds of the actors that queries can address or list.
const (
	mirrorActorPrefix  = "mirror/"
	partActorPrefix    = "partition/"
	kindPartition      = "partition"
	kindMirror         = "mirror"
	kindCoordinator    = "coordinator"
	kindController     = "controller"
	kindFetcher        = "fetcher"
	coordinatorActorID = "coordinator/"
	fetcherActorID     = "fetcher/"
)

// PartitionActor returns the name under which a partition can be queried.
func PartitionActor(id messages.TopicID, index int32) string {
	return partActorPrefix + id.String() + "/" + strconv.Itoa(int(index))
}

// MirrorActor returns the name under which a mirror can be queried on any node.
func MirrorActor(mirrorName string) string { return mirrorActorPrefix + mirrorName }

// HandleQuery serves an actor RPC query for the named actor. Partition queries are served from
// published snapshots, so they do not wait for a busy actor.
func (n *Node) HandleQuery(ctx context.Context, name string, msg []byte) ([]byte, error) {
	if name == progressActor {
		return n.Partitions.CurrentProgress().Encode()
	}
	if name == roundsActor {
		return n.serveCover(msg)
	}
	var q pb.Query
	if err := proto.Unmarshal(msg, &q); err != nil {
		return nil, fmt.Errorf("%w: decode query: %w", messages.ErrInvalidRequest, err)
	}
	result, err := n.dispatchQuery(ctx, name, &q)
	if err != nil {
		return nil, err
	}
	return proto.Marshal(result)
}

func (n *Node) dispatchQuery(ctx context.Context, name string, q *pb.Query) (*pb.QueryResult, error) {
	switch kind := q.GetQuery().(type) {
	case *pb.Query_ActorList:
		if name == actors.NodeActor {
			return &pb.QueryResult{Result: &pb.QueryResult_ActorList{ActorList: n.listActors(kind.ActorList)}}, nil
		}
	case *pb.Query_PartitionList:
		if name == actors.NodeActor {
			return &pb.QueryResult{Result: &pb.QueryResult_PartitionList{PartitionList: n.PartitionList(kind.PartitionList)}}, nil
		}
	case *pb.Query_MirrorList:
		if name == actors.NodeActor {
			l, err := n.MirrorList(ctx, kind.MirrorList.GetMirror())
			return &pb.QueryResult{Result: &pb.QueryResult_MirrorList{MirrorList: l}}, err
		}
	case *pb.Query_PartitionRanges:
		if name == actors.NodeActor {
			return &pb.QueryResult{Result: &pb.QueryResult_PartitionRanges{PartitionRanges: n.partitionRanges(kind.PartitionRanges)}}, nil
		}
	case *pb.Query_SyncOffsets:
		if name == actors.NodeActor {
			ctx, cancel := context.WithTimeoutCause(ctx, finalSyncTimeout-finalSyncMargin, messages.ErrTimedOut)
			defer cancel()
			s, err := n.Mirrors.SyncOffsets(ctx, kind.SyncOffsets.GetMirror(), kind.SyncOffsets.GetLatestTopics()...)
			return &pb.QueryResult{Result: &pb.QueryResult_SyncedOffsets{SyncedOffsets: s}}, err
		}
	case *pb.Query_Horizon:
		if name == actors.NodeActor {
			h, err := n.Mirrors.Horizon(kind.Horizon.GetMirror())
			return &pb.QueryResult{Result: &pb.QueryResult_Horizon{Horizon: h}}, err
		}
	case *pb.Query_PartitionState:
		if rest, ok := strings.CutPrefix(name, partActorPrefix); ok {
			s, err := n.partitionState(rest)
			return &pb.QueryResult{Result: &pb.QueryResult_PartitionState{PartitionState: s}}, err
		}
	case *pb.Query_MirrorSummary:
		if mirrorName, ok := strings.CutPrefix(name, mirrorActorPrefix); ok {
			s, err := n.mirrorSummary(ctx, mirrorName, n.MirrorHealth()[mirrorName])
			return &pb.QueryResult{Result: &pb.QueryResult_MirrorSummary{MirrorSummary: s}}, err
		}
	}
	return nil, fmt.Errorf("%w: %q does not support this query", bus.ErrUnknownActor, name)
}

// partitionState describes the partition named "<topic id>/<partition>".
func (n *Node) partitionState(rest string) (*pb.PartitionState, error) {
	idText, numberText, _ := strings.Cut(rest, "/")
	id, err := messages.ParseTopicID(idText)
	number, nerr := strconv.ParseInt(numberText, 10, 32)
	if err != nil || nerr != nil {
		return nil, fmt.Errorf("%w: partition actor %q is not of the form <topic id>/<number>", messages.ErrInvalidRequest, rest)
	}
	return n.PartitionState(id, int32(number))
}

// PartitionState describes a mirror partition that this node leads. The error wraps
// [bus.ErrUnknownActor] or [messages.ErrNotLeader].
func (n *Node) PartitionState(id messages.TopicID, index int32) (*pb.PartitionState, error) {
	t := n.config.Store.Image().TopicByID(id)
	if t == nil {
		return nil, fmt.Errorf("%w: topic id %s", bus.ErrUnknownActor, id)
	}
	h := n.Partitions.Get(messages.TopicPartition{Topic: t.Name, Partition: index})
	if h == nil {
		return nil, fmt.Errorf("%w: %s-%d", messages.ErrNotLeader, t.Name, index)
	}
	return n.describePartition(h), nil
}

func (n *Node) describePartition(h *partition.Handle) *pb.PartitionState {
	st, health := h.Status(), h.Health(n.config.Clock.Now())
	s := &pb.PartitionState{
		Mirror: h.Mirror, Topic: h.TopicPartition.Topic, Partition: h.TopicPartition.Partition, TopicId: h.Key.TopicID[:],
		State: st.State.String(), PreviousState: st.Previous.String(), Desired: st.Desired.String(),
		RetryAttempt: int32(st.RetryAttempt), LastError: health.Cause, StateSinceMillis: st.Since.UnixMilli(),
		LeaderEpoch: messages.NoEpoch, SourceLeaderEpoch: messages.NoEpoch, LastMirrorEpoch: st.LastMirrorEpoch, LatestLogEpoch: messages.NoEpoch,
		LogStart: messages.NoOffset, LogEnd: messages.NoOffset, HighWatermark: messages.NoOffset,
		SourceHighWatermark: health.SourceOffset, Lag: health.Lag, Stalled: health.Stalled,
		LastKnownSourceOffset: health.SeenOffset, LastKnownLag: health.SeenLag, LastKnownAgeMillis: health.SeenAge.Milliseconds(),
		Losses: &pb.Losses{
			CutRecords: st.TruncatedRecords, CutBytes: st.TruncatedBytes, CutFrom: st.TruncatedFrom, CutTo: st.TruncatedTo,
			GapFrom: st.GapFrom, GapTo: st.GapTo, GapAtMillis: st.GapAtMillis,
		},
	}
	if !st.NextRetry.IsZero() {
		s.NextRetryMillis = st.NextRetry.UnixMilli()
	}
	if r, err := n.config.Replicas.Get(h.TopicPartition); err == nil {
		rs := r.State()
		s.LeaderEpoch, s.LogStart, s.LogEnd, s.HighWatermark = rs.LeaderEpoch, rs.LogStart, rs.End, rs.HighWatermark
		s.Mode, s.Generation, s.ReadOnly, s.LatestLogEpoch = rs.Mode.String(), rs.Generation, rs.ReadOnly, r.Log().LatestEpoch()
	}
	leader, _, known := n.Mirrors.View(h.Mirror).Leader(h.TopicPartition)
	if known {
		s.SourceLeaderEpoch = leader.Epoch
	}
	if st.State == messages.StateMirroring {
		ls := h.Lag().Snapshot()
		f := &pb.Fetcher{FetchedBytes: ls.Bytes, LastFetchMillis: ls.Progress.SeenAt}
		if known {
			f.SourceBroker, f.SourceHost, f.SourcePort = int32(leader.ID), leader.Host, leader.Port
		}
		s.Fetcher = f
	}
	return s
}

func (n *Node) mirrorSummary(ctx context.Context, mirrorName string, health MirrorHealth) (*pb.MirrorSummary, error) {
	image := n.config.Store.Image()
	mi := image.Mirror(mirrorName)
	if mi == nil {
		return nil, fmt.Errorf("%w: mirror %s", bus.ErrUnknownActor, mirrorName)
	}
	status, err := n.Mirrors.Status(ctx, mirrorName)
	if err != nil {
		return nil, err
	}
	s := &pb.MirrorSummary{
		Mirror: mirrorName, SourceClusterId: mi.Configs[config.MirrorSourceClusterID], BootstrapServers: mi.Configs[config.BootstrapServers],
		PartitionsByState: map[string]int32{}, Lag: -1, LastRefreshError: status.LastError, SourceReachable: status.LastError == "" && !status.LastRefresh.IsZero(),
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

// listActors returns this node's actors, sorted by name.
func (n *Node) listActors(q *pb.ActorListQuery) *pb.ActorList {
	limit := actors.ListLimit
	if l := int(q.GetLimit()); l > 0 && l < limit {
		limit = l
	}
	out := &pb.ActorList{NodeId: int32(n.config.Node)}
	add := func(name, kind, lastError string) {
		if strings.HasPrefix(name, q.GetNamePrefix()) {
			out.Actors = append(out.Actors, &pb.ActorInfo{Name: name, Kind: kind, Mailbox: -1, LastError: lastError})
		}
	}
	image := n.config.Store.Image()
	if image.Controller() == n.config.Node {
		add(kindController, kindController, "")
	}
	if t := image.Topic(messages.MirrorStateTopic); t != nil {
		for i, p := range t.Partitions {
			if p.Leader == n.config.Node {
				add(coordinatorActorID+strconv.Itoa(i), kindCoordinator, "")
			}
		}
	}
	for _, mi := range image.Mirrors() {
		add(MirrorActor(mi.Name), kindMirror, "")
		for _, f := range n.Mirrors.Fetchers(mi.Name) {
			add(fetcherActorID+mi.Name+"/"+f, kindFetcher, "")
		}
	}
	n.Partitions.Range(func(h *partition.Handle) bool {
		add(PartitionActor(h.Key.TopicID, h.TopicPartition.Partition), kindPartition, h.Status().Error)
		return true
	})
	slices.SortFunc(out.Actors, func(a, b *pb.ActorInfo) int { return cmp.Compare(a.Name, b.Name) })
	if len(out.Actors) > limit {
		out.Actors, out.Truncated = out.Actors[:limit], true
	}
	return out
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

// PartitionList returns one page of the mirror partitions that this node leads, sorted by topic
// and partition.
func (n *Node) PartitionList(q *pb.PartitionListQuery) *pb.PartitionList {
	limit := partitionListLimit
	if l := int(q.GetLimit()); l > 0 && l < limit {
		limit = l
	}
	var found []*partition.Handle
	n.Partitions.Range(func(h *partition.Handle) bool {
		tp := h.TopicPartition
		after := q.GetAfterTopic() == "" || cmp.Or(cmp.Compare(tp.Topic, q.GetAfterTopic()), cmp.Compare(tp.Partition, q.GetAfterPartition())) > 0
		if after && (q.GetMirror() == "" || h.Mirror == q.GetMirror()) && (q.GetTopic() == "" || tp.Topic == q.GetTopic()) {
			found = append(found, h)
		}
		return true
	})
	slices.SortFunc(found, func(a, b *partition.Handle) int {
		return cmp.Or(cmp.Compare(a.TopicPartition.Topic, b.TopicPartition.Topic), cmp.Compare(a.TopicPartition.Partition, b.TopicPartition.Partition))
	})
	out := &pb.PartitionList{Truncated: len(found) > limit}
	for _, h := range found[:min(limit, len(found))] {
		out.Partitions = append(out.Partitions, n.describePartition(h))
	}
	return out
}

// MirrorList summarizes the named mirror, or all mirrors if the name is empty. States and lag
// cover only the partitions that this node leads.
func (n *Node) MirrorList(ctx context.Context, mirrorName string) (*pb.MirrorList, error) {
	out, health := &pb.MirrorList{}, n.MirrorHealth()
	for _, m := range n.config.Store.Image().Mirrors() {
		if mirrorName != "" && m.Name != mirrorName {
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
