package bus

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestReplicationNetworkFollowsTheBus(t *testing.T) {
	peers := map[messages.NodeID]string{1: "one:7094"}
	external := &External{}
	for name, tc := range map[string]struct {
		options           ClusterOptions
		local             string
		encrypted         bool
		listen, advertise string
		selfSigned        bool
	}{
		"wildcard": {
			ClusterOptions{Listen: "[::]:7094", Peers: peers}, "", false, "[::]:0", "one:0", false,
		},
		"NAT": {
			ClusterOptions{Listen: "10.0.0.1:1", Advertise: "public:1", ReplicationListen: "10.0.0.1:2"}, "", false,
			"10.0.0.1:2", "public:0", false,
		},
		"own interface": {
			ClusterOptions{Listen: "one:1", Peers: peers, ReplicationListen: "10.9.0.1:2"}, "", false, "10.9.0.1:2",
			"10.9.0.1:0", false,
		},
		"advertised": {
			ClusterOptions{Listen: "one:1", ReplicationAdvertise: "public:9"}, "", false, "one:0", "public:9", false,
		},
		"external on loopback": {
			ClusterOptions{External: external}, "127.0.0.1:5", false, "127.0.0.1:0", "127.0.0.1:0", false,
		},
		"external": {
			ClusterOptions{External: external, ReplicationListen: "0.0.0.0:2"}, "10.0.0.1:5", false, "0.0.0.0:2",
			"10.0.0.1:0", true,
		},
		"external, trusted": {
			ClusterOptions{External: external, AllowClear: true}, "10.0.0.1:5", false, "10.0.0.1:0",
			"10.0.0.1:0", false,
		},
		"external with TLS": {
			ClusterOptions{External: external, AllowClear: true}, "127.0.0.1:5", true, "127.0.0.1:0",
			"127.0.0.1:0", true,
		},
		"node certificate": {
			ClusterOptions{External: external, TLSCert: "file"}, "10.0.0.1:5", true, "10.0.0.1:0", "10.0.0.1:0", false,
		},
	} {
		want := ReplicationNetwork{
			Listen: tc.listen, Advertise: tc.advertise, SelfSigned: tc.selfSigned, AllowClear: tc.options.AllowClear,
		}
		require.Equal(t, want, tc.options.replicationNetwork(1, tc.local, tc.encrypted), name)
	}
}

func TestReplicationAddressBeyondLoopbackRequiresTLS(t *testing.T) {
	o := ClusterOptions{
		Listen: "127.0.0.1:1", Peers: map[messages.NodeID]string{2: "127.0.0.1:2"}, StoreDir: "dir", User: "u",
		Password: "secret",
	}
	require.NoError(t, o.Validate(1))
	o.ReplicationListen = "0.0.0.0:3"
	require.ErrorContains(t, o.Validate(1), "no TLS and 0.0.0.0:3")
}
