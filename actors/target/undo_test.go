package target

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

type fakeDestination struct {
	written, writesBeforeLock bool
	locked, wasLocked         bool
	lockErr                   error
}

func (d *fakeDestination) findWritten(context.Context, bool) ([]string, error) {
	if d.written {
		return []string{"t"}, nil
	}
	return nil, nil
}

func (d *fakeDestination) lock(context.Context) error {
	d.written = d.written || d.writesBeforeLock
	d.locked = true
	d.wasLocked = true
	return d.lockErr
}

func (d *fakeDestination) unlock(ctx context.Context) error {
	d.locked = ctx.Err() != nil
	return ctx.Err()
}

func TestUndoLeavesOnlyUnwrittenTopicsLocked(t *testing.T) {
	failure := errors.New("failure")
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	for name, c := range map[string]struct {
		second          fakeDestination
		sourceErr       error
		locks, proceeds bool
	}{
		"no writes":                      {locks: true, proceeds: true},
		"earlier writes":                 {second: fakeDestination{written: true}},
		"a write just before the lock":   {second: fakeDestination{writesBeforeLock: true}, locks: true},
		"the lock times out":             {second: fakeDestination{lockErr: failure}, locks: true},
		"a repeat finds that write":      {second: fakeDestination{written: true, locked: true}},
		"a repeat finds the source down": {second: fakeDestination{locked: true}, sourceErr: failure},
	} {
		var first fakeDestination
		refusal, err := destinations{&first, &c.second}.lockUnwritten(expired, func() error { return c.sourceErr })
		require.NoError(t, err, name)
		require.Equal(t, c.proceeds, refusal == nil, name)
		require.Equal(t, c.locks, first.wasLocked, name)
		require.Equal(t, []bool{c.proceeds, c.proceeds}, []bool{first.locked, c.second.locked}, name)
	}
}
