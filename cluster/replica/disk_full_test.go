package replica

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

// The disk fills up at many different points during a series of changes. Once space is free, the
// replica continues without being reopened, and a restart finds the same state.
func TestReplicaContinuesAfterDiskWasFull(t *testing.T) {
	for left := int64(0); left < 1200; left += 11 {
		fsys := newFaultFS(t)
		ctx := t.Context()
		g, err := openFaultFixture(ctx, fsys)
		require.NoError(t, err)
		require.NoError(t, g.r.Claim(ctx, 1))
		change := func() error {
			if _, err := g.r.SetMode(ctx, messages.ModeSealed); err != nil {
				return err
			}
			if _, err := g.r.Truncate(ctx, 7, testRemoval); err != nil {
				return err
			}
			if err := g.r.Claim(ctx, g.r.State().LeaderEpoch+1); err != nil {
				return err
			}
			if _, err := g.r.SetMode(ctx, messages.ModeWritable); err != nil {
				return err
			}
			_, err := g.r.produce(ctx, batch.Single(1, nil, []byte("after")),
				persistence.ClientAppend{LeaderEpoch: messages.NoEpoch})
			return err
		}
		for range 10 {
			_, err := g.r.produce(ctx, batch.Single(1, nil, []byte("before")),
				persistence.ClientAppend{LeaderEpoch: messages.NoEpoch})
			require.NoError(t, err)
		}
		fsys.SpaceLeft = left
		for range 3 {
			_ = change()
		}
		fsys.SpaceLeft = -1
		require.NoError(t, change(), "left %d", left)
		require.NoError(t, change(), "left %d", left)
		want := g.r.State()
		require.EqualValues(t, 8, want.End)
		require.NoError(t, g.r.Close())
		g.close()
		g, err = openFaultFixture(ctx, fsys)
		require.NoError(t, err)
		got := g.r.State()
		require.Equal(t, want.End, got.End, "left %d", left)
		require.Equal(t, want.LeaderEpoch, got.LeaderEpoch)
		require.Equal(t, want.Mode, got.Mode)
		require.NoError(t, g.r.Close())
		g.close()
	}
}

// The disk fills up (ENOSPC) at each write of a truncation in turn. Once space is free, the next
// change completes the truncation, and the removed records are reported exactly once.
func TestTruncationCompletesAfterDiskFull(t *testing.T) {
	truncations := map[string]func(r *Replica) (persistence.Truncation, error){
		"truncate": func(r *Replica) (persistence.Truncation, error) { return r.Truncate(t.Context(), 7, testRemoval) },
		"restart": func(r *Replica) (persistence.Truncation, error) {
			truncation, _, err := r.RestartAt(t.Context(), 3, testRemoval)
			return truncation, err
		},
	}
	for name, do := range truncations {
		taken := 0
		for writes := 0; ; writes++ {
			fsys := newFaultFS(t)
			ctx := t.Context()
			g, err := openFaultFixture(ctx, fsys)
			require.NoError(t, err)
			require.NoError(t, g.r.Claim(ctx, 1))
			for range 10 {
				_, err := g.r.produce(ctx, batch.Single(1, nil, []byte("before")),
					persistence.ClientAppend{LeaderEpoch: messages.NoEpoch})
				require.NoError(t, err)
			}
			_, err = g.r.SetMode(ctx, messages.ModeSealed)
			require.NoError(t, err)
			want, err := g.r.Log().PlanTruncation(7)
			if name == "restart" {
				want, err = g.r.Log().PlanTruncation(0)
				want.From = 3
			}
			require.NoError(t, err)
			left := writes
			fsys.Fault = func(op faultfs.Op) error {
				if op.Kind != "write" && op.Kind != "create" {
					return nil
				}
				if left--; left < 0 {
					return syscall.ENOSPC
				}
				return nil
			}
			got, failed := do(g.r)
			fsys.Fault = nil
			if failed != nil {
				require.ErrorIs(t, failed, syscall.ENOSPC, "%s, %d writes", name, writes)
				// Any later operation first completes the failed truncation.
				_, err := g.r.SetMode(ctx, messages.ModeSealed)
				require.NoError(t, err, "%s, %d writes", name, writes)
				if got = g.r.TakeRetriedTruncations(); got == (persistence.Truncation{}) {
					// No truncation was retried, so the disk filled up before the truncation began.
					// Run it again.
					got, err = do(g.r)
					require.NoError(t, err)
				} else {
					taken++
				}
			}
			require.Equal(t, want, got, "%s, %d writes", name, writes)
			require.Zero(t, g.r.TakeRetriedTruncations(), "a truncation is reported only once")
			require.Equal(t, want.From, g.r.State().End)
			require.NoError(t, g.r.Close())
			g.close()
			if failed == nil {
				break
			}
		}
		require.Positive(t, taken, name)
	}
}
