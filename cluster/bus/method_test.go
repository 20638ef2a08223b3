package bus_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence"
)

const (
	listGroups bus.Method[*pb.GroupListQuery, *pb.GroupList] = "test.groups"
	length     bus.Method[[]string, int]                     = "test.length"
)

func TestMethodReturnsTheSameFromAnyNode(t *testing.T) {
	nodes := bustest.OpenNodes(t, 2, nil)
	ctx := bustest.Context(t)
	failure := fmt.Errorf("group \xff: %w: %w", messages.ErrNotCoordinator, persistence.ErrInvalidProducerEpoch)
	bustest.Handle(t, nodes[1],
		length.Route(func(_ context.Context, items []string) (int, error) { return len(items), nil }),
		listGroups.Route(func(_ context.Context, q *pb.GroupListQuery) (*pb.GroupList, error) {
			switch q.GetGroup() {
			case "fails":
				return &pb.GroupList{}, failure
			case "panics":
				panic("test")
			}
			return &pb.GroupList{Groups: []*pb.GroupState{{Group: q.GetGroup()}}}, nil
		}))
	for _, from := range nodes {
		n, err := length.Call(ctx, from, 1, []string{"a", "b"})
		require.NoError(t, err)
		require.Equal(t, 2, n)

		list, err := listGroups.Call(ctx, from, 1, &pb.GroupListQuery{Group: "\xff"})
		require.NoError(t, err)
		require.Equal(t, "\xff", list.GetGroups()[0].GetGroup())

		list, err = listGroups.Call(ctx, from, 1, &pb.GroupListQuery{Group: "fails"})
		require.Nil(t, list)
		require.EqualError(t, err, failure.Error())
		require.ErrorIs(t, err, messages.ErrNotCoordinator)
		require.ErrorIs(t, err, persistence.ErrInvalidProducerEpoch)
		require.NotErrorIs(t, err, bus.ErrHandler)

		_, err = listGroups.Call(ctx, from, 1, &pb.GroupListQuery{Group: "panics"})
		require.ErrorIs(t, err, bus.ErrHandler)

		canceled, cancel := context.WithCancel(ctx)
		cancel()
		_, err = length.Call(canceled, from, 1, nil)
		require.ErrorIs(t, err, context.Canceled)
	}
	for _, method := range []string{string(listGroups), string(length)} {
		_, err := nodes[2].Request(ctx, nodes[2].NodeMethod(1, method), []byte("\xff\xff"))
		require.ErrorIs(t, err, messages.ErrUnsupportedVersion, "a malformed request")
	}
	for node, response := range map[messages.NodeID][]byte{8: nil, 9: []byte("{")} {
		bustest.Serve(t, nodes[1], nodes[1].NodeMethod(node, string(length)), func(context.Context, []byte) []byte {
			return response
		})
		_, err := length.Call(ctx, nodes[2], node, nil)
		require.ErrorContains(t, err, "decode int", "a malformed response")
	}
}

func TestMethodIsServedUntilStopped(t *testing.T) {
	nodes := bustest.OpenNodes(t, 2, nil)
	ctx := bustest.Context(t)
	route := length.Route(func(context.Context, []string) (int, error) { return 0, nil })
	stop, err := nodes[1].Handle(route)
	require.NoError(t, err)
	_, err = nodes[1].Handle(route)
	require.ErrorContains(t, err, "already has a handler")
	_, err = length.Call(ctx, nodes[1], 1, nil)
	require.NoError(t, err, "the first handler must remain")
	stop()
	_, err = length.Call(ctx, nodes[1], 1, nil)
	require.ErrorIs(t, err, bus.ErrNotReady)
	_, err = length.Call(ctx, nodes[2], 1, nil)
	require.ErrorIs(t, err, bus.ErrNoResponders)
}
