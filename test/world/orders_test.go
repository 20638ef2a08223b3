package world

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/memnet"
	"kagami/test/testkit"
)

// Tests that need exact offsets use one topic with one partition and one group, instead of a team.
const (
	ordersTopic = "orders"
	ordersGroup = "billing"
)

// newOrdersWorld returns a world in which A has the topic, with ten records and a group at offset 5. B does not
// mirror it yet.
func newOrdersWorld(t *testing.T) *world {
	t.Helper()
	w := newWorld(t, 1)
	testkit.CreateTopic(t, w.a.cl, ordersTopic, 1, 1)
	w.a.writeOrders(10)
	w.a.commitOrders(5, 0)
	return w
}

// mirrorOrders makes B mirror the topic, and waits until it has the group's offset.
func (w *world) mirrorOrders() {
	w.b.apply([]string{ordersTopic})
	time.Sleep(5 * time.Second)
	require.EqualValues(w.t, 5, w.b.committedOrders().At)
}

// setRoundTrip delays the link between the site and its source.
func (s *site) setRoundTrip(d time.Duration) *fault {
	return s.impairLink(untilRepaired, memnet.Link{Delay: d / 2})
}

// writeOrders appends records with unique values in one batch, and returns the values.
func (s *site) writeOrders(count int) (values []string) {
	cl := testkit.Client(s.t, s.address, kgo.DisableIdempotentWrite())
	defer cl.Close()
	var records []*kgo.Record
	for range count {
		value := fmt.Sprint(s.name, s.serial.Add(1))
		values = append(values, value)
		records = append(records, &kgo.Record{Topic: ordersTopic, Value: []byte(value)})
	}
	require.NoError(s.t, cl.ProduceSync(s.t.Context(), records...).FirstErr())
	return values
}

func (s *site) commitOrders(offset int64, leaderEpoch int32) {
	var offsets kadm.Offsets
	offsets.AddOffset(ordersTopic, 0, offset, leaderEpoch)
	require.NoError(s.t, s.adm.CommitAllOffsets(s.t.Context(), ordersGroup, offsets))
}

func (s *site) committedOrders() kadm.Offset {
	fetched, err := s.adm.FetchOffsets(s.t.Context(), ordersGroup)
	require.NoError(s.t, err)
	return fetched[ordersTopic][0].Offset
}

// consumeOrders returns the values that a new consumer gets within five seconds. Like a Java consumer, it first
// validates a position that has a leader epoch.
func (s *site) consumeOrders(from kadm.Offset) (values []string) {
	position := kgo.NewOffset().At(from.At).WithEpoch(from.LeaderEpoch)
	cl := testkit.Client(s.t, s.address,
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{ordersTopic: {0: position}}))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
	}
	return values
}
