package cli

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
)

func TestServerExitsAlthoughItsShutdownHangs(t *testing.T) {
	for _, failure := range []error{nil, errors.New("JetStream does not respond")} {
		synctest.Test(t, func(t *testing.T) {
			ctx, signal := context.WithCancel(t.Context())
			defer signal()
			began := time.Now()
			err := runWithExitTimeout(ctx, clock.Wall{},
				func(_ context.Context, stopping context.CancelCauseFunc) error {
					time.Sleep(time.Hour)
					if failure == nil {
						signal()
					} else {
						stopping(failure)
					}
					<-t.Context().Done()
					return nil
				})
			require.ErrorContains(t, err, "has not shut down")
			require.True(t, failure == nil || errors.Is(err, failure))
			require.Equal(t, time.Hour+exitTimeout, time.Since(began))
		})
	}
}
