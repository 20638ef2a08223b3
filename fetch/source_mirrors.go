package fetch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// Mirrors describes the mirrors that exist on the source cluster. It is merged from the
// DescribeClusterMirrors responses of all brokers, and is used for failback and loop detection.
type Mirrors struct {
	// Supported is set if the source supports cluster mirroring and has it enabled.
	Supported bool
	// Disabled is set if the source supports cluster mirroring but has mirror.version=0.
	Disabled bool
	Mirrors  map[string]SourceMirror
	// Unlisted holds the topics that may belong to a mirror but have partitions that no broker
	// reported. That happens during a leader change, or if ACLs hide the mirror.
	Unlisted map[string]UnlistedTopic
	// listed has all of the source's topics. It is nil if the source does not support cluster mirroring.
	listed map[string]bool
	// epochs caches a stoppedEpochs by epochsQuery, unless it is nil. The partitions that start together share one
	// Mirrors, and each needs the epochs of its whole topic.
	epochs *sync.Map
}

// Lacks reports whether the source is known not to have a topic.
func (m Mirrors) Lacks(topic string) bool { return m.listed != nil && !m.listed[topic] }

// UnlistedTopic holds a source topic's parsed mirror.name config, or the error from reading it.
type UnlistedTopic struct {
	Mirror  string
	Desired messages.Desired
	Err     error
}

// SourceMirror is a mirror that is configured on the source cluster.
type SourceMirror struct {
	SourceClusterID string // the cluster that this mirror reads from; empty if not reported
	Partitions      map[messages.TopicPartition]MirroredPartition
	StartOffsets    map[string]messages.StartOffsets // by topic
	// Orphaned has the topics that are held or were retired because their original is deleted, and Written those that
	// have taken writes since their stop.
	Orphaned, Written map[string]bool
	// Upstream says where the topics come from. It is nil if the mirror reads from a downstream cluster, or may do so.
	Upstream *messages.Upstream

	running map[string]int32 // by topic, one of its partitions that are not STOPPED
}

// MirroredPartition is the source's view of a partition that it mirrors itself.
type MirroredPartition struct {
	State           string // state name, such as "STOPPED"
	LastMirrorEpoch int32  // leader epoch of the last batch mirrored before a stop, or NoEpoch
	CompleteEpoch   int32  // see [messages.Progress]
	// StoppedAt is the Unix time in milliseconds of the stop, or 0. MirroredEnd is the offset after the last batch
	// mirrored before it.
	StoppedAt, MirroredEnd int64
	// Rewound means that it was stopped by a rewind, and may have records that this cluster has deleted.
	Rewound bool
}

// LastMirrorEpochs returns, for each partition of a topic, the leader epoch of the last batch that
// the source copied before it stopped mirroring from this cluster. ownID is this cluster's id. If a
// mirror on the source does not report which cluster it reads from, it is matched by name, as in
// KIP-1279. The caller must not modify the result.
func (m Mirrors) LastMirrorEpochs(mirror, ownID, topic string, partitions int) messages.Epochs {
	return m.stoppedEpochs(epochsQuery{mirror, ownID, topic, partitions}).last
}

// ReachedEpochs is like LastMirrorEpochs, but also counts a later leader epoch of this cluster in which
// the source was caught up without getting a batch.
func (m Mirrors) ReachedEpochs(mirror, ownID, topic string, partitions int) messages.Epochs {
	return m.stoppedEpochs(epochsQuery{mirror, ownID, topic, partitions}).reached
}

type epochsQuery struct {
	mirror, ownID, topic string
	partitions           int
}

type stoppedEpochs struct{ last, reached messages.Epochs }

func (m Mirrors) stoppedEpochs(q epochsQuery) stoppedEpochs {
	if m.epochs == nil {
		return m.collectEpochs(q)
	}
	cached, _ := m.epochs.Load(q)
	epochs, ok := cached.(stoppedEpochs)
	if !ok {
		epochs = m.collectEpochs(q)
		m.epochs.Store(q, epochs)
	}
	return epochs
}

func (m Mirrors) collectEpochs(q epochsQuery) stoppedEpochs {
	last := slices.Repeat(messages.Epochs{messages.NoEpoch}, q.partitions)
	reached := slices.Clone(last)
	for i := range last {
		p := m.Stopped(q.mirror, q.ownID, messages.TopicPartition{Topic: q.topic, Partition: int32(i)})
		if p.State == "" {
			continue
		}
		last[i] = p.LastMirrorEpoch
		reached[i] = p.LastMirrorEpoch
		if p.CompleteEpoch > 0 {
			reached[i] = max(p.LastMirrorEpoch, p.CompleteEpoch)
		}
	}
	return stoppedEpochs{last: last, reached: reached}
}

// Stopped returns the source's STOPPED copy of a partition of this cluster, or the zero value. The other arguments are
// those of [Mirrors.LastMirrorEpochs].
func (m Mirrors) Stopped(mirror, ownID string, tp messages.TopicPartition) MirroredPartition {
	for name, sm := range m.Mirrors {
		fromHere := sm.SourceClusterID == ownID || (sm.SourceClusterID == "" && name == mirror)
		if p := sm.Partitions[tp]; fromHere && p.State == messages.StateStopped.String() {
			return p
		}
	}
	return MirroredPartition{}
}

// IsRewound reports whether a rewind has stopped the source's copy of this cluster's topic. The arguments are those of
// [Mirrors.LastMirrorEpochs].
func (m Mirrors) IsRewound(mirror, ownID, topic string) bool {
	return m.Stopped(mirror, ownID, messages.TopicPartition{Topic: topic}).Rewound
}

// StartOffsets returns what a start position has left out of the source's copy of this cluster's topic.
func (m Mirrors) StartOffsets(ownID, topic string) messages.StartOffsets {
	for _, sm := range m.Mirrors {
		if offsets := sm.StartOffsets[topic]; len(offsets) > 0 && sm.SourceClusterID == ownID {
			return offsets
		}
	}
	return nil
}

// CheckLoop returns an error that wraps [ErrMirrorLoop] if the source mirrors the topic from a downstream
// cluster, directly or through others, and not all of its partitions are STOPPED there. The result is
// inconclusive if the error wraps [ErrMirrorMoving] or [ErrLoopUnknown].
func (m Mirrors) CheckLoop(topic string) error {
	for _, name := range slices.Sorted(maps.Keys(m.Mirrors)) {
		sm := m.Mirrors[name]
		partition, isRunning := sm.running[topic]
		switch {
		case !isRunning:
		case sm.Upstream == nil:
			p := sm.Partitions[messages.TopicPartition{Topic: topic, Partition: partition}]
			return fmt.Errorf("%w: topic %s is in mirror %s on the source, partition %d is %s; stop it there first",
				ErrMirrorLoop, topic, name, partition, p.State)
		case slices.Contains(sm.Upstream.Loops, topic):
			return fmt.Errorf("%w: topic %s is in mirror %s on the source, which leads back to this cluster; "+
				"stop it on the cluster that should accept its writes", ErrMirrorLoop, topic, name)
		case slices.Contains(sm.Upstream.Chains, topic):
			return nil
		default:
			return fmt.Errorf("%w: topic %s is in mirror %s there, and a cluster from which that copies "+
				"does not answer", ErrLoopUnknown, topic, name)
		}
	}
	return m.checkLoopByTopicConfig(topic)
}

// checkLoopByTopicConfig is the part of CheckLoop for partitions whose state no source broker
// reported. It uses the topic's mirror.name config on the source instead.
func (m Mirrors) checkLoopByTopicConfig(topic string) error {
	u, unlisted := m.Unlisted[topic]
	_, visible := m.Mirrors[u.Mirror]
	switch {
	case visible:
		return fmt.Errorf("%w: topic %s in mirror %s", ErrMirrorMoving, topic, u.Mirror)
	case u.Mirror != "" && u.Desired != messages.DesiredStopped:
		return fmt.Errorf("%w: topic %s is in mirror %s on the source; "+
			"stop it there first, or grant DESCRIBE on that mirror if it copies from a third cluster",
			ErrMirrorLoop, topic, u.Mirror)
	case m.Disabled:
		return fmt.Errorf("%w: it has mirror.version=0", ErrLoopUnknown)
	case u.Err != nil:
		return fmt.Errorf("%w: the mirror's user needs DESCRIBE_CONFIGS on topic %s there: %w",
			ErrLoopUnknown, topic, u.Err)
	case unlisted:
		return fmt.Errorf("%w: the mirror's user needs DESCRIBE on mirror %s there", ErrLoopUnknown, u.Mirror)
	}
	return nil
}

// AllMirrors queries every source broker for the mirrors that exist on the source. downstream has the ID of this
// cluster, and those of the clusters on whose behalf it asks.
func (s *Source) AllMirrors(ctx context.Context, downstream ...string) (Mirrors, error) {
	m, err := s.describeMirrors(ctx)
	if err != nil || (!m.Supported && !m.Disabled) {
		return m, err
	}
	c, err := s.Topics(ctx, nil)
	if err != nil {
		return Mirrors{}, err
	}
	m.listed = make(map[string]bool, len(c.Topics))
	for name := range c.Topics {
		m.listed[name] = true
	}
	if m.Unlisted, err = s.findUnlistedTopics(ctx, m, c); err != nil {
		return Mirrors{}, err
	}
	s.traceChains(ctx, m, downstream)
	return m, nil
}

// unlistedChunk is the maximum number of topics in one DescribeConfigs request.
const unlistedChunk = 2000

// findUnlistedTopics returns the source topics whose config mirror.name names a mirror, although m
// lacks some of their partitions. That happens during a leader change, or if ACLs hide the mirror.
// Read c after m, so that a topic that joined a mirror in between is not missed.
func (s *Source) findUnlistedTopics(ctx context.Context, m Mirrors, c Cluster) (map[string]UnlistedTopic, error) {
	listed := make(map[messages.TopicPartition]struct{})
	for _, sm := range m.Mirrors {
		for tp := range sm.Partitions {
			listed[tp] = struct{}{}
		}
	}
	missing := make(map[string]bool)
	for name, t := range c.Topics {
		for n := range t.Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: int32(n)}
			if _, ok := listed[tp]; !ok && !t.Internal {
				missing[name] = true
			}
		}
	}
	out := make(map[string]UnlistedTopic)
	for names := range slices.Chunk(slices.Sorted(maps.Keys(missing)), unlistedChunk) {
		configs, err := s.TopicConfigs(ctx, names, messages.MirrorNameConfig)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			u := UnlistedTopic{Err: configs[name].Err}
			if u.Err == nil {
				u.Mirror, u.Desired = messages.ParseMirrorName(configs[name].Overrides[messages.MirrorNameConfig])
			}
			if (u.Mirror == "" && u.Err == nil) || errors.Is(u.Err, kerr.UnknownTopicOrPartition) {
				continue
			}
			out[name] = u
		}
	}
	return out, nil
}

var errMixedSource = errors.New("only some source brokers support DescribeClusterMirrors; " +
	"an upgrade may be in progress")

func (s *Source) describeMirrors(ctx context.Context) (Mirrors, error) {
	out := Mirrors{Mirrors: make(map[string]SourceMirror), epochs: &sync.Map{}}
	brokers, err := s.Brokers(ctx)
	if err != nil {
		return out, err
	}
	var unreachable []error
	supporting := 0
	lacking := 0
	for _, b := range brokers {
		known, err := s.describeMirrorsOnBroker(ctx, b, &out)
		switch {
		case IsConnection(err) && ctx.Err() == nil:
			unreachable = append(unreachable, err)
		case err != nil:
			return Mirrors{}, err
		case known:
			supporting++
		default:
			lacking++
		}
	}
	switch {
	case len(unreachable) > 0 && (lacking == 0 || supporting > 0):
		return Mirrors{}, errors.Join(unreachable...)
	case len(unreachable) > 0:
		// The reachable brokers lack the API, so mirroring cannot be enabled anywhere in the source
		// cluster. Ignore the unreachable brokers, so that their outage does not delay the partitions
		// that other brokers lead.
	case supporting > 0 && lacking > 0:
		return Mirrors{}, errMixedSource
	}
	out.Supported = supporting > 0
	for _, sm := range out.Mirrors {
		for tp, p := range sm.Partitions {
			if p.State != messages.StateStopped.String() {
				sm.running[tp.Topic] = tp.Partition
			}
		}
	}
	return out, nil
}

// describeMirrorsOnBroker queries one broker and merges its response into the result. It returns false if the
// broker lacks the API or has the feature disabled.
func (s *Source) describeMirrorsOnBroker(ctx context.Context, b Broker, into *Mirrors) (known bool, err error) {
	broker := redialingBroker{s.client.Broker(int(b.ID))}
	if known, err = s.supportsAPI(ctx, broker, b, wire.KeyDescribeClusterMirrors); !known || err != nil {
		return false, err
	}
	req := wire.NewDescribeClusterMirrorsRequest()
	req.MirrorNames = []string{}
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return false, &ConnectionError{Address: b.Address(), Request: "DescribeClusterMirrors", Err: err}
	}
	const unsupportedVersion = 35
	if resp.ErrorCode == unsupportedVersion {
		into.Disabled = true
		return false, nil
	}
	if err := codeError("DescribeClusterMirrors", resp.ErrorCode, resp.ErrorMessage); err != nil {
		return false, err
	}
	for _, m := range resp.Mirrors {
		if m.ErrorCode == wire.CodeUnknownClusterMirror || m.ErrorCode == wire.CodeClusterMirrorAuthorizationFailed {
			continue // Skip this mirror. findUnlistedTopics detects its topics by their mirror.name config.
		}
		if err := codeError("DescribeClusterMirrors of "+m.MirrorName, m.ErrorCode, nil); err != nil {
			return false, err
		}
		mergeMirror(into.Mirrors, m)
	}
	return true, nil
}

// mergeMirror adds one broker's description of a mirror to into. If two brokers list the same
// partition because its leader moved between the requests, the entry with the higher
// LastMirrorEpoch is kept.
func mergeMirror(into map[string]SourceMirror, m wire.DescribeClusterMirrorsResponseDescribedMirror) {
	sm, ok := into[m.MirrorName]
	if !ok {
		sm = SourceMirror{
			SourceClusterID: m.SourceClusterID,
			Partitions:      make(map[messages.TopicPartition]MirroredPartition),
			StartOffsets:    map[string]messages.StartOffsets{},
		}
		sm.running = map[string]int32{}
		sm.Orphaned = map[string]bool{}
		sm.Written = map[string]bool{}
		into[m.MirrorName] = sm
	}
	for _, t := range m.Topics {
		if len(t.StartOffsets) > 0 {
			sm.StartOffsets[t.TopicName] = t.StartOffsets
		}
		for _, p := range t.Partitions {
			if t.Abandoned || p.Hold == string(messages.HoldTopicMissing) {
				sm.Orphaned[t.TopicName] = true
			}
			if p.LocalWritesFrom >= 0 && p.LogEnd > p.LocalWritesFrom {
				sm.Written[t.TopicName] = true
			}
			tp := messages.TopicPartition{Topic: t.TopicName, Partition: p.PartitionIndex}
			if previous, ok := sm.Partitions[tp]; ok && previous.LastMirrorEpoch > p.LastMirrorEpoch {
				continue
			}
			mirrored := MirroredPartition{
				State:           p.State,
				LastMirrorEpoch: epochOrNone(p.LastMirrorEpoch),
				CompleteEpoch:   p.CompleteEpoch,
				Rewound:         t.Rewound,
			}
			if p.StopLagAgeMs >= 0 && p.MirroredEnd >= 0 {
				mirrored.StoppedAt = p.CompleteAtMs + p.StopLagAgeMs
				mirrored.MirroredEnd = p.MirroredEnd
			}
			sm.Partitions[tp] = mirrored
		}
	}
}

// Software is what the ApiVersions response of a broker tells about its cluster.
type Software struct {
	Mirrors   bool // it implements KIP-1279
	ZooKeeper bool // it is in ZooKeeper mode, because only then does a broker serve LeaderAndIsr
	// MetadataVersion is the level of the feature metadata.version, or 0 if the broker reports none.
	MetadataVersion int16
}

// Software asks one broker.
func (s *Source) Software(ctx context.Context, b Broker) (Software, error) {
	resp, err := apiVersions(ctx, redialingBroker{s.client.Broker(int(b.ID))}, b)
	if err != nil {
		return Software{}, err
	}
	found := Software{
		Mirrors:   hasAPI(resp, wire.KeyDescribeClusterMirrors),
		ZooKeeper: hasAPI(resp, kmsg.LeaderAndISR.Int16()),
	}
	for _, f := range resp.FinalizedFeatures {
		if f.Name == "metadata.version" {
			found.MetadataVersion = f.MaxVersionLevel
		}
	}
	return found, nil
}

// supportsAPI checks with ApiVersions whether a broker supports an API key. kgo's error for an
// unsupported request is not exported, so it cannot be used for this.
func (s *Source) supportsAPI(ctx context.Context, broker kmsg.Requestor, b Broker, key int16) (bool, error) {
	resp, err := apiVersions(ctx, broker, b)
	return err == nil && hasAPI(resp, key), err
}

func apiVersions(ctx context.Context, broker kmsg.Requestor, b Broker) (*kmsg.ApiVersionsResponse, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = softwareName
	req.ClientSoftwareVersion = softwareVersion
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return nil, &ConnectionError{Address: b.Address(), Request: "ApiVersions", Err: err}
	}
	return resp, codeError("ApiVersions", resp.ErrorCode, nil)
}

func hasAPI(resp *kmsg.ApiVersionsResponse, key int16) bool {
	return slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == key })
}
