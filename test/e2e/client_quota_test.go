//go:build integration

package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
)

// quotaRate is the produce and fetch quota in bytes per second.
const quotaRate = 50_000

// testQuota checks that a quota limits the client's throughput and shows up in its metrics.
func (c clientRun) testQuota(t *testing.T) string {
	t.Helper()
	// The quota lets these 25 records of 10,000 bytes through in about five seconds.
	const count, size = 25, 10_000
	topic := c.prefix + "-throttled"
	name := c.prefix + "-slow"
	c.createTopic(c.ctx, t, topic, 1)
	res, err := c.side.Admin.AlterClientQuotas(c.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &name}},
		Ops: []kadm.AlterClientQuotaOp{
			{Key: "producer_byte_rate", Value: quotaRate}, {Key: "consumer_byte_rate", Value: quotaRate},
		},
	}})
	require.NoError(t, err)
	require.NoError(t, res[0].Err)
	output := map[string][2]int64{}
	for _, line := range c.c.job(c.ctx, t, "throttle",
		c.jobArgs("topic="+topic, "name="+name, fmt.Sprint("count=", count), fmt.Sprint("size=", size))...) {
		var what string
		var millis, longest int64
		_, err := fmt.Sscanf(line, "throttled %s %d %d", &what, &millis, &longest)
		require.NoError(t, err, line)
		output[what] = [2]int64{millis, longest}
	}
	for _, what := range []string{"produce", "fetch"} {
		require.Contains(t, output, what)
		millis := output[what][0]
		longest := output[what][1]
		rate := int64(count*size) * 1000 / max(1, millis)
		t.Logf("%s: %d bytes a second, throttled for up to %d ms", what, rate, longest)
		require.Positive(t, longest, "%s: the client's metrics show that it was throttled", what)
		require.Less(t, rate, int64(2*quotaRate), "%s: throughput must be close to the quota", what)
	}
	require.Len(t, c.readBack(t, topic, uncommitted), count)
	return works
}
