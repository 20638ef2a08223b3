package fetch_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
)

func TestExhaustedBudgetBlocksUntilBytesAreReleased(t *testing.T) {
	b := fetch.NewBudget(100)
	require.NoError(t, b.Reserve(t.Context(), 150), "the first reservation may exceed the limit")
	ctx, cancel := context.WithCancelCause(t.Context())
	stop := errors.New("stop")
	cancel(stop)
	require.ErrorIs(t, b.Reserve(ctx, 1), stop)
	done := make(chan error, 1)
	go func() { done <- b.Reserve(t.Context(), 10) }()
	b.Take(5)
	b.Release(100)
	require.NoError(t, <-done)
	require.Equal(t, int64(65), b.Used())
}
