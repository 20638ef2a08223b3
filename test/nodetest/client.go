package nodetest

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/testkit"
)

// Connect returns a mirror admin client, a producer with manual partitioning and a Kafka admin
// client. They share one connection pool, which is closed when the test ends.
func Connect(t *testing.T, addr string) (*client.Client, *kgo.Client, *kadm.Client) {
	t.Helper()
	cl := testkit.Client(t, addr, client.MaxVersions(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return client.Wrap(cl), cl, kadm.NewClient(cl)
}

// Dial returns a client that does not retry, so that authentication errors surface immediately.
func Dial(t *testing.T, addr string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	return testkit.Client(t, addr, append(opts, kgo.RequestRetries(0))...)
}

// CreateTopic creates a topic with one replica and produces records to its partition 0.
func CreateTopic(t *testing.T, cl *kgo.Client, name string, partitions int32, records int, configs map[string]*string) {
	t.Helper()
	var settings []string
	for key, value := range configs {
		settings = append(settings, key+"="+*value)
	}
	testkit.CreateTopic(t, cl, name, partitions, 1, settings...)
	Produce(t, cl, name, records)
}

// Produce writes records to a topic, one per batch.
func Produce(t *testing.T, cl *kgo.Client, topic string, records int) {
	t.Helper()
	for i := range records {
		r := &kgo.Record{Topic: topic, Key: fmt.Appendf(nil, "k%d", i%5), Value: fmt.Appendf(nil, "v%d", i)}
		require.NoError(t, cl.ProduceSync(t.Context(), r).FirstErr())
	}
}

// EndOffset returns the end offset of a topic's partition 0. It retries during leader changes.
func EndOffset(t *testing.T, adm *kadm.Client, topic string) (offset int64) {
	t.Helper()
	testkit.Await(t, "the end offset of "+topic, func() error {
		offsets, err := adm.ListEndOffsets(t.Context(), topic)
		if err != nil {
			return err
		}
		o, ok := offsets.Lookup(topic, 0)
		if !ok {
			return errors.New("the partition is missing from the response")
		}
		offset = o.Offset
		return o.Err
	})
	return offset
}
