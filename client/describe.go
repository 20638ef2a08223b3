package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
)

// nodeTimeout limits how long one node may take to describe its partitions.
const nodeTimeout = 10 * time.Second

// StateUnavailable is the [DescribedPartition] state of a partition that no node reported, because
// its leader is unreachable or changing.
const StateUnavailable = "-"

// DescribeOptions configures [Client.DescribeClusterMirrors].
type DescribeOptions struct {
	IncludeAuthorizedOperations bool
	// IncludeStarting also lists the partitions of a single-node cluster that have no state yet,
	// with the state [StateUnavailable]. A cluster of several nodes always lists them.
	IncludeStarting bool
	// AwaitStops is how long each node may first wait for its partitions of stopped topics to become writable, up to 5
	// s.
	AwaitStops time.Duration
}

// Description is the result of [Client.DescribeClusterMirrors], merged from all nodes. Mirrors is
// keyed by mirror name.
type Description struct {
	Mirrors     map[string]*DescribedMirror
	Unreachable []NodeError // The nodes that did not respond, sorted by ID.
}

// NodeError describes a failed request to one node.
type NodeError struct {
	Node int32
	Addr string // The node's host:port, or empty if unknown.
	Err  error
}

// DescribedMirror describes one mirror. Partitions is sorted by topic and partition.
type DescribedMirror struct {
	Name                 string
	Err                  error // Set if the mirror is unknown or the caller is not authorized.
	AuthorizedOperations int32 // A bit field of ACL operations, or math.MinInt32 if not requested.
	Partitions           []DescribedPartition
	// Report has the mirror's risks and notes. It is nil if its coordinator did not respond.
	Report *protection.Report
	// DiskWarnings has one description per live node whose disk has reached a reserve.
	DiskWarnings []string
	// NodeWarnings has one description per node that is sick or down.
	NodeWarnings []string

	// Each partition's index in Partitions; used only while merging the nodes' responses.
	index map[messages.TopicPartition]int
}

// DescribedPartition is the status of one mirror partition, as reported by its leader.
type DescribedPartition struct {
	Topic     string
	Partition int32
	Node      int32 // The leader's node ID, or -1.

	SourceOffset      int64  // The source's high watermark, or -1 if unknown.
	DestinationOffset int64  // The destination's log end offset, or -1 if unknown.
	Lag               int64  // How many offsets the destination is behind, or -1 if unknown.
	State             string // A state such as "MIRRORING", or StateUnavailable.
	LastMirrorEpoch   int32  // The epoch of the last batch mirrored before a stop, or -1.
	LeaderEpoch       int32  // The destination's leader epoch, or -1 if unknown.

	RetryAttempt               int16         // The number of consecutive failures.
	Hold                       messages.Hold // Why a FAILED partition's automatic retries are suspended, or empty.
	ErrorText                  string        // The most recent error, if any.
	TruncatedRecords           int64         // The total number of records that this mirror truncated.
	TruncatedBytes             int64
	TruncatedFrom, TruncatedTo int64     // The offset range [from, to) of the last truncation, or -1.
	GapFrom, GapTo             int64     // The last range that the source deleted before it was mirrored, or -1.
	GapAt                      time.Time // When the range from GapFrom to GapTo was found missing, or the zero time.
	OpenTransactions           int32     // The number of open transactions, or -1 if unknown.

	LogEnd int64 // The destination's log end offset. Unlike DestinationOffset, it is reported in every state.
	// SeenSourceOffset is the last high watermark received from the source, and SeenSourceAge is
	// the time since it was received. Both are reported in every mirror state, and are -1 if the
	// source has never responded.
	SeenSourceOffset int64
	SeenSourceAge    time.Duration
	SeenLag          int64 // The last known lag, or -1.

	// Stale means that SourceOffset and Lag are reported as -1 because they are more than 15 s
	// old. Stalled means that the partition has made no progress for 60 s and is not known to be
	// caught up. ErrorText has the cause.
	Stale, Stalled bool
	// The source may have compacted away tombstones or markers before they were mirrored.
	CompactionRisk bool
	Stop           *messages.StopRecord // Details of the failover; nil unless the partition is STOPPED.
	// The stop's offset jump, or else the one that a failover would make now. Zero if there is none.
	Jump messages.OffsetJump
	// The offset after the last mirrored record; -1 unless the partition is STOPPED.
	MirroredEnd int64
	// Reclaimed means that the topic has moved to another cluster since its stop, and was taken back without the
	// records that it got there. Stop and Jump do not cover those records.
	Reclaimed bool

	Protection protection.Partition // What would be lost if the source failed now.
}

// DescribeClusterMirrors returns the state and lag of every partition of the named mirrors, or of
// all mirrors if names is empty. It queries every node, because each reports only the partitions
// that it leads.
//
// A node that does not respond is listed in Description.Unreachable, and its partitions have the
// state [StateUnavailable]. The call fails if no node responds, a node rejects the entire request,
// or the topics cannot be looked up.
func (c *Client) DescribeClusterMirrors(
	ctx context.Context, names []string, opts DescribeOptions,
) (*Description, error) {
	meta, err := kadm.NewClient(c.kgo).Metadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	describe := func(ctx context.Context, node kmsg.Requestor) (*wire.DescribeClusterMirrorsResponse, error) {
		req := wire.NewPtrDescribeClusterMirrorsRequest()
		req.MirrorNames = names
		req.IncludeAuthorizedOperations = opts.IncludeAuthorizedOperations
		req.AwaitStopsMs = int32(opts.AwaitStops.Milliseconds())
		return req.RequestWith(ctx, node)
	}
	responses := requestFromNodes(ctx, c, meta.Brokers, nodeTimeout, describe)

	d := &Description{Mirrors: map[string]*DescribedMirror{}}
	var topErr error
	for _, a := range responses {
		switch {
		case errors.Is(a.err, ErrNoMirroring):
			return nil, a.err
		case a.err != nil:
			d.Unreachable = append(d.Unreachable, a.nodeError())
		case a.resp.ErrorCode != 0:
			topErr = wire.ResponseError(a.resp.ErrorCode, a.resp.ErrorMessage)
		default:
			d.merge(a.broker.NodeID, a.resp)
		}
	}
	if topErr != nil {
		return nil, topErr
	}
	if len(responses) == 0 {
		return nil, fmt.Errorf("describe mirrors: %w", errNoBrokers)
	}
	if len(d.Unreachable) == len(responses) {
		return nil, fmt.Errorf("describe mirrors: no node responded: %w", d.Unreachable[0].Err)
	}
	mayLackPartitions := len(meta.Brokers) > 1 || len(d.Unreachable) > 0
	if opts.IncludeStarting || mayLackPartitions || hasLeaderlessPartition(meta) {
		if err := d.addUnreportedPartitions(ctx, c, meta, names); err != nil {
			return nil, err
		}
	}
	d.sort()
	return d, nil
}

type nodeResponse[Response any] struct {
	broker kadm.BrokerDetail
	resp   Response
	err    error
}

func (r nodeResponse[Response]) nodeError() NodeError {
	return NodeError{r.broker.NodeID, fmt.Sprintf("%s:%d", r.broker.Host, r.broker.Port), r.err}
}

// requestFromNodes calls send for all brokers at once, and returns the results in their order, which kadm sorts by ID.
// Each call must create its own request, because kgo sets the version.
func requestFromNodes[Response any](
	ctx context.Context, c *Client, brokers kadm.BrokerDetails, timeout time.Duration,
	send func(context.Context, kmsg.Requestor) (Response, error),
) []nodeResponse[Response] {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no response within %s", timeout))
	defer cancel()
	responses := make([]nodeResponse[Response], len(brokers))
	var wg sync.WaitGroup
	for i, b := range brokers {
		wg.Go(func() {
			resp, err := send(ctx, retryingBroker{c.kgo.Broker(int(b.NodeID))})
			if err != nil && ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			responses[i] = nodeResponse[Response]{b, resp, err}
		})
	}
	wg.Wait()
	return responses
}

func (d *Description) merge(node int32, resp *wire.DescribeClusterMirrorsResponse) {
	for i := range resp.Mirrors {
		m := &resp.Mirrors[i]
		existing := d.Mirrors[m.MirrorName]
		err := wire.ErrorForCode(m.ErrorCode, "")
		// The response carries only an error code per mirror, so add a message that names the
		// missing permission.
		if m.ErrorCode == wire.CodeClusterMirrorAuthorizationFailed {
			err = wire.ErrorForCode(m.ErrorCode,
				fmt.Sprintf("%v: DESCRIBE on mirror %q is needed", messages.ErrMirrorNotAuthorized, m.MirrorName))
		}
		if existing == nil {
			existing = &DescribedMirror{Name: m.MirrorName, Err: err, AuthorizedOperations: m.AuthorizedOperations}
			d.Mirrors[m.MirrorName] = existing
		}
		if err == nil { // A success overrides another node's error, because that node's metadata may be out of date.
			existing.Err = nil
			existing.AuthorizedOperations = m.AuthorizedOperations
		}
		if report := new(protection.Report); json.Unmarshal(m.Report, report) == nil {
			existing.Report = report
		}
		if len(m.DiskWarnings) > len(existing.DiskWarnings) { // every node reports the whole cluster
			existing.DiskWarnings = m.DiskWarnings
		}
		if len(m.NodeWarnings) > len(existing.NodeWarnings) {
			existing.NodeWarnings = m.NodeWarnings
		}
		count := 0
		for _, t := range m.Topics {
			count += len(t.Partitions)
		}
		existing.Partitions = slices.Grow(existing.Partitions, count)
		for _, t := range m.Topics {
			for j := range t.Partitions {
				p := toDescribedPartition(node, t.TopicName, &t.Partitions[j])
				p.Reclaimed = t.Reclaimed
				existing.add(p)
			}
		}
	}
}

// add records a partition. During a leader change two nodes may report the same partition, in which
// case the report with the higher leader epoch is kept.
func (m *DescribedMirror) add(p DescribedPartition) {
	tp := messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}
	i, known := m.index[tp]
	if !known {
		if m.index == nil {
			m.index = map[messages.TopicPartition]int{}
		}
		m.index[tp] = len(m.Partitions)
		m.Partitions = append(m.Partitions, p)
	} else if p.LeaderEpoch > m.Partitions[i].LeaderEpoch {
		m.Partitions[i] = p
	}
}

func toDescribedPartition(
	node int32, topic string, p *wire.DescribeClusterMirrorsResponsePartitionDetail,
) DescribedPartition {
	out := DescribedPartition{
		Topic: topic, Partition: p.PartitionIndex, Node: node,
		SourceOffset: p.SourceOffset, DestinationOffset: p.DestinationOffset, Lag: p.Lag,
		State: p.State, LastMirrorEpoch: p.LastMirrorEpoch, LeaderEpoch: p.LeaderEpoch,
		RetryAttempt: p.RetryAttempt, ErrorText: p.ErrorText, Hold: messages.Hold(p.Hold),
		TruncatedRecords: p.CutRecords, TruncatedBytes: p.CutBytes, TruncatedFrom: p.CutFrom, TruncatedTo: p.CutTo,
		GapFrom: p.GapFrom, GapTo: p.GapTo, OpenTransactions: p.OpenTransactions,
		LogEnd: p.LogEnd, SeenSourceOffset: p.SeenSourceOffset, SeenSourceAge: durationOrUnknown(p.SeenSourceAgeMs),
		SeenLag: p.SeenLag, Stale: p.Stale, Stalled: p.Stalled, CompactionRisk: p.CompactionRisk,
		MirroredEnd: p.MirroredEnd,
		Protection: protection.Partition{
			Level: protection.Level(p.Protection), Reason: p.ProtectionReason,
			Lag: protection.AddLags(p.Lag, p.TargetLag), RPO: durationOrUnknown(p.RpoMs),
			TargetLag: p.TargetLag, TargetDelay: time.Duration(p.TargetDelayMs) * time.Millisecond, Damaged: p.Damaged,
			Replacement: protection.Replacement(p.Replacement), DeletedAt: p.DeletedAtMs,
		},
	}
	out.Jump = messages.OffsetJump{From: p.JumpFrom, To: p.JumpTo}
	if p.LocalWritesFrom >= 0 {
		out.Stop = &messages.StopRecord{
			Lag:             p.StopLag,
			LagAgeMillis:    p.StopLagAgeMs,
			LocalWritesFrom: p.LocalWritesFrom,
			Consistent:      p.Consistent,
			Inconsistent:    p.Inconsistent,
		}
		out.Stop.CompleteAt = p.CompleteAtMs
		out.Stop.RolledBack = p.RolledBack
		out.Stop.GroupsUnmoved = p.GroupsUnmoved
		out.Stop.NeverComplete = p.NeverComplete
	} else {
		out.Protection.CompleteAt = p.CompleteAtMs
		out.Protection.Transactional = p.Transactional
	}
	if p.Protection == "" {
		out.Protection.Level = protection.AtRisk
		out.Protection.Reason = "its leader does not report protection; upgrade that node"
	}
	if p.GapAtMs > 0 {
		out.GapAt = time.UnixMilli(p.GapAtMs).UTC()
	}
	return out
}

// durationOrUnknown converts milliseconds to a duration. A negative value means unknown and becomes
// time.Duration(-1).
func durationOrUnknown(millis int64) time.Duration {
	return max(-1, time.Duration(millis)*time.Millisecond)
}

func hasLeaderlessPartition(meta kadm.Metadata) bool {
	live := map[int32]bool{}
	for _, b := range meta.Brokers {
		live[b.NodeID] = true
	}
	for _, t := range meta.Topics {
		for _, p := range t.Partitions {
			if !live[p.Leader] {
				return true
			}
		}
	}
	return false
}

// addUnreportedPartitions adds placeholders for the mirror partitions that no node reported.
func (d *Description) addUnreportedPartitions(
	ctx context.Context, c *Client, meta kadm.Metadata, names []string,
) error {
	members, err := c.lookUpMemberships(ctx, d.incompleteTopics(meta.Topics))
	if err != nil {
		return err
	}
	// The lookup needs DESCRIBE_CONFIGS. Without that permission, a reported partition still proves
	// that its topic belongs to the mirror.
	for _, m := range d.Mirrors {
		for _, p := range m.Partitions {
			members[p.Topic] = Membership{Mirror: m.Name}
		}
	}
	for topic, member := range members {
		if len(names) > 0 && !slices.Contains(names, member.Mirror) {
			continue
		}
		m := d.Mirrors[member.Mirror]
		if m == nil {
			m = &DescribedMirror{Name: member.Mirror, AuthorizedOperations: -1 << 31}
			d.Mirrors[member.Mirror] = m
		}
		for _, p := range meta.Topics[topic].Partitions {
			m.addIfMissing(topic, p.Partition, p.Leader)
		}
	}
	return nil
}

// incompleteTopics returns the topics with at least one partition that no node reported. Only for
// these must the client look up whether they belong to a mirror.
func (d *Description) incompleteTopics(topics kadm.TopicDetails) kadm.TopicDetails {
	reported := map[string]int{}
	for _, m := range d.Mirrors {
		for _, p := range m.Partitions {
			reported[p.Topic]++
		}
	}
	out := kadm.TopicDetails{}
	for name, t := range topics {
		if reported[name] < len(t.Partitions) {
			out[name] = t
		}
	}
	return out
}

// addIfMissing adds a placeholder with the state StateUnavailable for a partition, unless a node
// has already reported that partition.
func (m *DescribedMirror) addIfMissing(topic string, partition, leader int32) {
	m.add(DescribedPartition{
		Topic: topic, Partition: partition, Node: leader, State: StateUnavailable,
		SourceOffset: -1, DestinationOffset: -1, Lag: -1, LastMirrorEpoch: -1, LeaderEpoch: -1,
		TruncatedFrom: -1, TruncatedTo: -1, GapFrom: -1, GapTo: -1, OpenTransactions: -1,
		LogEnd: -1, SeenSourceOffset: -1, SeenSourceAge: -1, SeenLag: -1, MirroredEnd: -1,
		Protection: protection.Unreported(),
	})
}

func (d *Description) sort() {
	for _, m := range d.Mirrors {
		m.index = nil
		slices.SortFunc(m.Partitions, func(a, b DescribedPartition) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		})
	}
}

// Names returns the mirror names, sorted.
func (d *Description) Names() []string { return slices.Sorted(maps.Keys(d.Mirrors)) }

// MirrorConfigs returns a mirror's settings, except passwords, which the cluster does not reveal.
func (c *Client) MirrorConfigs(ctx context.Context, mirror string) (map[string]string, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceType(messages.ResourceClusterMirror), ResourceName: mirror,
	}}
	resp, err := req.RequestWith(ctx, c.kgo)
	switch {
	case err != nil:
		err = fmt.Errorf("describe configs of %s: %w", mirror, err)
	case len(resp.Resources) != 1:
		err = fmt.Errorf("expected 1 result, got %d", len(resp.Resources))
	default:
		err = wire.ResponseError(resp.Resources[0].ErrorCode, resp.Resources[0].ErrorMessage)
	}
	if err != nil {
		return nil, fmt.Errorf("read settings of mirror %s: %w", mirror, err)
	}
	configs := map[string]string{}
	for _, e := range resp.Resources[0].Configs {
		if e.Value != nil && (*e.Value != "" || e.Source != kmsg.ConfigSourceDefaultConfig) {
			configs[e.Name] = *e.Value
		}
	}
	return configs, nil
}
