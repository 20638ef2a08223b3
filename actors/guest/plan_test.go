package guest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
)

// skippingClock moves forward instead of sleeping.
type skippingClock struct {
	clock.Wall
	now time.Time
}

func (c *skippingClock) Now() time.Time { return c.now }

func (c *skippingClock) Sleep(_ context.Context, d time.Duration) error {
	c.now = c.now.Add(d)
	return nil
}

func TestPlanWaitsForTheOffsetsOfANewLeader(t *testing.T) {
	for name, tc := range map[string]struct {
		refusals int
		want     error
	}{
		"catches up":       {refusals: 10},
		"never catches up": {refusals: 1000, want: kerr.OffsetNotAvailable},
	} {
		t.Run(name, func(t *testing.T) {
			kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
			require.NoError(t, err)
			t.Cleanup(kafka.Close)
			kafka.ControlKey(kmsg.ListOffsets.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				kafka.KeepControl()
				p := kmsg.ListOffsetsResponseTopicPartition{Offset: 7}
				if tc.refusals > 0 {
					tc.refusals--
					p.ErrorCode = kerr.OffsetNotAvailable.Code
				}
				resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
				resp.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{p}}}
				return resp, nil, true
			})
			p := &Plan{Service: &Service{Config: Config{Clock: &skippingClock{}}}}
			p.Cluster, err = target.NewCluster(t.Context(), map[string]string{config.BootstrapServers: kafka.ListenAddrs()[0]}, zap.NewNop())
			require.NoError(t, err)
			defer p.Close()

			tp := messages.TopicPartition{Topic: "t"}
			offsets, err := p.Offsets(t.Context(), []target.Replica{{TopicPartition: tp}})
			require.ErrorIs(t, err, tc.want)
			require.EqualValues(t, 7, offsets[tp].End)
		})
	}
}
