package deadline

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRunEndsAtTheDeadline(t *testing.T) {
	wait := func(ctx context.Context) error { <-ctx.Done(); return fmt.Errorf("stop: %w", ctx.Err()) }
	for name, tc := range map[string]struct {
		run  func(ctx context.Context) error
		took time.Duration
		want string
	}{
		"waiting": {wait, time.Minute, "stop: timed out after 1m0s"},
		"nested": {
			func(ctx context.Context) error { return Run(ctx, time.Hour, wait) }, time.Minute,
			"stop: timed out after 1m0s",
		},
		"ignoring the context": {func(context.Context) error {
			time.Sleep(time.Hour)
			return nil
		}, time.Minute + grace, "timed out after 1m0s"},
		"asking a question": {func(ctx context.Context) error {
			resume := Pause(ctx)
			time.Sleep(time.Hour)
			resume()
			return wait(ctx)
		}, time.Hour + time.Minute, "stop: timed out after 1m0s"},
		"cleaning up": {func(ctx context.Context) error {
			err := wait(ctx)
			defer Pause(ctx)()
			time.Sleep(5 * grace)
			return err
		}, time.Minute + 5*grace, "stop: timed out after 1m0s"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				err := Run(t.Context(), time.Minute, tc.run)
				require.ErrorIs(t, err, ErrExceeded)
				require.EqualError(t, err, tc.want)
				require.Equal(t, tc.took, time.Since(began))
				time.Sleep(time.Hour) // lets an abandoned command end, in virtual time
			})
		})
	}
}
