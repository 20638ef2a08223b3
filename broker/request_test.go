package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
)

// slowToApply commits each command at once, and applies it after a delay.
type slowToApply struct {
	Images
	delay time.Duration
}

func (slowToApply) Submit(context.Context, messages.Requester, messages.Command) messages.Outcome {
	return messages.Outcome{Offset: 1}
}

func (s slowToApply) WaitFor(ctx context.Context, _ int64) error {
	return clock.Wall{}.Sleep(ctx, s.delay)
}

func TestCommittedChangeIsConfirmedBeforeTheClientGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, row := range map[string]struct{ timeout, delay, want time.Duration }{
			"applied in time":   {delay: 10 * time.Second, want: 10 * time.Second},
			"no timeout":        {delay: time.Hour, want: 15 * time.Second},
			"a shorter timeout": {timeout: time.Second, delay: time.Hour, want: time.Second},
			"a longer timeout":  {timeout: time.Minute, delay: time.Hour, want: time.Minute},
		} {
			node := slowToApply{delay: row.delay}
			s := &Server{deps: Deps{Controller: node, Images: node}}
			began := time.Now()
			out := s.submitToController(t.Context(), &request{log: zap.NewNop()}, row.timeout, messages.CreateTopics{})
			require.NoError(t, out.Err, name)
			require.Equal(t, row.want, time.Since(began), name)
		}
	})
}
