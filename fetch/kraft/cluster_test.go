package kraft

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBrokerInZooKeeperModeIsRefused(t *testing.T) {
	// A broker that is being migrated already knows the KRaft controllers.
	configs := map[string]string{
		"controller.listener.names": "CONTROLLER", "controller.quorum.voters": "1@a:9093", "process.roles": "",
	}
	_, err := parseBrokerConfigs(configs)
	require.ErrorIs(t, err, ErrNotKRaft)

	configs["process.roles"] = "broker"
	d, err := parseBrokerConfigs(configs)
	require.NoError(t, err)
	require.Equal(t, []string{"a:9093"}, d.Controllers)
}
