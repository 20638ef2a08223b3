package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/test/virtual"
)

func TestQuotasThatCanReachMovedApplicationsAreHeldBack(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startSecuredPair(t, false)
		limit := func(key string, entity ...kadm.ClientQuotaEntityComponent) {
			results, err := kadm.NewClient(p.src).AlterClientQuotas(t.Context(),
				[]kadm.AlterClientQuotaEntry{{Entity: entity, Ops: []kadm.AlterClientQuotaOp{{Key: key, Value: 5000}}}})
			require.NoError(t, err)
			require.NoError(t, results[0].Err)
		}
		type part = kadm.ClientQuotaEntityComponent
		limit(messages.QuotaProduceRate, part{Type: messages.QuotaClientID, Name: new("before")})
		time.Sleep(accessSyncTime)
		require.NoError(t, p.failOver(p.own, "t"))

		app := part{Type: messages.QuotaClientID, Name: new("app")}
		limit(messages.QuotaProduceRate, app)
		limit(messages.QuotaProduceRate, part{Type: messages.QuotaClientID})
		limit(messages.QuotaProduceRate, part{Type: messages.QuotaUser})
		limit(messages.QuotaProduceRate, part{Type: messages.QuotaUser}, app)
		limit(messages.QuotaConnections, part{Type: messages.QuotaIP, Name: new("10.0.0.1")})
		limit(messages.QuotaProduceRate, part{Type: messages.QuotaUser, Name: new("unmoved")}, app)
		time.Sleep(accessSyncTime)
		var copied []string
		for _, q := range p.dst.Store.Image().Quotas() {
			copied = append(copied, q.Entity.String())
		}
		require.Equal(t, []string{"client-id=before", "user=unmoved,client-id=app"}, copied)
		require.Contains(t, fmt.Sprint(p.status(p.own).Findings), "client-id=app does not follow the source")
	})
}
