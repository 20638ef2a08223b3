package broker

// DescribeClusterMirrors: served version 0 (KIP-1279). Kagami adds tagged fields for errors,
// retries, truncation and gaps, and for clusters that mirror the topics from here.
//
// Each node reports the partitions that it leads, and the client merges the responses. STOPPED
// partitions are included because failback needs their last mirror epoch, the leader epoch of the
// last mirrored batch. An empty name list selects all mirrors that the client may describe.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"

	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleDescribeClusterMirrors(ctx context.Context, r *request) reply {
	req := r.body.(*wire.DescribeClusterMirrorsRequest)
	resp := wire.NewPtrDescribeClusterMirrorsResponse()
	resp.Mirrors = []wire.DescribeClusterMirrorsResponseDescribedMirror{}
	if err := s.checkMirroringEnabled(); err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	img := s.image()
	names := slices.Compact(slices.Sorted(slices.Values(req.MirrorNames)))
	if len(names) == 0 {
		for _, m := range img.Mirrors() {
			if s.allowed(r, OpDescribe, KindClusterMirror, m.Name) {
				names = append(names, m.Name)
			}
		}
	}
	deadline := s.clock.Now().Add(min(millis(req.AwaitStopsMs), awaitStopsMax))
	for _, name := range names {
		m := wire.NewDescribeClusterMirrorsResponseDescribedMirror()
		m.MirrorName = name
		m.Topics = []wire.DescribeClusterMirrorsResponseTopicPartitions{}
		var err error
		switch {
		case !s.allowed(r, OpDescribe, KindClusterMirror, name):
			err = messages.ErrMirrorNotAuthorized
		case img.Mirror(name) == nil:
			err = fmt.Errorf("%w: %q", messages.ErrUnknownMirror, name)
		case req.Downstream != "" || req.IncludePoint:
			m.Upstream, err = json.Marshal(s.deps.Mirrors.Upstream(ctx, messages.UpstreamQuery{
				Mirror: name, Downstream: req.Downstream, Point: req.IncludePoint,
				MayRead:     func(topic string) bool { return s.allowed(r, OpRead, KindTopic, topic) },
				MayDescribe: func(group string) bool { return s.allowed(r, OpDescribe, KindGroup, group) },
			}))
		default:
			s.awaitStops(ctx, name, deadline)
			if req.IncludeAuthorizedOperations {
				m.AuthorizedOperations = s.authorizedOperations(r, KindClusterMirror, name)
			}
			m.SourceClusterID = img.Mirror(name).Configs[config.MirrorSourceClusterID]
			m.Report = s.encodeReport(r, name)
			if s.cfg.DiskWarnings != nil {
				m.DiskWarnings = s.cfg.DiskWarnings()
			}
			if s.cfg.NodeWarnings != nil {
				m.NodeWarnings = s.cfg.NodeWarnings()
			}
			m.Topics, err = s.describeMirror(ctx, name)
		}
		m.ErrorCode = r.errorCode(err)
		resp.Mirrors = append(resp.Mirrors, m)
	}
	return respond(resp)
}

const (
	awaitStopsMax  = 5 * time.Second
	awaitStopsPoll = 20 * time.Millisecond
)

// awaitStops waits, at most until deadline, while partitions of the mirror that this node leads are being stopped. A
// client that polled the status of thousands of partitions instead would slow the stop down.
func (s *Server) awaitStops(ctx context.Context, mirror string, deadline time.Time) {
	for s.clock.Now().Before(deadline) && s.deps.Mirrors.IsStopping(mirror) {
		if s.clock.Sleep(ctx, awaitStopsPoll) != nil {
			return
		}
	}
}

// encodeReport returns the mirror's report as JSON, or nil unless this node coordinates the mirror. It
// leaves out the groups, and the topics outside the mirror, that the client may not describe, and also
// users and ACLs unless it may describe the cluster. A risk remains without them, so that every client
// sees the same level, and so does a warning about the work of applications.
func (s *Server) encodeReport(r *request, mirror string) []byte {
	report := s.deps.Mirrors.Report(mirror)
	image := s.image()
	if report == nil {
		return nil
	}
	isHidden := func(topic string) bool {
		t := image.Topic(topic)
		return (t == nil || t.Mirror != mirror) && !s.allowed(r, OpDescribe, KindTopic, topic)
	}
	if returning := report.Return; returning != nil {
		returning.Topics = slices.DeleteFunc(returning.Topics, isHidden)
		if returning.Problem != "" && !s.allowedCluster(r, OpDescribe) { // it may name groups and other topics
			returning.Problem = "kagami target status has the details, and requires DESCRIBE on the cluster"
		}
	}
	maps.DeleteFunc(report.Cycle, func(topic string, _ cycle.Position) bool { return isHidden(topic) })
	all := report.Findings
	report.Findings = nil
	for _, f := range all {
		if f.GenericText != "" && !s.allowedCluster(r, OpDescribe) {
			f.Text = f.GenericText
			f.TransactionalIDs = nil
		}
		if f.Fix != "" && !s.allowed(r, OpAlter, KindClusterMirror, mirror) {
			f.Fix = ""
		}
		named := len(f.Topics) + len(f.Groups)
		f.Topics = slices.DeleteFunc(f.Topics, isHidden)
		f.Groups = slices.DeleteFunc(f.Groups, func(group string) bool {
			return !s.allowed(r, OpDescribe, KindGroup, group)
		})
		f.Hidden = named - len(f.Topics) - len(f.Groups)
		isAllHidden := f.Hidden >= named && named != 0
		if f.Risk || f.Kind.AffectsWork() || !isAllHidden {
			report.Findings = append(report.Findings, f)
		}
	}
	report.Findings = slices.CompactFunc(report.Findings, func(a, b protection.Finding) bool {
		sameGenericText := a.GenericText != "" && a.Text == b.Text
		return sameGenericText && slices.Equal(a.Topics, b.Topics) && slices.Equal(a.Groups, b.Groups)
	})
	encoded, _ := json.Marshal(report) // if encoding fails, the client reports the mirror as at risk
	return encoded
}

func (s *Server) describeMirror(
	ctx context.Context, mirror string,
) ([]wire.DescribeClusterMirrorsResponseTopicPartitions, error) {
	parts, err := s.deps.Mirrors.Describe(ctx, mirror)
	out := []wire.DescribeClusterMirrorsResponseTopicPartitions{}
	if err != nil {
		return out, err
	}
	slices.SortFunc(parts, func(a, b protection.MirrorPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	for i, p := range parts {
		if len(out) == 0 || out[len(out)-1].TopicName != p.Topic {
			t := wire.NewDescribeClusterMirrorsResponseTopicPartitions()
			t.TopicName = p.Topic
			t.StartOffsets = s.image().Topic(p.Topic).StartOffsets()
			t.Abandoned = s.image().Topic(p.Topic).IsAbandoned()
			t.Rewound = s.image().Topic(p.Topic).IsRewound()
			t.Reclaimed = s.image().Topic(p.Topic).IsReclaimed()
			n := sort.Search(len(parts)-i, func(j int) bool { return parts[i+j].Topic != p.Topic })
			t.Partitions = make([]wire.DescribeClusterMirrorsResponsePartitionDetail, 0, n)
			out = append(out, t)
		}
		t := &out[len(out)-1]
		t.Partitions = append(t.Partitions, partitionDetail(p))
	}
	return out, nil
}

func partitionDetail(p protection.MirrorPartition) wire.DescribeClusterMirrorsResponsePartitionDetail {
	d := wire.NewDescribeClusterMirrorsResponsePartitionDetail()
	d.PartitionIndex = p.Partition
	d.SourceOffset = p.SourceOffset
	d.DestinationOffset = p.DestinationOffset
	d.Lag = p.Lag
	d.State = p.State.State.String()
	d.LastMirrorEpoch = p.State.LastMirrorEpoch
	d.LeaderEpoch = p.LeaderEpoch
	d.OpenTransactions = p.OpenTransactions
	d.LogEnd = p.LogEnd
	d.SeenSourceOffset = p.SeenSourceOffset
	d.SeenSourceAgeMs = millisOrUnknown(p.SeenSourceAge)
	d.Protection = string(p.Protection.Level)
	d.ProtectionReason = p.Protection.Reason
	d.RpoMs = millisOrUnknown(p.Protection.RPO)
	d.SeenLag = p.SeenLag
	d.Stale = p.Stale
	d.Stalled = p.Stalled
	d.CompactionRisk = p.CompactionRisk
	d.TargetLag = p.Protection.TargetLag
	d.TargetDelayMs = p.Protection.TargetDelay.Milliseconds()
	d.CompleteAtMs = p.Protection.CompleteAt
	d.DeletedAtMs = p.Protection.DeletedAt
	d.Transactional = p.Protection.Transactional
	if stop := p.State.StopRecord(); stop != nil {
		d.CompleteAtMs = stop.CompleteAt
		d.NeverComplete = stop.NeverComplete
		d.RolledBack = stop.RolledBack
		d.StopLag = stop.Lag
		d.StopLagAgeMs = stop.LagAgeMillis
		d.LocalWritesFrom = stop.LocalWritesFrom
		d.Consistent = stop.Consistent
		d.Inconsistent = stop.Inconsistent
		d.GroupsUnmoved = stop.GroupsUnmoved
		d.MirroredEnd = p.State.Progress.End
		d.CompleteEpoch = p.State.Progress.CompleteEpoch
	}
	d.JumpFrom = p.Jump.From
	d.JumpTo = p.Jump.To
	d.Hold = string(p.State.Hold)
	d.Damaged = p.Protection.Damaged
	d.Replacement = string(p.Protection.Replacement)
	d.ErrorText = p.State.Error
	d.RetryAttempt = p.State.RetryAttempt
	d.CutRecords = p.State.TruncatedRecords
	d.CutBytes = p.State.TruncatedBytes
	d.CutFrom = p.State.TruncatedFrom
	d.CutTo = p.State.TruncatedTo
	d.GapFrom = p.State.GapFrom
	d.GapTo = p.State.GapTo
	d.GapAtMs = p.State.GapAtMillis
	return d
}

// millisOrUnknown converts d to milliseconds. A negative duration means unknown and becomes -1.
func millisOrUnknown(d time.Duration) int64 {
	if d < 0 {
		return -1
	}
	return d.Milliseconds()
}
