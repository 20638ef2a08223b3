package kraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
)

const (
	metadataFetchBytes = 4 << 20
	snapshotBatchMax   = 64 << 20 // a longer incomplete batch counts as corrupt
	metadataWaitMillis = 500
	// metadataTimeout is how long an unresponsive controller delays the search for the active one. It
	// must be well below broker.session.timeout.ms, which is 9 s by default.
	metadataTimeout = 3 * time.Second
	// electionTime is how long the other controllers normally need after that to elect one of them. If the silent one
	// is still active, the two times together delay the heartbeats.
	electionTime = 2 * time.Second
	// commitWait is the delay before the next fetch if the fetched records were not yet committed.
	commitWait = 5 * time.Millisecond
	retryWait  = 100 * time.Millisecond
)

// Metadata follows the target's metadata log as an observer (KIP-595), and keeps the brokers and
// the state of the topics. Only the log has the partition epochs that ISR changes require.
//
// One goroutine at a time may call CatchUp or Follow. The other methods are safe for concurrent use.
type Metadata struct {
	controller *Controller
	clock      clock.Clock
	timeout    time.Duration // of one fetch without progress
	clusterID  *string       // if set, a controller of another cluster rejects the fetch

	next        int64 // the offset to fetch
	lastEpoch   int32 // the leader epoch of the batch before next
	leaderEpoch int32 // the quorum's current epoch

	mu      sync.RWMutex
	image   *image
	offset  int64     // the last applied offset, or -1
	current time.Time // the image includes all changes that were committed before this time
	err     error     // why the last fetch failed
}

// NewClusterMetadata returns a Metadata that keeps all topics with all of their configs. It reads nothing from a
// cluster with another ID, unless clusterID is empty.
func NewClusterMetadata(c *Controller, clk clock.Clock, clusterID string) *Metadata {
	m := &Metadata{controller: c, clock: clk, timeout: metadataTimeout, image: newImage(), offset: -1}
	if clusterID != "" {
		m.clusterID = &clusterID
	}
	return m
}

// CatchUp reads the log up to its current end. It tries every controller a few times before it gives
// up.
func (m *Metadata) CatchUp(ctx context.Context) error {
	const attemptsEach = 3
	var errs []error
	for began := m.clock.Now(); !m.CurrentAt(began); {
		hint, err := m.poll(ctx, 0)
		if err == nil {
			continue
		}
		errs = append(errs, err)
		n := m.controller.tryNext(hint, m.clock.Now())
		if len(errs) >= attemptsEach*n || m.clock.Sleep(ctx, retryWait) != nil {
			return errors.Join(errs[max(0, len(errs)-n):]...)
		}
	}
	return nil
}

// Follow applies the log until ctx ends. It calls changed after applying records.
func (m *Metadata) Follow(ctx context.Context, changed func()) {
	for failures := 0; ctx.Err() == nil; {
		before := m.next
		hint, err := m.poll(ctx, metadataWaitMillis)
		reported := err
		if err != nil {
			// The first search for the active controller has failed only once every controller was tried.
			failures++
			if failures < m.controller.tryNext(hint, m.clock.Now()) && m.next == 0 {
				reported = nil
			}
		}
		m.mu.Lock()
		m.err = reported
		m.mu.Unlock()
		if m.next != before {
			changed()
		}
		if err != nil {
			_ = m.clock.Sleep(ctx, retryWait) // the loop condition checks ctx
		}
	}
}

// poll fetches once and applies the committed batches. If the controller is not the active one, poll
// returns an error and possibly the address of the active controller.
func (m *Metadata) poll(ctx context.Context, waitMillis int32) (hint string, _ error) {
	topic := fetchTopic(Replica{
		TopicPartition: messages.TopicPartition{Topic: messages.ClusterMetadataTopic},
		TopicID:        messages.TopicID{15: 1},
	}, m.next, metadataFetchBytes)
	topic.Partitions[0].CurrentLeaderEpoch = m.leaderEpoch
	topic.Partitions[0].LastFetchedEpoch = m.lastEpoch
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis = waitMillis
	req.MaxBytes = metadataFetchBytes
	req.Topics = []kmsg.FetchRequestTopic{topic}
	req.ClusterID = m.clusterID
	sent := m.clock.Now()
	resp, err := m.fetch(ctx, req)
	if err != nil {
		return "", err
	}
	if resp.ErrorCode != 0 || len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return "", cmp.Or(codeError("Fetch of the metadata log, which requires CLUSTER_ACTION", resp.ErrorCode, nil),
			errNotInResponse)
	}
	p := resp.Topics[0].Partitions[0]
	switch {
	case p.CurrentLeader.LeaderEpoch > m.leaderEpoch:
		m.leaderEpoch = p.CurrentLeader.LeaderEpoch
		return "", nil
	case p.ErrorCode != 0:
		for _, b := range resp.Brokers {
			hint = net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
		}
		return hint, codeError("Fetch of the metadata log", p.ErrorCode, nil)
	case p.SnapshotID.EndOffset >= 0:
		return "", m.loadSnapshot(ctx, p.SnapshotID.EndOffset, p.SnapshotID.Epoch)
	case p.DivergingEpoch.EndOffset >= 0:
		return "", fmt.Errorf("the metadata log has lost committed records above offset %d", p.DivergingEpoch.EndOffset)
	}
	before := m.next
	if err := m.applyCommitted(p.RecordBatches, p.HighWatermark, sent); err != nil || m.next != before ||
		len(p.RecordBatches) == 0 {
		return "", err
	}
	return "", m.clock.Sleep(ctx, commitWait)
}

// fetch sends a request, and abandons a controller that stays silent. A context alone would not end the wait, because
// kgo ignores it during the handshake of a connection.
func (m *Metadata) fetch(ctx context.Context, req *kmsg.FetchRequest) (*kmsg.FetchResponse, error) {
	bounded, cancel := m.controller.received.WithTimeout(ctx, m.timeout, messages.ErrTimedOut)
	defer cancel()
	abandoned := make(chan string, 1)
	stop := context.AfterFunc(bounded, func() {
		defer close(abandoned)
		if ctx.Err() == nil {
			abandoned <- m.controller.abandon(m.clock.Now().Add(electionTime))
		}
	})
	resp, err := transfer[*kmsg.FetchResponse](bounded, m.controller, req)
	if bounded.Err() == nil && stop() {
		return resp, err
	}
	if address := <-abandoned; address != "" {
		return nil, fmt.Errorf("fetch from controller %s: %w", address, context.Cause(bounded))
	}
	return resp, err
}

// applyCommitted applies the batches below the high watermark. The controller also returns later
// ones, which an election may still remove.
func (m *Metadata) applyCommitted(batches []byte, highWatermark int64, sent time.Time) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for {
		h, first, rest, err := batch.Next(batches)
		if err != nil || h.LastOffset() >= highWatermark {
			break
		}
		if err := m.image.applyBatch(h, first); err != nil {
			return err
		}
		batches = rest
		m.offset = h.LastOffset()
		m.next = h.LastOffset() + 1
		m.lastEpoch = h.LeaderEpoch
	}
	if highWatermark > 0 && m.next >= highWatermark {
		m.current = sent
	}
	return nil
}

// loadSnapshot replaces the image with a snapshot (KIP-630).
func (m *Metadata) loadSnapshot(ctx context.Context, end int64, epoch int32) error {
	loaded := newImage()
	if m.image.credentials != nil {
		loaded = credentialImage()
	}
	part := kmsg.NewFetchSnapshotRequestTopicPartition()
	part.CurrentLeaderEpoch = m.leaderEpoch
	part.SnapshotID.EndOffset = end
	part.SnapshotID.Epoch = epoch
	var pending []byte
	for size := int64(1); part.Position < size && len(pending) < snapshotBatchMax; {
		req := kmsg.NewPtrFetchSnapshotRequest()
		req.MaxBytes = metadataFetchBytes
		req.Topics = []kmsg.FetchSnapshotRequestTopic{{
			Topic: messages.ClusterMetadataTopic, Partitions: []kmsg.FetchSnapshotRequestTopicPartition{part},
		}}
		resp, err := transfer[*kmsg.FetchSnapshotResponse](ctx, m.controller, req)
		if err != nil {
			return err
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return cmp.Or(codeError("FetchSnapshot", resp.ErrorCode, nil), errNotInResponse)
		}
		p := resp.Topics[0].Partitions[0]
		if p.ErrorCode != 0 || len(p.Bytes) == 0 {
			return cmp.Or(codeError("FetchSnapshot", p.ErrorCode, nil), errNotInResponse)
		}
		size = p.Size
		part.Position = part.Position + int64(len(p.Bytes))
		pending = append(pending, p.Bytes...)
		for h, first, rest, err := batch.Next(pending); err == nil; h, first, rest, err = batch.Next(pending) {
			if err := loaded.applyBatch(h, first); err != nil {
				return err
			}
			pending = rest
		}
	}
	if len(pending) > 0 {
		return fmt.Errorf("read the metadata snapshot: %w", batch.ErrCorrupt)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.image = loaded
	m.offset = end - 1
	m.next = end
	m.lastEpoch = epoch
	return nil
}

// CurrentAt reports whether all changes that were committed before t have been applied.
func (m *Metadata) CurrentAt(t time.Time) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return !m.current.Before(t)
}

// Status returns the last applied offset, and the error of the last attempt to read further.
func (m *Metadata) Status() (offset int64, _ error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.offset, m.err
}

// Brokers returns the registered brokers by ID. The caller must not modify the map.
func (m *Metadata) Brokers() map[int32]Broker {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.image.brokers
}

// HasAddressACLs reports whether some ACL applies only to certain client addresses. The log has the ACLs of Kafka's
// StandardAuthorizer, and need not have those of another.
func (m *Metadata) HasAddressACLs() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.image.addressACLs) > 0
}

// Topic returns a topic. ok is false if it does not exist.
func (m *Metadata) Topic(name string) (_ Topic, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	t, ok := m.image.topics[name]
	return t, ok
}

// Snapshot returns what m keeps, and a time before which it includes all committed changes. It returns the same pointer
// until something changes.
func (m *Metadata) Snapshot() (_ *Snapshot, current time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := m.image; i.snapshot == nil {
		i.snapshot = &Snapshot{
			Brokers: i.brokers, Topics: maps.Clone(i.topics), Names: maps.Clone(i.names),
			GroupConfigs: maps.Clone(i.groupConfigs),
			Partitions:   make(map[messages.TopicPartition]Partition, len(i.partitions)),
			ShareGroups:  i.shareGroups,
		}
		for _, p := range i.partitions {
			i.snapshot.Partitions[p.TopicPartition] = p
		}
	}
	return m.image.snapshot, m.current
}

// Partition returns a partition. ok is false if it does not exist.
func (m *Metadata) Partition(tp messages.TopicPartition) (_ Partition, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	p, ok := m.image.partitions[partitionKey{m.image.topics[tp.Topic].ID, tp.Partition}]
	return p, ok
}

// Partitions returns the partitions that match, in no particular order.
func (m *Metadata) Partitions(match func(Partition) bool) (out []Partition) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, p := range m.image.partitions {
		if match(p) {
			out = append(out, p)
		}
	}
	return out
}
