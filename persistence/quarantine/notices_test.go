package quarantine

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/faultfs"
)

// newMirroredFixture has 2 plain records, and then 2 committed, 1 aborted and 1 unfinished, in 8 offsets.
func newMirroredFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t, 1)
	f.ObserveMirror("t", info.Key, "m")
	record := func(producer int64, sequence int32) []byte {
		props := batch.Props{ProducerID: producer, BaseSequence: sequence, Attributes: batch.AttrTransactional}
		return batch.Append(nil, props, batch.Record{})
	}
	f.append(record(1, 0), record(2, 0), record(1, 1), batch.CommitMarker(1, 0, 0, 0))
	f.append(batch.AbortMarker(2, 0, 0, 0), record(2, 1))
	return f
}

func (f *fixture) takeNotice() Notice {
	notices := f.Notices()
	require.Len(f.t, notices, 1)
	require.NoError(f.t, f.Forget(notices[0]))
	return notices[0]
}

func TestNoticeCountsOnlyCommittedRecordsThatAreNoCopies(t *testing.T) {
	for removal, want := range map[messages.Removal]int64{
		{Reason: messages.RemovalFailback}:              4,
		{Reason: messages.RemovalFailback, LostFrom: 8}: 0,
		{Reason: messages.RemovalReversal}:              0,
		{Reason: messages.RemovalRecopy, LostFrom: 2}:   2,
		{Reason: messages.RemovalRecopy, LostFrom: 5}:   2, // they lose their COMMIT marker
	} {
		for _, retention := range []int64{hourMillis, 0} {
			f := newMirroredFixture(t)
			f.SetLimits(Limits{RetentionMillis: retention})
			r := Request{Info: info, To: 8, Removal: removal}
			require.NoError(t, f.Keep(f.log, r))
			f.reopen()
			require.Equal(t, messages.RemovedRecords{
				ID: r.entryID(), Quarantined: retention > 0, Reason: removal.Reason, Topic: "t",
				EndOffset: 8, Records: want,
			}, f.takeNotice().RemovedRecords)
			f.reopen()
			require.Empty(t, f.Notices())
		}
	}
}

// A topic has no known settings until the source's have been copied, or on a node that has joined after the failover.
func TestMirrorOfATopicIsKnownBeforeItsSettings(t *testing.T) {
	f := newMirroredFixture(t)
	require.NoError(t, f.SavePolicies())
	f.reopen()
	retirement := Request{Info: info, To: 8, Removal: messages.Removal{Reason: messages.RemovalTopicRetired}}
	require.Equal(t, "m", f.Describe(f.log, retirement).Mirror)
	current, _ := f.Policies("t")
	require.Equal(t, Policy{RetentionMillis: -1, RetentionBytes: -1}, current)

	f.ObservePolicy("t", info.Key, Policy{RetentionMillis: hourMillis})
	require.Equal(t, "m", f.Describe(f.log, retirement).Mirror)
	_, replaced := f.Policies("t")
	require.Empty(t, replaced, "the first settings do not shorten the retention")
}

func TestNoticeIsCorrectedWhenATransactionIsCommittedAgain(t *testing.T) {
	f := newMirroredFixture(t)
	r := Request{Info: info, From: 5, To: 8, InPlace: true, NextLineage: 1}
	r.Removal.Reason = messages.RemovalFailback
	r.Reopened, _ = Reopened(f.log, r.From)
	require.NoError(t, f.Keep(f.log, r))
	first := f.Notices()[0]
	require.EqualValues(t, 2, first.Records)

	require.NoError(t, f.Resolve(f.log, info.Key, 1))
	require.NoError(t, f.Forget(first))
	require.Zero(t, f.takeNotice().Records)
}

func TestEndOfAnEntryIsNoted(t *testing.T) {
	for fate, end := range map[messages.EntryFate]func(f *fixture, id string) error{
		messages.EntryDropped: func(f *fixture, id string) error {
			return f.Drop("t", id, messages.Requester{Principal: "User:ops"})
		},
		messages.EntryDeleted: func(f *fixture, _ string) error {
			return f.DropDeletedTopics(func(messages.PartitionKey) bool { return true })
		},
		messages.EntryExpired: func(f *fixture, _ string) error {
			f.now = f.now.Add(time.Hour)
			return f.Sweep()
		},
		messages.EntryEvicted: func(f *fixture, _ string) error {
			f.needed = 1 << 20
			f.fs.Fault = func(op faultfs.Op) error {
				if op.Kind == "write" {
					return syscall.ENOSPC
				}
				return nil
			}
			defer func() { f.fs.Fault = nil }()
			return f.Sweep()
		},
	} {
		f := newMirroredFixture(t)
		f.keep(messages.RemovalSourceDeleted, 0, 2) // neither it nor its end is noted
		id := f.keep(messages.RemovalReversal, 0, 8)
		f.takeNotice()
		f.reopen()
		require.NoError(t, end(f, id))
		n := f.takeNotice()
		require.Equal(t, []any{"m", id, fate}, []any{n.Mirror, n.ID, n.Fate})
	}
}

func TestEmptyLogIsReportedOnlyWhenItsTopicGoes(t *testing.T) {
	f := newMirroredFixture(t)
	for _, reason := range []messages.RemovalReason{messages.RemovalFailback, messages.RemovalTopicRetired} {
		r := Request{Info: info, From: 8, To: 8, Scope: string(reason), Removal: messages.Removal{Reason: reason}}
		require.NoError(t, f.Keep(f.log, r))
	}
	require.True(t, f.takeNotice().IsEmpty())
	require.Empty(t, f.List())
}
