//go:build integration

package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	alarmEvents, alarmTable, alarmGroup = "alarm-events", "alarm-table", "alarm-app"
	beforeUndoLock, afterUndoLock       = "target.undoLock.before", "target.undoLock.after"
)

// falseAlarm is a mirror whose application never leaves A.
type falseAlarm struct {
	*fedTarget
	pipes     string // the directory with the pipes of the fault points
	committed int64
}

func TestFalseAlarmIsUndoneWhileTheApplicationStaysOnTheSource(t *testing.T) {
	t.Parallel()
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	program, err := FaultServer()
	require.NoError(t, err)
	w := &falseAlarm{pipes: t.TempDir()}
	holds := "KAGAMI_FAULT_HOLD=" + beforeUndoLock + "," + afterUndoLock + "=" + filepath.Join(w.pipes, "*")
	fix := newFixtureFor(t, a, NodeOptions{Program: program, Env: []string{holds}})
	fix.createTopic(alarmEvents, 1, 1, "max.message.bytes=500000")
	fix.createTopic(alarmTable, 2, 1, "cleanup.policy=compact")
	fix.produceToSource(alarmEvents, Records{Count: 100})
	fix.produceToSource(alarmTable, Records{Count: 20, Keys: 10})
	fix.createMirror("m")
	w.fedTarget = fix.forTarget("m", c)
	w.kagami(0, "mirror", "start", "--topics", "alarm-.*")
	w.awaitProtected()
	application, err := StartLoad(a.Bootstrap(), LoadOptions{
		Topics: []string{alarmEvents}, Pause: 200 * time.Millisecond,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = application.Stop() })

	t.Log("without a target")
	w.raise()
	w.undo()
	w.kagami(0, "failover", "--yes")
	w.raceUndo(w.bootstrap())
	w.kagami(0, "mirror", "start", "--topics", "alarm-.*", "--force")
	w.awaitProtected()

	t.Log("with a target, and a node that dies during the undo")
	w.kagami(0, "target", "add", "--yes", w.settings)
	w.awaitProtected()
	w.raise()
	w.undoHeldAt(afterUndoLock, func() { require.NoError(t, fix.node.Kill9()) })
	require.NoError(t, fix.node.Start(fix.ctx))
	w.awaitStatus("An undo of the failover has not finished")
	require.Contains(t, w.kagami(1, "reverse", "--yes", "--lock-out-writers"), "an undo has not finished")
	w.undo()
	w.awaitGroupOffset(alarmGroup, alarmEvents, w.committed)
	require.Zero(t, w.quarantined(alarmEvents, messages.RemovalTargetTail), "the offset jump is no record")
	require.True(t, messages.IsWriteLock(w.configsOnTarget()[messages.LockSize]))

	t.Log("one topic, while the target follows the other")
	w.kagami(0, "failover", "--yes", "--topics", alarmEvents)
	w.undo()
	require.NoError(t, application.Stop(), "A has never rejected a record")
	w.awaitReversed(alarmEvents, alarmTable)

	t.Log("a burst on A, and a write on C that prevents the undo")
	w.kagami(0, "failover", "--yes")
	fix.produceToSource(alarmEvents, Records{Count: 37})
	w.awaitStatus("the old source has taken writes")
	before := w.configsOnTarget()
	w.raceUndo(c.Bootstrap())
	require.Equal(t, before, w.configsOnTarget())
	w.kagami(0, "reverse", "--yes", "--target", a.Bootstrap())
	w.reversed().awaitReversed(alarmEvents, alarmTable)
}

// raise fails over, and requires that the status reports the application and that a reversal spares it.
func (w *falseAlarm) raise() {
	w.t.Helper()
	w.kagami(0, "failover", "--yes")
	w.awaitStatus("the old source has taken writes")
	w.committed += 10
	w.commitOffset(w.a, alarmGroup, alarmEvents, w.committed)
	w.awaitStatus("offsets were committed on the old source")
	w.awaitStatus("--undo")
	reverse := []string{"reverse", "--target", w.source.Bootstrap()}
	require.Contains(w.t, w.kagami(1, append(reverse, "--yes", "--accept-data-loss")...), "producers are writing")
	require.Contains(w.t, w.kagami(0, append(reverse, "--dry-run", "--lock-out-writers")...), "their writes will fail")
}

func (w *falseAlarm) undo() {
	w.t.Helper()
	require.Contains(w.t, w.kagami(0, "failover", "--undo", "--yes"), "The failover is undone")
	require.Contains(w.t, w.kagami(0, "failover", "--undo", "--yes"), "nothing was changed")
	w.awaitProtected()
}

// raceUndo writes to the standby between the first check of an undo and its lock.
func (w *falseAlarm) raceUndo(standby string) {
	w.t.Helper()
	write := func() error { return Produce(w.ctx, standby, alarmEvents, Records{Count: 1}) }
	output := w.undoHeldAt(beforeUndoLock, func() { require.NoError(w.t, write()) })
	require.Contains(w.t, output, "have taken writes since the move")
	testkit.Await(w.t, "the standby is writable again", write)
}

// undoHeldAt calls meanwhile while an undo waits at a fault point, and returns the command's errors.
func (w *falseAlarm) undoHeldAt(point string, meanwhile func()) string {
	w.t.Helper()
	pipe := filepath.Join(w.pipes, point)
	require.NoError(w.t, syscall.Mkfifo(pipe, 0o600))
	output := make(chan string, 1)
	go func() {
		res, _ := Run(w.ctx, "kagami", "failover", "--undo", "--yes", "--bootstrap-server", w.bootstrap())
		output <- res.Stderr
	}()
	var held *os.File
	testkit.Await(w.t, "the undo at "+point, func() (err error) {
		held, err = os.OpenFile(pipe, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return err
	})
	meanwhile()
	require.NoError(w.t, errors.Join(os.Remove(pipe), held.Close()))
	return <-output
}

func (w *falseAlarm) configsOnTarget() map[string]string {
	w.t.Helper()
	described, err := w.onTarget.a.Admin.DescribeTopicConfigs(w.ctx, alarmEvents)
	require.NoError(w.t, err)
	configs := map[string]string{}
	for _, c := range described[0].Configs {
		configs[c.Key] = c.MaybeValue()
	}
	return configs
}
