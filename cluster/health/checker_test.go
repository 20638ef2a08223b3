package health

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/membership"
	"kagami/internal/clock"
	"kagami/messages"
)

func TestCheckerNamesFaultsAndGivesUpOnlyIfARestartHelps(t *testing.T) {
	stopped := errors.New("JetStream has stopped writing after an error")
	for name, tc := range map[string]struct {
		diskFails, hangs, dispensable bool
		server, journal               error
		want                          string
		wantLocal, wantExit           bool
	}{
		"healthy": {wantLocal: true},
		"journal is unreachable": {
			journal: errors.New("no journal"), dispensable: true, want: "no journal", wantLocal: true,
		},
		"starting":             {journal: errStarting, want: "it is starting", wantLocal: true},
		"JetStream hangs":      {hangs: true, want: "its JetStream does not respond", wantExit: true},
		"the disk works again": {server: stopped, want: "its " + stopped.Error(), wantExit: true},
		"the disk is full": {
			server: bus.ErrJournalDiskFull, dispensable: true, want: "its " + bus.ErrJournalDiskFull.Error(),
		},
		"only this disk fails": {
			diskFails: true, server: stopped, dispensable: true,
			want: "its disk fails writes: is a directory", wantExit: true,
		},
		"all disks fail":           {diskFails: true, server: stopped, want: "its disk fails writes: is a directory"},
		"the journal is not on it": {diskFails: true, dispensable: true, want: "its disk fails writes: is a directory"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				var exit error
				c := &Checker{
					Dir: t.TempDir(), Interval: time.Second, Clock: clock.Wall{},
					Journal:     func() error { return tc.journal },
					Dispensable: func() bool { return tc.dispensable }, GiveUp: func(err error) { exit = err },
					JetStream: func() error {
						if tc.hangs {
							<-ctx.Done()
						}
						return tc.server
					},
				}
				if tc.diskFails {
					require.NoError(t, os.Mkdir(filepath.Join(c.Dir, checkFile), 0o700))
				}
				var running sync.WaitGroup
				running.Go(func() { c.Run(ctx) })
				time.Sleep(31 * time.Second)
				synctest.Wait()
				got := c.Result()
				cancel()
				running.Wait()
				require.Equal(t, tc.want, got.Fault.Text)
				require.Equal(t, tc.wantLocal, got.Passed[membership.StageLocal] > 0)
				require.Equal(t, tc.want == "", got.Passed[membership.StageJournal] > 0)
				require.Equal(t, isSickness(got.Fault), got.FailingFor == 31*time.Second)
				require.Equal(t, tc.want != "" && name != "starting", isSickness(got.Fault))
				require.Equal(t, tc.wantExit, errors.Is(exit, ErrNeedsRestart))
			})
		})
	}
}

func TestRolesReturnLaterAfterEachRelapse(t *testing.T) {
	rests := restTracker{}
	now := time.Unix(1e9, 0)
	live := map[messages.NodeID]membership.Heartbeat{1: {Incarnation: messages.TopicID{1}}}
	sick := map[messages.NodeID]membership.Fault{1: {Cause: membership.CauseDisk}}
	failAndRest := func(silent bool) (rested time.Duration) {
		require.Empty(t, rests.update(now, live, nil))
		if silent {
			rests.update(now, nil, nil)
		} else {
			require.Len(t, rests.update(now, live, sick), 1)
		}
		for len(rests.update(now, live, nil)) > 0 {
			now = now.Add(time.Second)
			rested = rested + time.Second
		}
		return rested
	}
	for i, want := range []time.Duration{
		0, 30 * time.Second, time.Minute, 2 * time.Minute, 4 * time.Minute, 5 * time.Minute,
	} {
		require.Equal(t, want, failAndRest(i%2 == 0))
	}
	now = now.Add(relapseWithin)
	require.Zero(t, failAndRest(false), "the earlier failures are forgotten")
	rests.update(now, nil, nil)
	live[1] = membership.Heartbeat{Incarnation: messages.TopicID{2}}
	require.Empty(t, rests.update(now, live, nil), "a new process")
}
