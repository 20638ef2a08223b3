package proto

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"kagami/messages"
	"kagami/messages/wire"
)

// send returns err as another node receives it.
func send(t *testing.T, err error) error {
	t.Helper()
	b, encodeErr := proto.Marshal(&Results{Partitions: []*Status{NewStatus(err)}})
	require.NoError(t, encodeErr)
	var received Results
	require.NoError(t, proto.Unmarshal(b, &received))
	return received.GetPartitions()[0].Err()
}

func TestErrorsKeepTheirIdentityOnOtherNodes(t *testing.T) {
	require.NoError(t, send(t, nil))
	require.Error(t, send(t, errors.New("")), "an error without text")

	stopped := fmt.Errorf("stopped: %w", messages.ErrNotCoordinator) // a sentinel that wraps another
	hold := &messages.HoldError{Hold: messages.HoldLocalRecords, Detail: "3 records"}
	sent := fmt.Errorf("group \xff: %w",
		errors.Join(stopped, context.DeadlineExceeded, hold, fmt.Errorf("source: %w", kerr.OffsetOutOfRange)))
	for name, got := range map[string]error{
		"sent once": send(t, sent), "forwarded": send(t, fmt.Errorf("%w", send(t, sent))),
	} {
		t.Run(name, func(t *testing.T) {
			require.EqualError(t, got, sent.Error())
			for _, sentinel := range []error{
				stopped, messages.ErrNotCoordinator, context.DeadlineExceeded, kerr.OffsetOutOfRange,
			} {
				require.ErrorIs(t, got, sentinel)
			}
			for _, other := range []error{messages.ErrNotLeader, context.Canceled, kerr.NotCoordinator} {
				require.NotErrorIs(t, got, other)
			}
			gotHold, _ := errors.AsType[*messages.HoldError](got)
			require.Equal(t, hold, gotHold)
			gotCode, _ := errors.AsType[*kerr.Error](got)
			require.Equal(t, kerr.OffsetOutOfRange, gotCode)
		})
	}

	mirrorCode, ok := errors.AsType[*wire.Error](send(t, wire.ErrorForCode(wire.CodeUnknownClusterMirror, "m")))
	require.True(t, ok)
	require.EqualValues(t, wire.CodeUnknownClusterMirror, mirrorCode.Code)
}
