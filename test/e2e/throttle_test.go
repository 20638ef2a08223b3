//go:build integration

package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
)

// slowRate is the throttle rate in bytes per second. Copying slowRecords at this rate takes about a
// minute.
const slowRate = 100_000

var slowRecords = Records{Count: 6000, Size: 1000}

// requireLagging fails if the topic has already caught up.
func (fix *fixture) requireLagging(topic string) {
	fix.t.Helper()
	require.Less(fix.t, fix.endOffset(fix.b, topic, 0), fix.endOffset(fix.a, topic, 0), "%s is not throttled", topic)
}

// setBrokerConfig sets a cluster-wide dynamic config, or deletes it if value is nil.
func (fix *fixture) setBrokerConfig(key string, value *string) {
	fix.t.Helper()
	op := kadm.SetConfig
	if value == nil {
		op = kadm.DeleteConfig
	}
	res, err := fix.b.Admin.AlterBrokerConfigs(fix.ctx, []kadm.AlterConfig{{Op: op, Name: key, Value: value}})
	require.NoError(fix.t, err)
	for _, r := range res {
		require.NoError(fix.t, r.Err)
	}
}

// The replication throttle limits only the topics that set mirror.replication.throttled.replicas,
// and removing the throttle takes effect immediately.
func TestThrottleLimitsOnlyListedTopics(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("throttle-slow", 1, 1)
	w.createTopic("throttle-free", 1, 1)
	w.setBrokerConfig("mirror.replication.throttled.rate", new(fmt.Sprint(slowRate)))
	w.createMirror("m")
	w.start("m", "throttle-slow", "throttle-free")
	res, err := w.b.Admin.AlterTopicConfigs(w.ctx, []kadm.AlterConfig{{
		Op: kadm.SetConfig, Name: "mirror.replication.throttled.replicas", Value: new("*"),
	}}, "throttle-slow")
	require.NoError(t, err)
	for _, r := range res {
		require.NoError(t, r.Err)
	}
	w.produceToSource("throttle-slow", slowRecords)
	w.produceToSource("throttle-free", slowRecords)
	w.awaitEqual("throttle-free")
	w.requireLagging("throttle-slow")
	w.awaitState("m", "MIRRORING", "throttle-slow")
	w.setBrokerConfig("mirror.replication.throttled.rate", nil)
	w.awaitEqual("throttle-slow")
}

// A mirror honors the source's quota for its client id, and another mirror is unaffected.
func TestMirrorHonorsKafkaQuota(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("quota-slow", 1, 1)
	w.createTopic("quota-free", 1, 1)
	quota := func(remove bool) {
		t.Helper()
		id := "broker-1-fetcher-0-mirror-limited"
		res, err := w.a.Admin.AlterClientQuotas(w.ctx, []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &id}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: slowRate, Remove: remove}},
		}})
		require.NoError(t, err)
		for _, r := range res {
			require.NoError(t, r.Err)
		}
	}
	quota(false)
	t.Cleanup(func() { quota(true) })
	w.produceToSource("quota-slow", slowRecords)
	w.produceToSource("quota-free", slowRecords)
	w.createMirror("limited")
	w.createMirror("unlimited")
	startByAPI(w, "limited", "quota-slow")
	w.start("unlimited", "quota-free")
	w.awaitEqual("quota-free")
	w.requireLagging("quota-slow")
	w.awaitState("limited", "MIRRORING", "quota-slow")
	quota(true)
	w.awaitEqual("quota-slow")
}
