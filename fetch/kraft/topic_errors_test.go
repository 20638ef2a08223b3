package kraft

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/targets"
	"kagami/test/kafka/stub"
	"kagami/test/virtual"
)

func TestEachTopicIsCheckedForWritesByItself(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		servers.Intercept(kmsg.ListOffsets.Int16(), func(r *stub.Request) stub.Reply {
			resp := r.Body.ResponseKind().(*kmsg.ListOffsetsResponse)
			codes := map[string]int16{"open": 0, "locked": 0, "denied": 0, "new": kerr.OffsetNotAvailable.Code}
			for topic, code := range codes {
				partitions := []kmsg.ListOffsetsResponseTopicPartition{{ErrorCode: code}}
				resp.Topics = append(resp.Topics, kmsg.ListOffsetsResponseTopic{Topic: topic, Partitions: partitions})
			}
			return stub.Reply{Response: resp}
		})
		servers.Intercept(kmsg.DescribeConfigs.Int16(), func(r *stub.Request) stub.Reply {
			resp := r.Body.ResponseKind().(*kmsg.DescribeConfigsResponse)
			lock := []kmsg.DescribeConfigsResponseResourceConfig{{Name: messages.LockSize, Value: new("78")}}
			resp.Resources = []kmsg.DescribeConfigsResponseResource{
				{ResourceName: "denied", ErrorCode: kerr.TopicAuthorizationFailed.Code},
				{ResourceName: "locked", Configs: lock},
				{ResourceName: "open"},
			}
			return stub.Reply{Response: resp}
		})
		var leaders []Replica
		for _, topic := range []string{"denied", "locked", "new", "omitted", "open"} {
			leaders = append(leaders, Replica{TopicPartition: messages.TopicPartition{Topic: topic}})
		}
		err := connect(t, addresses).CheckWritable(t.Context(), leaders)
		require.ErrorIs(t, err, targets.ErrTopicDenied)
		var failed []string
		require.NoError(t, SplitByTopic(err, func(topic string, _ error) { failed = append(failed, topic) }))
		require.ElementsMatch(t, []string{"denied", "locked", "new", "omitted"}, failed)
	})
}
