package promote

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/targets"
)

func TestReadIsRepeatedAfterOneTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &promotion{Options: Options{Clock: clock.Wall{}}}
		readSlowly := func(results ...error) error {
			return p.retry(t.Context(), func() error {
				time.Sleep(guestPatience + time.Second)
				err := results[0]
				results = results[1:]
				return err
			})
		}
		require.NoError(t, readSlowly(messages.ErrTimedOut, nil))
		require.ErrorIs(t, readSlowly(messages.ErrTimedOut, messages.ErrTimedOut, nil), messages.ErrTimedOut)
		require.ErrorIs(t, readSlowly(targets.ErrGroupDenied, nil), targets.ErrGroupDenied)
	})
}
