package handback

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch/target"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const guestID, guestEpoch = 9, 7

type fakeStore struct {
	Store
	image *metadata.Image
}

func (s fakeStore) Image() *metadata.Image { return s.image }

// fakeTarget has one partition.
type fakeTarget struct {
	targetView
	brokers   map[int32]target.Broker
	partition target.Partition
}

func (f *fakeTarget) Brokers() map[int32]target.Broker  { return f.brokers }
func (f *fakeTarget) TopicName(messages.TopicID) string { return f.partition.Topic }
func (*fakeTarget) Strays() []string                    { return nil }

func (f *fakeTarget) Partition(messages.TopicPartition) (target.Partition, bool) {
	return f.partition, true
}

// stepFixture is a run whose guest alone leads a partition with three hosts and min.insync.replicas=2.
// The logs diverge at offset 100. The local one has the offsets 50 to 300.
type stepFixture struct {
	partitionStep
	t      *testing.T
	target *fakeTarget
	part   *progress
	isr    []int32 // the hosts in the last requested ISR
}

func imageOf(t *testing.T, h messages.Handback, p messages.HandbackPartition) *metadata.Image {
	t.Helper()
	applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{metadata.HandbackRecord("", h), metadata.HandbackPartitionRecord(h.Mirror, "", p)})
	require.NoError(t, err)
	return applied.New
}

func newStepFixture(t *testing.T, phase messages.HandbackPhase, state messages.HandbackState) *stepFixture {
	t.Helper()
	topic := messages.HandbackTopic{Name: "t", TargetID: messages.TopicID{1}, MinISR: 2}
	p := messages.HandbackPartition{
		Topic: "t", State: state, Replicas: []int32{1, 2, 3}, Epoch: guestEpoch, End: messages.NoOffset,
		Divergence: messages.Divergence{TargetEnd: 120, SaveFrom: 100, CopyFrom: 100},
	}
	if state == messages.PartitionHandingOver {
		p.End = 300
	}
	f := &stepFixture{t: t, part: &progress{}, target: &fakeTarget{brokers: map[int32]target.Broker{}, partition: target.Partition{
		TopicPartition: p.TopicPartition(), TopicID: topic.TargetID, Leader: guestID, LeaderEpoch: guestEpoch,
		Replicas: []int32{1, 2, 3, guestID}, Removing: []int32{guestID}, ISR: []int32{guestID},
	}}}
	for _, id := range f.target.partition.Replicas {
		f.target.brokers[id] = target.Broker{Registration: target.Registration{BrokerID: id}, Endpoints: []target.Endpoint{{}}}
	}
	store := fakeStore{image: imageOf(t, messages.Handback{Mirror: "m", Phase: phase, Topics: []messages.HandbackTopic{topic}}, p)}
	r := &run{
		Service: &Service{Config: Config{Store: store, Clock: clock.Wall{}}}, mirror: "m", guest: messages.Guest{BrokerID: guestID},
		view: f.target, parts: map[messages.TopicPartition]*progress{p.TopicPartition(): f.part},
	}
	r.logs = newLogs(r)
	r.session.Store(&session{}) // it has been online for longer than silenceMax
	r.session.Load().registration.Store(&target.Registration{BrokerID: guestID})
	r.alterISR = startErrorBatcher(t.Context(), r, func(_ context.Context, changes []target.ISRChange) []error {
		for _, host := range changes[0].Followers {
			f.isr = append(f.isr, host.BrokerID)
		}
		return []error{nil}
	})
	f.part.local.Store(&localOffsets{Start: 50, End: 300})
	f.partitionStep = partitionStep{run: r, h: r.handback(), topic: topic, p: &p, now: f.target.partition}
	return f
}

// at is the log end of one of the target's brokers. With lastEpoch 0, it has no copied records yet.
type at struct {
	offset    int64
	lastEpoch int32
}

// fetch sends a Fetch request for each host, beginning with broker 1. The other hosts are silent.
func (f *stepFixture) fetch(hosts ...at) {
	f.t.Helper()
	for i, host := range hosts {
		_, err := f.logs.Read(f.t.Context(), messages.FollowerFetch{
			Broker: int32(i + 1), TopicID: f.topic.TargetID, LeaderEpoch: guestEpoch, Offset: host.offset, LastEpoch: host.lastEpoch,
		})
		require.NoError(f.t, err)
	}
}

func TestOnlyHostsWithTheRightLogJoinTheISR(t *testing.T) {
	const finish, abort = messages.PartitionHandingOver, messages.PartitionAborting
	complete, tail := at{300, guestEpoch}, at{120, 0}
	for _, tc := range []struct {
		name    string
		state   messages.HandbackState
		hosts   []at
		wantISR []int32
		wantErr string
	}{
		{"all are complete", finish, []at{complete, complete, complete}, []int32{1, 2, 3}, ""},
		{"one is silent", finish, []at{complete, complete}, []int32{1, 2}, ""},
		{"fewer than min.insync.replicas", finish, []at{complete}, nil, "2 of the brokers"},
		{"one is behind", finish, []at{complete, complete, {200, guestEpoch}}, nil, "broker 3 is at offset 200"},
		{"an old tail ends at the final offset", finish, []at{complete, complete, {300, 0}}, nil, "broker 3 is at offset 300"},
		{"one has lost records that Kagami lacks", finish, []at{complete, complete, {0, messages.NoEpoch}}, []int32{1, 2}, ""},
		{"abort picks the longest logs", abort, []at{{150, guestEpoch}, {110, guestEpoch}, {150, guestEpoch}}, []int32{1, 3}, ""},
		{"abort needs one host", abort, []at{{100, 0}}, []int32{1}, ""},
		{"abort waits for a truncation", abort, []at{{110, guestEpoch}, tail}, nil, ""},
		{"abort would lose original records", abort, []at{{80, 0}}, nil, "original records up to offset 100"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newStepFixture(t, map[messages.HandbackState]messages.HandbackPhase{finish: messages.HandbackDraining, abort: messages.HandbackAborting}[tc.state], tc.state)
			f.fetch(tc.hosts...)
			err := f.giveBack(t.Context())
			if tc.wantErr == "" {
				require.ErrorIs(t, err, errPending)
			} else {
				require.ErrorContains(t, err, tc.wantErr)
			}
			require.Equal(t, tc.wantISR, f.isr)
		})
	}
}

func TestAbortWorksAfterTheLocalPartitionIsLost(t *testing.T) {
	for _, state := range []messages.HandbackState{messages.PartitionAborting, messages.PartitionHandingOver} {
		f := newStepFixture(t, messages.HandbackAborting, state)
		f.part.local.Store(nil)
		f.fetch(at{300, guestEpoch})
		require.ErrorIs(t, f.giveBack(t.Context()), errPending)
		require.Equal(t, []int32{1}, f.isr)
	}
}

func TestVerificationContinuesAfterARestart(t *testing.T) {
	f := newStepFixture(t, messages.HandbackDraining, messages.PartitionDraining)
	f.p.VerifiedTo = 300
	f.fetch(at{300, guestEpoch}, at{300, guestEpoch})
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // any read would fail
	_, err := f.verifyTo(ctx, 300, true)
	require.NoError(t, err)
}

func TestCopyDoesNotBeginWhileAHostCouldBeElected(t *testing.T) {
	f := newStepFixture(t, messages.HandbackCopying, messages.PartitionJoining)
	f.now.Eligible = []int32{2}
	require.ErrorAs(t, f.isolate(t.Context()), &failure{})
	f.now.Eligible, f.now.ISR = nil, []int32{1, guestID}
	require.ErrorContains(t, f.isolate(t.Context()), "does not fetch", "a host that cannot reach the guest must stay in the ISR")
}

func TestStatusShowsPartitionsThatCannotBeCopied(t *testing.T) {
	problem := func(f *stepFixture) string {
		report := storedReport(f.h)
		f.addPartitionProgress(&report)
		return report.Problem
	}
	f := newStepFixture(t, messages.HandbackCopying, messages.PartitionCopying)
	for id := range int32(3) {
		f.target.brokers[id+1] = target.Broker{Fenced: true}
	}
	f.part.noteStep(f.copy(t.Context()))
	require.Contains(t, problem(f), "t-0: 2 of the brokers [1 2 3] must have the copy")
	f.part.noteStep(errors.New("broker 1 is still copying"))
	require.Empty(t, problem(f))
	setText(&f.part.readErr, errors.New("corrupt batch"))
	require.Equal(t, "t-0: corrupt batch", problem(f))
}

func TestThrottleLimitsTheRateAndChangesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := newLogs(&run{Service: &Service{Config: Config{Clock: clock.Wall{}}}})
		send := func(throttle int64, batch int) (total int) {
			h := &metadata.Handback{Handback: messages.Handback{ThrottleBytes: throttle}}
			for range 10 * time.Second / pollInterval {
				for ; logs.throttleDelay(h) <= 0; total += batch {
					logs.charge(h, batch)
				}
				time.Sleep(pollInterval)
			}
			return total
		}
		require.InEpsilon(t, 10_000_000, send(1_000_000, 1000), 0.03)
		require.Equal(t, 1_000_000, send(1000, 1_000_000), "one large batch uses the allowance of 1000 seconds")
		require.InEpsilon(t, 10_000_000, send(1_000_000, 1000), 0.03, "the debt of the lower throttle must not delay the higher one")
	})
}

func TestPlanWarnsBeforeForgettingLockedTopics(t *testing.T) {
	for _, tc := range []struct {
		name                        string
		locked, abandoned, wantRisk bool
	}{{"restored", false, false, false}, {"left locked", true, false, true}, {"forced abort", false, true, true}} {
		h := messages.Handback{Mirror: "m", Phase: messages.HandbackAborted, Abandoned: tc.abandoned, Topics: []messages.HandbackTopic{{Name: "t", LeftLocked: tc.locked}}}
		p := planner{req: messages.HandbackRequest{Mirror: "m"}, image: imageOf(t, h, messages.HandbackPartition{Topic: "t"})}
		p.checkLeftLocked(nil)
		require.Equal(t, tc.wantRisk, len(p.report.Risks) > 0, tc.name)
	}
}
