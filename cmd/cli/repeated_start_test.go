package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

func TestRepeatedStartLeavesTheIdleTopicsOfAFailoverWritable(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		b.kagami(exitOK, "", "failover --yes")
		nodetest.Produce(t, b.cl, "orders", 1)
		nodetest.CreateTopic(t, a.cl, "new", 1, 1, nil)
		b.kagami(exitFailed, "", "mirror start --mirror m --topics .*", "topics of the same failover")
		members, err := b.mirrors.MirrorTopics(t.Context())
		require.NoError(t, err)
		require.Equal(t, messages.DesiredStopped, members["t"].Desired)
		require.Equal(t, messages.DesiredActive, members["new"].Desired)
		b.kagami(exitOK, "", "mirror start --mirror m --topics t")
	})
}

func TestFailoverIgnoresARetiredTopicThatIsReadOnly(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := sitesMirroringAll(t)
		b.kagami(exitOK, "", "failover --yes --topics orders")
		b.kagami(exitOK, "", "retire --yes --topics orders")
		fence := []kadm.AlterConfig{{Name: config.MirrorWriteFence, Value: new("elsewhere")}}
		altered, err := b.adm.AlterTopicConfigs(t.Context(), fence, "orders")
		require.NoError(t, err)
		require.NoError(t, altered[0].Err)
		b.kagami(exitOK, "", "failover --yes")
	})
}
