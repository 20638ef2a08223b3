package broker

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
)

func TestReportNamesUsersOnlyToClientsThatMayDescribeTheCluster(t *testing.T) {
	for denied, want := range map[bool][]protection.Finding{
		false: {{Risk: true, Text: "alice"}, {Text: "bob"}, {Text: "carol"}},
		true:  {{Risk: true, Text: "a user"}, {Text: "an ACL"}},
	} {
		w := newFakeNode(t, func(fn *fakeNode, _ *Config) {
			fn.findings = []protection.Finding{
				{Risk: true, Text: "alice", GenericText: "a user"}, {Text: "bob", GenericText: "an ACL"},
				{Text: "carol", GenericText: "an ACL"},
			}
		})
		w.createMirror("m", map[string]string{"bootstrap.servers": "h:1"})
		w.deny = func(_ messages.Requester, _ Operation, on Resource) bool { return denied && on.Kind == KindCluster }
		resp := w.dial().call(wire.NewPtrDescribeClusterMirrorsRequest()).(*wire.DescribeClusterMirrorsResponse)
		var report protection.Report
		require.NoError(t, json.Unmarshal(resp.Mirrors[0].Report, &report))
		require.Equal(t, want, report.Findings)
	}
}
