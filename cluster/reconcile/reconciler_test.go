package reconcile

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// fixture is the Replicas of node 1. All its partitions share one replica.
type fixture struct {
	t   *testing.T
	r   *Reconciler
	img *metadata.Image

	leads atomic.Bool

	mu      sync.Mutex
	updated []Partition
	ready   bool
	lead    func() error // called with mu held; nil accepts every claim
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, img: metadata.EmptyImage()}
	f.r = New(t.Context(), f, Options{
		Node: 1, ClaimsMax: 1, ClaimTimeout: time.Hour, ClaimRetry: time.Hour, Clock: clock.Wall{},
		Logger: zap.NewNop(),
	})
	t.Cleanup(f.r.Close)
	return f
}

func (f *fixture) Prune(context.Context, *metadata.Image, map[string]struct{}) {}
func (f *fixture) Start(context.Context)                                       {}
func (f *fixture) Replica(messages.PartitionKey) Replica                       { return f }
func (f *fixture) Update(_ context.Context, g Group)                           { f.updated = g.Partitions }

func (f *fixture) Ready() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ready
}

func (f *fixture) Leads(int32, bool) bool { return f.leads.Load() }

func (f *fixture) Lead(context.Context, int32, bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lead == nil {
		return nil
	}
	return f.lead()
}

func (f *fixture) apply(records ...metadata.Record) {
	f.t.Helper()
	require.NoError(f.t, f.r.WaitApplied(f.t.Context(), f.queue(records...)))
}

// queue is like apply, but does not wait.
func (f *fixture) queue(records ...metadata.Record) (offset int64) {
	f.t.Helper()
	d, err := f.img.Apply(f.img.Offset()+1, records)
	require.NoError(f.t, err)
	f.img = d.New
	f.r.Apply(d)
	return f.img.Offset()
}

// topic returns the records of a topic with one partition, whose first replica is the leader.
func topic(name string, id byte, replicas ...messages.NodeID) []metadata.Record {
	r := wire.NewPtrTopicRecord()
	r.Name = name
	r.TopicID = messages.TopicID{id}
	return []metadata.Record{r, partition(id, 0, replicas...)}
}

func partition(id byte, index int32, replicas ...messages.NodeID) metadata.Record {
	return metadata.PartitionRecord(messages.TopicID{id}, index, metadata.Partition{
		Leader: replicas[0], Replicas: replicas, ISR: replicas,
	})
}

func mirror(name string) metadata.Record {
	return metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, &name)
}

// Only a New partition may start with an empty log, so an older one must never be reported as new.
func TestPartitionsAreComparedWithThePreviousImage(t *testing.T) {
	f := newFixture(t)
	f.apply(topic("t", 1, 2)...)
	require.Equal(t, []Partition{{Topic: f.img.Topic("t")}}, f.updated, "nothing is new at startup")

	from := f.img.Offset() + 1
	f.apply(partition(1, 0, 2, 1), partition(1, 1, 1, 2))
	require.Equal(t, []Partition{
		{Topic: f.img.Topic("t"), Assigned: true, Added: true},
		{Topic: f.img.Topic("t"), Index: 1, Assigned: true, Leader: true, New: true, CreatedFrom: from},
	}, f.updated)

	f.apply(partition(1, 1, 2))
	require.Equal(t, []Partition{
		{Topic: f.img.Topic("t"), Assigned: true}, {Topic: f.img.Topic("t"), Index: 1},
	}, f.updated)

	remove := wire.NewPtrRemoveTopicRecord()
	remove.TopicID = messages.TopicID{1}
	f.apply(append([]metadata.Record{remove}, topic("t", 1, 2, 1)...)...)
	recreated := f.img.Topic("t")
	require.Equal(t, []Partition{{Topic: recreated, Assigned: true, New: true, CreatedFrom: recreated.CreatedAt}},
		f.updated)
}

// The node has ignored the partition's operations until it stopped, so its replica must not start empty.
func TestReplicaThatWasAddedWhileTheNodeWasDownCountsAsAdded(t *testing.T) {
	f := newFixture(t)
	both := []messages.NodeID{2, 1}
	moving := metadata.Partition{Leader: 2, Replicas: both, ISR: both[:1], Adding: both[1:], Target: both}
	f.apply(topic("t", 1, 2)[0], metadata.PartitionRecord(messages.TopicID{1}, 0, moving))
	require.Equal(t, []Partition{{Topic: f.img.Topic("t"), Assigned: true, Added: true}}, f.updated)
}

// A failover changes a topic's metadata many times, which must not cost a claim for each of its partitions.
func TestPartitionThatIsLedIsNotClaimedAgain(t *testing.T) {
	f := newFixture(t)
	var claims atomic.Int32
	f.lead = func() error {
		claims.Add(1)
		f.leads.Store(true)
		return nil
	}
	f.apply(topic("t", 1, 1)...)
	f.apply(partition(1, 1, 2))
	require.EqualValues(t, 1, claims.Load())
}

func TestClaimIsRetriedIfTheReplicaBecameReadyMeanwhile(t *testing.T) {
	f := newFixture(t)
	var leads atomic.Bool
	f.lead = func() error {
		if f.ready {
			leads.Store(true)
			return nil
		}
		f.ready = true
		f.r.RetryClaims(messages.TopicID{1}) // too early, because the claim has not failed yet
		return messages.ErrNotLeader
	}
	f.apply(topic("t", 1, 1)...)
	testkit.Eventually(t, leads.Load)
}

func TestOlderImageKeepsAnAnnouncedStop(t *testing.T) {
	w := newFixture(t)
	w.apply(append(topic("t", 1, 1), mirror("m"))...)
	w.apply(topic("new", 2, 1)...)
	older := w.img
	w.apply(mirror("m.stopped"))
	stopped := w.img.Topic("t")
	a := announcements{ahead: map[string]topicVersion{"t": {topic: stopped, offset: w.img.Offset()}}}
	a.advanceLocked(older)
	require.Same(t, stopped, a.image.Topic("t"))
	require.Same(t, stopped, a.image.TopicByID(stopped.ID))
	require.Equal(t, messages.DesiredActive, older.Topic("t").Desired)
}

// nextTopics returns each topic exactly once, in groups of limited size. Topics for which a journal
// shard is waiting go first, and the rest keep their order.
func TestTopicsOpenInGroups(t *testing.T) {
	q := &imageQueue{wanted: make(map[messages.TopicID]struct{})}
	left := map[messages.TopicID]*metadata.Topic{}
	var order []*metadata.Topic
	const topics, partitions = 20, 100
	for i := range topics {
		topic := &metadata.Topic{
			Name: fmt.Sprint(i), ID: messages.NewTopicID(), Partitions: make([]metadata.Partition, partitions),
		}
		left[topic.ID] = topic
		order = append(order, topic)
	}
	seen := map[messages.TopicID]bool{}
	var next messages.TopicID
	for len(left) > 0 {
		var want messages.TopicID
		for want = range left {
			break
		}
		q.wanted[want] = struct{}{}
		q.wanted[messages.NewTopicID()] = struct{}{} // a request for a topic that is not in the metadata yet is ignored
		before := len(left)
		var part []*metadata.Topic
		first := slices.IndexFunc(order, func(topic *metadata.Topic) bool {
			return !seen[topic.ID] && topic.ID != want
		})
		if first >= 0 {
			next = order[first].ID
		}
		part, order = q.nextTopics(left, order)
		require.Equal(t, want, part[0].ID)
		if len(part) > 1 {
			require.Equal(t, next, part[1].ID)
		}
		require.Len(t, part, min(before, (partitionsPerGroup+partitions-1)/partitions))
		require.Empty(t, q.wanted)
		for _, topic := range part {
			require.False(t, seen[topic.ID])
			seen[topic.ID] = true
		}
	}
	require.Len(t, seen, topics)
}

// slowDisk needs a second to update a group.
type slowDisk struct{ *fixture }

func (slowDisk) Update(ctx context.Context, _ Group) { _ = clock.Wall{}.Sleep(ctx, time.Second) }

func TestClaimsOfALargeCreationWaitForSlowerPeers(t *testing.T) {
	for name, row := range map[string]struct {
		partitions      int32
		nextLeader      messages.NodeID // of the older partition, during the creation
		peersNeed, want time.Duration
	}{
		"a slower peer":     {largeCreation, 1, 1500 * time.Millisecond, 1500 * time.Millisecond},
		"a peer that hangs": {largeCreation, 1, time.Hour, 2 * time.Second},
		"a small creation":  {10, 1, time.Hour, time.Second},
		"a new leader":      {largeCreation, 2, time.Hour, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var began time.Time
				f := &fixture{t: t, img: metadata.EmptyImage()}
				f.r = New(t.Context(), slowDisk{f}, Options{
					Node: 1, ClaimsMax: 1, ClaimTimeout: time.Hour, Clock: clock.Wall{}, Logger: zap.NewNop(),
					PeersOpened: func(int64) bool { return time.Since(began) >= row.peersNeed },
				})
				defer f.r.Close()
				f.apply(topic("t", 1, 1, 2)...)
				var added []metadata.Record
				for i := range row.partitions {
					added = append(added, partition(1, 1+i, 1, 2))
				}
				began = time.Now()
				created := f.queue(added...)
				synctest.Wait()
				f.queue(partition(1, 0, row.nextLeader))
				require.NoError(t, f.r.WaitApplied(t.Context(), created))
				require.Equal(t, row.want, time.Since(began))
			})
		})
	}
}
