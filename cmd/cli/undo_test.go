package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

// interruptUndo leaves topic t as an undo does whose node dies.
func (s *site) interruptUndo() {
	s.t.Helper()
	fence := []kadm.AlterConfig{{Name: config.MirrorWriteFence, Value: new(messages.UndoFence)}}
	altered, err := s.adm.AlterTopicConfigs(s.t.Context(), fence, "t")
	require.NoError(s.t, err)
	require.NoError(s.t, altered[0].Err)
}

func TestUndoOfAFalseAlarmEndsProtected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		b.kagami(exitOK, "", "failover --yes")
		b.requireIdleOldSource()
		a.produce(2)
		b.awaitStatusText(oldSourceWritten, "--undo")
		b.kagami(exitOK, "", "failover --undo --dry-run", "would mirror 2 topics")
		b.interruptUndo()
		b.awaitStatusText("An undo of the failover has not finished")
		b.kagami(exitFailed, "", "failover --yes", "an undo has not finished")
		b.kagami(exitOK, "", "failover --undo --yes", "The failover is undone")
		b.kagami(exitOK, "", "failover --undo", "nothing was changed")
		nodetest.CreateTopic(t, a.cl, "new", 1, 1, nil)
		b.awaitEnd("new", 1)
		b.awaitEverywhere(protection.Protected, "")
		b.awaitCopyOf(a)
	})
}

func TestUndoKeepsRecordsThatTheSourceLacks(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		b.kagami(exitOK, "", "failover --yes")
		a.losePartition()
		b.requireIdleOldSource()
		b.kagami(exitFailed, "", "failover --undo --yes", "the source lacks 3 records", "mirror start")
		b.produce(1)
		b.interruptUndo()
		b.kagami(exitFailed, "", "failover --undo --yes", "have taken writes since the move")
		b.produce(1)
		a.produce(1)
		b.awaitStatusText(oldSourceWritten)
		time.Sleep(5 * time.Second)
		_, status := b.tryKagami("", "status")
		require.NotContains(t, status, "--undo", "the topic orders is merely idle")
	})
}

func TestSourceWithTheLockOfATargetIsARisk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		lock := []kadm.AlterConfig{{Name: messages.LockSize, Value: new(messages.TargetLock()[messages.LockSize])}}
		_, err := a.adm.AlterTopicConfigs(t.Context(), lock, "t")
		require.NoError(t, err)
		b.awaitStatusText("the source has the lock of a target")
	})
}
