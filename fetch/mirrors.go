package fetch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// Mirrors is what the source says about mirrors of its own, merged from all its
// brokers (KIP-1279, DescribeClusterMirrors).
type Mirrors struct {
	// Supported: the source knows the request.
	Supported bool
	// Disabled is set if the source knows the request but has mirror.version=0.
	Disabled bool
	Mirrors  map[string]SourceMirror
	// Unlisted are the topics that are in a mirror there, or may be, and have partitions
	// that no broker has listed: a leader is moving, or the mirror is hidden from us.
	Unlisted map[string]UnlistedTopic
}

// UnlistedTopic is a topic's mirror.name on the source, or the error of reading it.
type UnlistedTopic struct {
	Mirror  string
	Desired messages.Desired
	Err     error
}

// SourceMirror is one mirror of the source: its partitions there.
type SourceMirror struct {
	SourceClusterID string // of the cluster that it copies; empty if not reported
	Partitions      map[messages.TopicPartition]MirroredPartition
}

// MirroredPartition is the source's view of a partition that it mirrors itself.
type MirroredPartition struct {
	State string // state name, StateStopped.String() when writable there
	LME   int32  // last mirror epoch, NoEpoch if none
}

// LastMirrorEpochs returns the last mirror epochs of the source's STOPPED copy of a
// topic of cluster ownID. A mirror that does not report which cluster it copies counts
// if it has the given name, as in KIP-1279.
func (m Mirrors) LastMirrorEpochs(mirror, ownID, topic string, partitions int) messages.Epochs {
	epochs := slices.Repeat(messages.Epochs{messages.NoEpoch}, partitions)
	for name, sm := range m.Mirrors {
		if sm.SourceClusterID != ownID && (sm.SourceClusterID != "" || name != mirror) {
			continue
		}
		for i := range epochs {
			if p := sm.Partitions[messages.TopicPartition{Topic: topic, Partition: int32(i)}]; p.State == messages.StateStopped.String() {
				epochs[i] = p.LME
			}
		}
	}
	return epochs
}

// CheckLoop returns an error that wraps [ErrMirrorLoop] if the source mirrors the topic
// and has not STOPPED every partition. The result is inconclusive if the error wraps
// [ErrMirrorMoving] or [ErrLoopUnknown].
func (m Mirrors) CheckLoop(topic string) error {
	names := make([]string, 0, len(m.Mirrors))
	for name := range m.Mirrors {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		for tp, p := range m.Mirrors[name].Partitions {
			if tp.Topic == topic && p.State != messages.StateStopped.String() {
				return fmt.Errorf("%w: topic %s is in mirror %s on the source, partition %d is %s; stop it there first", ErrMirrorLoop, topic, name, tp.Partition, p.State)
			}
		}
	}
	return m.unlistedLoop(topic)
}

// unlistedLoop judges a topic by its mirror.name config on the source, for partitions
// that no broker has listed.
func (m Mirrors) unlistedLoop(topic string) error {
	u, unlisted := m.Unlisted[topic]
	_, visible := m.Mirrors[u.Mirror]
	switch {
	case visible:
		return fmt.Errorf("%w: topic %s in mirror %s", ErrMirrorMoving, topic, u.Mirror)
	case u.Mirror != "" && u.Desired != messages.DesiredStopped:
		return fmt.Errorf("%w: topic %s is in mirror %s on the source; stop it there first", ErrMirrorLoop, topic, u.Mirror)
	case m.Disabled:
		return fmt.Errorf("%w: it has mirror.version=0", ErrLoopUnknown)
	case u.Err != nil:
		return fmt.Errorf("%w: the mirror's user needs DESCRIBE_CONFIGS on topic %s there: %w", ErrLoopUnknown, topic, u.Err)
	case unlisted:
		return fmt.Errorf("%w: the mirror's user needs DESCRIBE on mirror %s there", ErrLoopUnknown, u.Mirror)
	}
	return nil
}

// AllMirrors asks every broker of the source about all its mirrors, for the loop
// check.
func (s *Source) AllMirrors(ctx context.Context) (Mirrors, error) {
	m, err := s.mirrors(ctx)
	if err != nil || !m.Supported && !m.Disabled {
		return m, err
	}
	if m.Unlisted, err = s.unlisted(ctx, m); err != nil {
		return Mirrors{}, err
	}
	return m, nil
}

// unlistedChunk is how many topics are asked for their mirror.name at a time.
const unlistedChunk = 2000

// unlisted asks for mirror.name of the topics that have partitions which no broker
// listed. That is asked after the lists: a topic which left its mirror in between
// has no name any more, one which entered it has one.
func (s *Source) unlisted(ctx context.Context, m Mirrors) (map[string]UnlistedTopic, error) {
	listed := make(map[messages.TopicPartition]struct{})
	for _, sm := range m.Mirrors {
		for tp := range sm.Partitions {
			listed[tp] = struct{}{}
		}
	}
	c, err := s.metadata(ctx, nil)
	if err != nil {
		return nil, err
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
		configs, err := s.topicConfigs(ctx, names, []string{messages.MirrorNameConfig})
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			u := UnlistedTopic{Err: configs[name].Err}
			if u.Err == nil {
				u.Mirror, u.Desired = messages.ParseMirrorName(configs[name].Overrides[messages.MirrorNameConfig])
			}
			if u.Mirror == "" && u.Err == nil || errors.Is(u.Err, kerr.UnknownTopicOrPartition) {
				continue
			}
			out[name] = u
		}
	}
	return out, nil
}

var errMixedSource = errors.New("some brokers of the source know DescribeClusterMirrors and some don't; it is being upgraded")

func (s *Source) mirrors(ctx context.Context) (Mirrors, error) {
	out := Mirrors{Mirrors: make(map[string]SourceMirror)}
	brokers, err := s.Brokers(ctx)
	if err != nil {
		return out, err
	}
	var unanswered []error
	knowing, lacking := 0, 0
	for _, b := range brokers {
		known, err := s.mirrorsOf(ctx, b, &out)
		switch {
		case IsConnection(err) && ctx.Err() == nil:
			unanswered = append(unanswered, err)
		case err != nil:
			return Mirrors{}, err
		case known:
			knowing++
		default:
			lacking++
		}
	}
	switch {
	case len(unanswered) > 0 && (lacking == 0 || knowing > 0):
		return Mirrors{}, errors.Join(unanswered...)
	case len(unanswered) > 0:
		// A broker that lacks the request speaks for its cluster, whose feature level
		// can't be up with it there: a broker out of reach holds up only its own
		// partitions (C46).
	case knowing > 0 && lacking > 0:
		return Mirrors{}, errMixedSource
	}
	out.Supported = knowing > 0
	return out, nil
}

// mirrorsOf asks one broker and merges its answer. known is false when it
// doesn't have the request or has the feature off.
func (s *Source) mirrorsOf(ctx context.Context, b Broker, into *Mirrors) (known bool, err error) {
	broker := redialingBroker{s.client.Broker(int(b.ID))}
	if known, err = s.knows(ctx, broker, b, wire.KeyDescribeClusterMirrors); !known || err != nil {
		return false, err
	}
	req := wire.NewDescribeClusterMirrorsRequest()
	req.MirrorNames = []string{}
	kresp, err := broker.Request(ctx, &req)
	if err != nil {
		return false, &ConnectionError{Address: b.Address(), Request: "DescribeClusterMirrors", Err: err}
	}
	resp, ok := kresp.(*wire.DescribeClusterMirrorsResponse)
	if !ok {
		return false, errors.New("describe cluster mirrors: answer of another kind")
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
			continue // the topics of a hidden mirror are judged by their mirror.name
		}
		if err := codeError("DescribeClusterMirrors of "+m.MirrorName, m.ErrorCode, nil); err != nil {
			return false, err
		}
		mergeMirror(into.Mirrors, m)
	}
	return true, nil
}

// mergeMirror keeps the higher epoch where two brokers name the same partition,
// because its leader moved between the two answers.
func mergeMirror(into map[string]SourceMirror, m wire.DescribeClusterMirrorsResponseDescribedMirror) {
	sm, ok := into[m.MirrorName]
	if !ok {
		sm = SourceMirror{SourceClusterID: m.SourceClusterID, Partitions: make(map[messages.TopicPartition]MirroredPartition)}
		into[m.MirrorName] = sm
	}
	for _, t := range m.Topics {
		for _, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.TopicName, Partition: p.PartitionIndex}
			if was, ok := sm.Partitions[tp]; ok && was.LME > p.LastMirrorEpoch {
				continue
			}
			sm.Partitions[tp] = MirroredPartition{State: p.State, LME: p.LastMirrorEpoch}
		}
	}
}

// knows asks a broker by ApiVersions whether it has a request. kgo's own refusal
// of a request that a broker lacks has no sentinel, and its text isn't ours.
func (s *Source) knows(ctx context.Context, broker kmsg.Requestor, b Broker, key int16) (bool, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = softwareName, softwareVersion
	kresp, err := broker.Request(ctx, req)
	if err != nil {
		return false, &ConnectionError{Address: b.Address(), Request: "ApiVersions", Err: err}
	}
	resp, ok := kresp.(*kmsg.ApiVersionsResponse)
	if !ok {
		return false, errors.New("api versions: answer of another kind")
	}
	if err := codeError("ApiVersions", resp.ErrorCode, nil); err != nil {
		return false, err
	}
	return slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == key }), nil
}
