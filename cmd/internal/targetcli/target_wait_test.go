package targetcli

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
	"kagami/messages"
)

// changedTarget reports a target whose brokers are in sync, after applying itself to the report.
type changedTarget func(r *messages.TargetReport, began time.Time)

// bubbleStart is the time at which synctest starts.
var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func (change changedTarget) Target(_ context.Context, req messages.TargetRequest) (messages.TargetReport, error) {
	if req.Return {
		return messages.TargetReport{}, errNone
	}
	r := messages.TargetReport{Node: 1, At: time.Now().UnixMilli()}
	r.Phase = messages.TargetFeeding
	r.Partitions = []messages.TargetProgress{
		{Hosts: []int32{1, 2}, InSync: []int32{1, 2}, MinISR: 1, InSyncAt: r.At}, {State: "RELEASED"},
	}
	change(&r, bubbleStart)
	return r, nil
}

func TestWaitEndsOnlyOnFreshEvidenceFromEveryHost(t *testing.T) {
	for name, tc := range map[string]struct {
		change  changedTarget
		wantErr string
	}{
		"in sync": {change: func(*messages.TargetReport, time.Time) {}},
		"finished": {change: func(r *messages.TargetReport, _ time.Time) {
			r.Phase = messages.TargetFinished
			r.Partitions = nil
		}},
		"behind": {
			func(r *messages.TargetReport, _ time.Time) { r.Partitions[0].InSync = []int32{1} },
			"out of sync on broker 2",
		},
		"new feed": {func(r *messages.TargetReport, _ time.Time) { r.Partitions = nil }, "no partition yet"},
		"killed, but still in the ISR": {func(r *messages.TargetReport, began time.Time) {
			r.Partitions[0].InSyncAt = min(r.At, began.UnixMilli()+500)
		}, "since the wait began"},
		"killed before any node reports": {func(r *messages.TargetReport, began time.Time) {
			r.Partitions[0].InSyncAt = began.UnixMilli()
			if time.Since(began) == 0 {
				*r = messages.TargetReport{Target: r.Target, Node: messages.NoNode}
			}
		}, "since the wait began"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := Command{Cluster: tc.change, Log: io.Discard, Clock: clock.Wall{}}.Wait(ctx)
			if tc.wantErr == "" {
				require.NoError(t, err, name)
			} else {
				require.ErrorContains(t, err, tc.wantErr, name)
			}
		})
	}
}
