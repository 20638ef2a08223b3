package actortest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// logOf shows a stateLog as a log, of which only these are called.
type logOf struct {
	persistence.Log
	of *StateLog
}

func (l logOf) LogStart() int64 { return 0 }
func (l logOf) End() int64      { return l.of.End() }
func (l logOf) Read(offset int64, n int, upTo int64, one bool) (persistence.Chunk, error) {
	return l.of.Read(offset, n, upTo, one)
}

// StateLog is a log of __mirror_state in memory: only what the coordinator uses.
type StateLog struct {
	mu       sync.Mutex
	bytes    []byte
	end      int64
	appends  int
	fail     error
	Gate     chan struct{} // if set, appends wait for it
	Delay    time.Duration // of the disk
	Follower atomic.Bool
	changes  atomic.Uint64 // of the tenure
	watch    func()
}

func (l *StateLog) Log() persistence.Log { return logOf{of: l} }
func (l *StateLog) Leads() bool          { return !l.Follower.Load() }
func (l *StateLog) Tenure() uint64       { return 1 + l.changes.Load() }

func (l *StateLog) Watch(f func()) func() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watch = f
	return func() {}
}

// ToggleLeadership is that of the leadership, n times.
func (l *StateLog) ToggleLeadership(n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Follower.Store(l.changes.Add(n)&1 == 1)
	if l.watch != nil {
		l.watch()
	}
}

func (l *StateLog) End() int64 { l.mu.Lock(); defer l.mu.Unlock(); return l.end }

func (l *StateLog) Read(offset int64, _ int, upTo int64, _ bool) (persistence.Chunk, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rest := l.bytes
	for len(rest) > 0 {
		h, whole, next, err := batch.Next(rest)
		if err != nil {
			return persistence.Chunk{}, err
		}
		if h.LastOffset() >= offset {
			return persistence.NewChunk(persistence.Chunk{Bytes: whole, Len: len(whole), FirstOffset: h.BaseOffset, NextOffset: h.LastOffset() + 1}, nil), nil
		}
		rest = next
	}
	return persistence.Chunk{NextOffset: upTo}, nil
}

func (l *StateLog) AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error) {
	if l.Gate != nil {
		select {
		case <-l.Gate:
		case <-ctx.Done():
			return persistence.AppendInfo{}, context.Cause(ctx)
		}
	}
	if err := (clock.Wall{}).Sleep(ctx, l.Delay); err != nil {
		return persistence.AppendInfo{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fail != nil {
		err := l.fail
		l.fail = nil
		return persistence.AppendInfo{}, err
	}
	l.appends++
	info := persistence.AppendInfo{FirstOffset: l.end}
	for rest := batches; len(rest) > 0; {
		h, whole, next, err := batch.Next(rest)
		if err != nil {
			return persistence.AppendInfo{}, err
		}
		batch.SetOffsetAndEpoch(whole, l.end, 1)
		if h.Records != 1 || h.Codec() != batch.CodecNone {
			return persistence.AppendInfo{}, errors.New("want uncompressed single-record batches")
		}
		l.end++
		rest = next
	}
	l.bytes = append(l.bytes, batches...)
	info.LastOffset = l.end - 1
	return info, nil
}

// LocalBus serves subjects in the process.
type LocalBus struct {
	mu       sync.Mutex
	handlers map[string]*func(context.Context, []byte) []byte
}

func (b *LocalBus) MirrorRead(n, epoch int32) string  { return fmt.Sprintf("read.%d.%d", n, epoch) }
func (b *LocalBus) MirrorWrite(n, epoch int32) string { return fmt.Sprintf("write.%d.%d", n, epoch) }

func (b *LocalBus) Serve(subject string, h func(context.Context, []byte) []byte) (func(), error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.handlers == nil {
		b.handlers = map[string]*func(context.Context, []byte) []byte{}
	}
	b.handlers[subject] = &h
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.handlers[subject] == &h { // a successor may already serve the subject
			delete(b.handlers, subject)
		}
	}, nil
}

func (b *LocalBus) Request(ctx context.Context, subject string, body []byte) ([]byte, error) {
	b.mu.Lock()
	h := b.handlers[subject]
	b.mu.Unlock()
	if h == nil {
		return nil, fmt.Errorf("%s: %w", subject, bus.ErrNoResponders)
	}
	return (*h)(ctx, body), nil
}

// MirrorImage has the topic __mirror_state with one partition, a mirror, and its
// topic t with partitions led by node 1 under epoch.
func MirrorImage(tb testing.TB, mirror string, desired messages.Desired, epoch int32, partitions int) *metadata.Image {
	tb.Helper()
	value := messages.FormatMirrorName(mirror, desired)
	servers := "source:9092"
	var recs []metadata.Record
	for _, topic := range []string{messages.MirrorStateTopic, "t"} {
		rec := wire.NewTopicRecord()
		rec.Name, rec.TopicID = topic, messages.TopicID{byte(len(topic))}
		recs = append(recs, &rec)
		n := partitions
		if topic == messages.MirrorStateTopic {
			n = 1
		}
		for p := range n {
			recs = append(recs, metadata.PartitionRecord(rec.TopicID, int32(p), metadata.Partition{
				Leader: 1, LeaderEpoch: epoch, Replicas: []messages.NodeID{1}, ISR: []messages.NodeID{1},
			}))
		}
	}
	recs = append(recs, mirroringEnabled(), metadata.ConfigRecord(messages.ResourceClusterMirror, mirror, "bootstrap.servers", &servers))
	if desired != messages.DesiredNone {
		recs = append(recs, metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, &value))
	}
	d, err := metadata.EmptyImage().Apply(10, recs)
	require.NoError(tb, err)
	return d.New
}

func mirroringEnabled() metadata.Record {
	rec := wire.NewFeatureLevelRecord()
	rec.Name, rec.FeatureLevel = metadata.MirrorVersionFeature, 1
	return &rec
}

func ReadACL(name string) messages.ACL {
	return messages.ACL{Type: messages.ACLTopic, Pattern: messages.ACLLiteral, Name: name, Principal: "User:a", Host: "*", Operation: messages.ACLRead, Permission: messages.ACLAllow}
}

func MirrorACL(name string) messages.ACL {
	a := ReadACL(name)
	a.Type, a.Operation = messages.ACLClusterMirror, messages.ACLAlter
	return a
}

func Denied(a messages.ACL) messages.ACL {
	a.Permission = messages.ACLDeny
	return a
}

func TP(topic string, partition int32) messages.TopicPartition {
	return messages.TopicPartition{Topic: topic, Partition: partition}
}

// ScriptedBus has subjects that take requests and never answer, as a node that is stopped
// does, ones that nobody serves, and ones that answer.
type ScriptedBus struct {
	LocalBus
	Hanging, Unserved map[string]bool
	Response          []byte
	Requested         []string
}

func (b *ScriptedBus) ControllerBump(node messages.NodeID) string {
	return fmt.Sprintf("bump.%d", node)
}

func (b *ScriptedBus) Request(ctx context.Context, subject string, _ []byte) ([]byte, error) {
	b.Requested = append(b.Requested, subject)
	switch {
	case b.Unserved[subject]:
		return nil, bus.ErrNoResponders
	case b.Hanging[subject]:
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	return b.Response, nil
}

// FailNext makes the next append fail with err.
func (l *StateLog) FailNext(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fail = err
}

// Appends returns the number of successful appends.
func (l *StateLog) Appends() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.appends
}

// CopyFrom replaces the log's contents with those of other, as replication would, and returns l.
func (l *StateLog) CopyFrom(other *StateLog) *StateLog {
	other.mu.Lock()
	data, end := slices.Clone(other.bytes), other.end
	other.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bytes, l.end = data, end
	return l
}
