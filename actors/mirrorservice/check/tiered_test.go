package check

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startTieredSource starts a source with one partition, of which the broker's disk has 5 MiB. Its topic has the config
// key=true.
func startTieredSource(t *testing.T, key string, log logRange) (address string) {
	t.Helper()
	source, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
	require.NoError(t, err)
	t.Cleanup(source.Close)
	source.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
		source.KeepControl()
		switch resp := req.ResponseKind().(type) {
		case *kmsg.DescribeLogDirsResponse:
			partitions := []kmsg.DescribeLogDirsResponseDirTopicPartition{{Size: 5 << 20}}
			resp.Dirs = []kmsg.DescribeLogDirsResponseDir{
				{Topics: []kmsg.DescribeLogDirsResponseDirTopic{{Topic: "t", Partitions: partitions}}},
			}
			return resp, nil, true
		case *kmsg.DescribeConfigsResponse:
			configs := []kmsg.DescribeConfigsResponseResourceConfig{{
				Name: key, Value: new("true"), Source: kmsg.ConfigSourceDynamicTopicConfig,
			}}
			resp.Resources = []kmsg.DescribeConfigsResponseResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", Configs: configs,
			}}
			return resp, nil, true
		case *kmsg.ListOffsetsResponse:
			offset := map[int64]int64{
				-2: log.start, -4: log.localStart, -1: log.end,
			}[req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp]
			resp.Topics = []kmsg.ListOffsetsResponseTopic{{
				Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: offset}},
			}}
			return resp, nil, true
		}
		return nil, nil, false
	})
	return source.ListenAddrs()[0]
}

func TestDiskMustHoldWhatTheSourceHasInTieredStorage(t *testing.T) {
	const apache = "remote.storage.enable"
	for name, tc := range map[string]struct {
		key     string
		log     logRange
		status  messages.CheckStatus
		message string
	}{
		"not tiered":       {"preallocate", logRange{0, 0, 650}, messages.CheckOK, "about 5.0 MiB remain"},
		"nothing uploaded": {apache, logRange{100, 100, 750}, messages.CheckOK, "about 5.0 MiB remain"},
		"mostly tiered":    {apache, logRange{100, 700, 750}, messages.CheckFailed, "about 65 MiB remain"},
		"nothing local": {
			apache, logRange{0, 650, 650}, messages.CheckWarning, "topic t in tiered storage, whose size is unknown",
		},
		"no local start": {apache, logRange{0, -1, 650}, messages.CheckWarning, "whose size is unknown"},
		"a vendor's tier": {
			"confluent.tier.enable", logRange{0, 0, 650}, messages.CheckWarning, "whose size is unknown",
		},
	} {
		t.Run(name, func(t *testing.T) {
			address := startTieredSource(t, tc.key, tc.log)
			c := checker{node: Node{
				Image: metadata.EmptyImage(), Settings: config.BrokerValues(nil, nil), FreeBytes: 22 << 20,
			}}
			var err error
			c.conn, err = fetch.ParseConfig(map[string]string{config.BootstrapServers: address})
			require.NoError(t, err)
			c.source, err = c.open(t.Context(), address)
			require.NoError(t, err)
			defer func() { require.NoError(t, c.source.Close()) }()
			c.brokers, err = c.source.Brokers(t.Context())
			require.NoError(t, err)
			c.checkDisk(t.Context(), func(string) bool { return true })
			require.Contains(t, c.findings[0].Message, tc.message)
			require.Equal(t, tc.status, c.findings[0].Status)
		})
	}
}
