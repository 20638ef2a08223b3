package feed

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
)

const keptEpoch, lostEpoch = 15, 42

// producerModel is one transactional ID on the target. The zero value is a target without any.
type producerModel struct {
	id targets.TransactionalID
	// A host knows the lost epoch once its log of input has reached lostEnd.
	lostEnd           int
	lostAt            time.Time
	hidden            bool
	readErr, raiseErr error
	reads, raises     int
}

// loseTransactions makes the target's coordinator lack the epochs of the latest local records.
func (s *simulation) loseTransactions() {
	s.producer = producerModel{lostEnd: len(s.logs[input].values), lostAt: s.now, id: targets.TransactionalID{
		Name: "app", ProducerID: 7, Epoch: keptEpoch, StartedAt: s.now.Add(-15 * time.Second), Timeout: time.Minute,
	}}
}

func (s *simulation) readEpochs(a *ReadEpochs) error {
	m := &s.producer
	m.reads++
	a.Hidden = m.hidden
	for _, host := range a.Hosts {
		if m.lostEnd > 0 && host.TopicPartition == input && len(s.kafka.log(host).records) >= m.lostEnd && !m.hidden {
			a.Logged = map[int64]targets.LoggedProducer{m.id.ProducerID: {Epoch: lostEpoch, LastAt: m.lostAt}}
			a.IDs = []targets.TransactionalID{m.id}
		}
	}
	return m.readErr
}

func (s *simulation) raiseEpochs(a *RaiseEpochs) {
	m := &s.producer
	m.raises++
	a.Errs = []error{m.raiseErr}
	if m.raiseErr == nil {
		m.id.Epoch = a.Logged[m.id.ProducerID].Epoch
		m.id.StartedAt = time.Time{}
		m.id.Timeout = targets.RaiseTimeout
	}
}

func (s *simulation) isRaised() bool { return s.producer.id.Epoch == lostEpoch }

// inBothModes runs a test on a reversal and on a return, whose target has lost transactions.
func inBothModes(t *testing.T, test func(*testing.T, *simulation)) {
	t.Helper()
	t.Run("reversal", func(t *testing.T) {
		s := fed(t)
		s.reverse()
		s.loseTransactions()
		test(t, s)
	})
	t.Run("return", func(t *testing.T) {
		s := returningTo(t, 1)
		s.loseTransactions()
		test(t, s)
	})
}

func (s *simulation) mayMove() bool {
	status := s.decision.Status
	return status.Return.Ready || (status.Checked && !status.CycleAt.IsZero())
}

func TestTargetIsNotReadyUntilItsLostEpochsAreRaised(t *testing.T) {
	inBothModes(t, func(t *testing.T, s *simulation) {
		t.Helper()
		s.producer.raiseErr = errRejected
		s.await("an attempt", func() bool { return s.producer.raises > 0 })
		s.run(StalledAfter / 2)
		require.False(t, s.mayMove())

		s.producer.raiseErr = nil
		s.await("ready", s.mayMove)
		require.True(t, s.isRaised())
		require.Empty(t, s.feed.epochs.findings)

		before := s.producer
		s.run(2 * epochsIdleInterval)
		require.Equal(t, before.raises, s.producer.raises, "equal epochs are left alone")
		require.LessOrEqual(t, s.producer.reads, before.reads+2)

		s.producer.id.Epoch = lostEpoch - 1 // another power failure
		s.run(2 * epochsIdleInterval)
		require.True(t, s.isRaised())
	})
}

func TestReturnRaisesEpochsBeforeItPausesWrites(t *testing.T) {
	s := returningTo(t, 1)
	s.loseTransactions()
	s.producer.raiseErr = errRejected
	s.switchOver()
	s.await("an attempt", func() bool { return s.producer.raises > 0 })
	s.run(StalledAfter / 2)
	require.False(t, s.stored.IsFenced())

	s.producer.raiseErr = nil
	s.awaitStep(messages.ReturnDraining)
	require.True(t, s.isRaised())
}

func TestFailoverRaisesEpochsWithoutWaitingForThat(t *testing.T) {
	duration := func(raiseErr error) (*simulation, time.Duration) {
		s := fed(t)
		s.reverse()
		s.loseTransactions()
		s.producer.raiseErr = raiseErr
		s.await("Kagami's copy", func() bool { return !s.hasEarlierCopy() })
		began := s.now
		s.moveAll()
		return s, s.now.Sub(began)
	}
	s, _ := duration(nil)
	require.True(t, s.isRaised())
	_, failing := duration(errRejected)
	require.Less(t, failing, StalledAfter/2)
}

func TestEpochOfAnIDInUseIsRaisedOnlyAfterALongSilence(t *testing.T) {
	inBothModes(t, func(t *testing.T, s *simulation) {
		t.Helper()
		s.producer.id.StartedAt = s.now.Add(time.Second)
		risk := s.awaitRisk(protection.KindTargetProducers)
		require.Equal(t, []string{"target-producers:app"}, risk.Waivers())
		require.Contains(t, risk.Text, "stop its producer")
		require.NotContains(t, risk.GenericText, "app")
		s.run(unusedAfter - time.Minute)
		require.Zero(t, s.producer.raises)

		s.run(2 * time.Minute)
		require.True(t, s.isRaised())
		require.Empty(t, s.feed.epochs.findings)
	})
}

func TestWhichTransactionalIDsMayBeInUse(t *testing.T) {
	now := began.Add(time.Hour)
	logged := targets.LoggedProducer{Epoch: lostEpoch, LastAt: began}
	type id = targets.TransactionalID
	for name, tc := range map[string]struct {
		id        id
		unchanged time.Duration
		want      bool
	}{
		"unused since the loss":        {id: id{StartedAt: began.Add(-time.Second)}},
		"open since before the loss":   {id{StartedAt: began.Add(-time.Second), Open: true}, time.Hour, true},
		"used a minute ago":            {id{StartedAt: now.Add(-time.Minute)}, 0, true},
		"used long ago":                {id: id{StartedAt: began.Add(time.Minute)}},
		"a long transaction has ended": {id{StartedAt: began.Add(time.Minute), Timeout: time.Hour}, 0, true},
		"a clock that is ahead":        {id{StartedAt: now.Add(time.Hour)}, unusedAfter, false},
		"initialized":                  {id{Timeout: time.Minute}, time.Minute, true},
		"initialized long ago":         {id{Timeout: time.Minute}, unusedAfter, false},
		"partly raised":                {id: id{Timeout: targets.RaiseTimeout}},
	} {
		require.Equal(t, tc.want, isInUse(tc.id, logged, now.Add(-tc.unchanged), now), name)
	}
}

func TestDeniedRaiseNamesTheIDAndTheRemedy(t *testing.T) {
	inBothModes(t, func(t *testing.T, s *simulation) {
		t.Helper()
		s.producer.raiseErr = targets.ErrTransactionalIDDenied
		require.Regexp(t, "ID app .* WRITE", s.awaitRisk(protection.KindTargetProducers).Text)
		s.await("ready, so that a waiver lets the topics move", s.mayMove)

		s.producer.raiseErr = nil
		s.run(2 * epochsInterval)
		require.True(t, s.isRaised())
		require.Empty(t, s.feed.epochs.findings)
	})
}

func TestReportOfAReturnNamesTheIDsThatWereNotRaised(t *testing.T) {
	s := returningTo(t, 1)
	s.loseTransactions()
	s.producer.raiseErr = targets.ErrTransactionalIDDenied
	s.switchOver()
	s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
	require.Len(t, s.stored.Notes, 1)
	require.Regexp(t, "ID app .* new transactional ID", s.stored.Notes[0])
}

func TestEpochsThatCannotBeCheckedAreReported(t *testing.T) {
	inBothModes(t, func(t *testing.T, s *simulation) {
		t.Helper()
		s.producer.readErr = errRejected
		require.Contains(t, s.awaitRisk(protection.KindTargetProducers).Text, errRejected.Error())
		s.await("ready, so that a waiver lets the topics move", s.mayMove)

		s.producer.readErr = nil
		s.producer.hidden = true
		s.run(2 * epochsInterval)
		note, _ := protection.Find(s.decision.Status.Findings, protection.KindTargetProducers)
		require.False(t, note.Risk)
		require.Contains(t, note.Text, "DESCRIBE")
	})
}

func TestTargetWithoutAdoptedTopicsIsNotAskedForProducers(t *testing.T) {
	require.Zero(t, fed(t).producer.reads)
}
