//go:build integration

package diff

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
	"kagami/test/e2e"
	"kagami/test/kafka/proc"
)

// startWithAuthorizer starts both clusters with ACLs enabled. It returns connections for a super
// user, over PLAINTEXT, and for a user without ACLs, over SASL.
func startWithAuthorizer(t *testing.T) (root, nobody [2]*side) {
	t.Helper()
	ports, err := proc.Ports(2)
	require.NoError(t, err)
	settings := sharedSettings()
	maps.Copy(settings, map[string]string{
		"authorizer.class.name":   "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users":             "User:ANONYMOUS",
		"sasl.enabled.mechanisms": "PLAIN",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config": `org.apache.kafka.common.security.plain.PlainLoginModule required user_nobody="none";`,
	})
	addr := [2]string{
		net.JoinHostPort("127.0.0.1", fmt.Sprint(ports[0])), net.JoinHostPort("127.0.0.1", fmt.Sprint(ports[1])),
	}
	k := startKafka(t, settings, "SASL_PLAINTEXT://"+addr[0])
	n := e2e.StartNode(t, e2e.NodeOptions{Properties: settings, Listeners: []string{"SASL_PLAINTEXT://" + addr[1]}})
	const prefix = "rights-"
	root = [2]*side{newKafkaSide(k.Addr(1), prefix), newSide("Kagami", n.Bootstrap(), prefix)}
	nobody = [2]*side{newSide("Kafka", addr[0], prefix), newSide("Kagami", addr[1], prefix)}
	for i := range nobody {
		// Share the IDs that the super user has seen, so that both users address the same
		// resources.
		nobody[i].ids, nobody[i].names, nobody[i].saved, nobody[i].producers = root[i].ids, root[i].names,
			root[i].saved, root[i].producers
		nobody[i].barrier = root[i].barrier
		nobody[i].saslToken = "\x00nobody\x00none"
		t.Cleanup(root[i].close)
		t.Cleanup(nobody[i].close)
	}
	return root, nobody
}

// clusterState returns a text snapshot of the metadata log, log end offsets, groups and
// transactions.
func clusterState(t *testing.T, s *side) string {
	t.Helper()
	var out strings.Builder
	log := wire.NewPtrReadMetadataLogRequest()
	offsets := kmsg.NewPtrListOffsetsRequest()
	offsets.Version = 7
	for name := range s.ids {
		topic := kmsg.NewListOffsetsRequestTopic()
		topic.Topic = name
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Timestamp = -1
		topic.Partitions = append(topic.Partitions, p)
		offsets.Topics = append(offsets.Topics, topic)
	}
	groups := kmsg.NewPtrListGroupsRequest()
	txns := kmsg.NewPtrListTransactionsRequest()
	groups.Version = 4
	for _, req := range []kmsg.Request{log, offsets, groups, txns} {
		o, err := s.call(req, nil)
		require.NoError(t, err)
		require.NotNil(t, o.resp, "%s: %s", apiName(req.Key()), o.failure)
		flat := flatten(s, o)
		for _, path := range slices.Sorted(maps.Keys(flat)) {
			fmt.Fprintf(&out, "%s %s=%v\n", apiName(req.Key()), path, flat[path])
		}
	}
	return out.String()
}

// TestUnauthorizedRequestsMatchKafka sends all test requests as a user without ACLs. Kagami must
// deny the requests as Kafka does, and its state must not change.
func TestUnauthorizedRequestsMatchKafka(t *testing.T) {
	root, nobody := startWithAuthorizer(t)
	supported := [2]map[int16][2]int16{supportedVersions(t, nobody[0]), supportedVersions(t, nobody[1])}
	runSteps(t, root, permissionFixtures())
	before := clusterState(t, root[1])
	var found []difference
	requests := 0
	refused := denials{}
	for _, st := range slices.Concat(script(), unauthorizedShareSteps()) {
		st.until = nil
		st.save = nil
		for _, version := range versionsOf(st, supported) {
			responses, err := sendToBoth(nobody, st, version)
			require.NoError(t, err, "%s v%d, %s", apiName(apiKeyOf(st)), version, st.name)
			found = append(found, stepDifferences(responses, st, version)...)
			refused.add(apiKeyOf(st), version, responses)
			requests++
		}
	}
	refused.addMirrorAPIs(t, nobody[1])
	t.Logf("%d requests to each side, %d differences", requests, len(found))
	require.Equal(t, before, clusterState(t, root[1]), "unauthorized requests must not change state")
	checkDifferences(t, found, append(unauthorizedDifferences(), knownDifferences()...), false)
	refused.checkPage(t)
}

// permissionFixtures returns steps that create the topics and records that the restricted user
// tries to access.
func permissionFixtures() []step { return slices.Concat(topicSteps(), produceSteps()) }

// unauthorizedDifferences returns the known differences that only a user without permissions can
// observe.
func unauthorizedDifferences() []knownDifference {
	const first = "Kagami authorizes before it validates. Kafka validates first."
	const top = "Kagami reports a denied request only in the top-level error code."
	return []knownDifference{
		{
			key: 19, step: "an internal topic's name", path: "Topics[*].ErrorCode", kafka: "42 *",
			kagami: "29 *", reason: first,
		},
		{key: 0, path: "Topics[*].Partitions[*].ErrorCode", kafka: "2 *", kagami: "29 *", reason: first},
		{
			key: 2, step: "duplicate partition",
			reason: "Kagami returns a duplicated partition once, regardless of permissions.",
		},
		{key: 44, path: "Resources[*].ErrorCode", kafka: "42 *", kagami: "29 *", reason: first},
		{key: 33, path: "Resources[*].ErrorCode", kafka: "42 *", kagami: "29 *", reason: first},
		{key: 43, path: "Topics[*]", kagami: "absent", reason: top},
		{key: 45, path: "Topics[*]", kagami: "absent", reason: top},
		{key: 45, path: "AllowReplicationFactorChange", reason: top},
		{key: 46, path: "Topics[*]", kagami: "absent", reason: top},
		{key: 27, step: "without partitions", path: "Markers[*]", kagami: "absent", reason: top},
		{
			key: 10, path: "Coordinators[*].ErrorMessage", kafka: "empty", kagami: "a message",
			reason: "Kagami adds an error message where Kafka returns only a code.",
		},
		{
			key: 3, step: "by id", path: "Topics[*].ErrorCode", kafka: "29 *", kagami: "100 *",
			reason: "Kagami does not reveal whether a topic ID exists.",
		},
		{
			key: 3, step: "by known and unknown id", path: "Topics[*].ErrorCode", kafka: "29 *", kagami: "100 *",
			reason: "Kagami does not reveal whether a topic ID exists.",
		},
		{key: 3, step: "id and name", path: "Topics[*]", reason: "Kagami does not reveal whether a topic ID exists."},
		{
			key: 50, step: "a SCRAM user", path: "Results[*]",
			reason: "Kafka omits the user name from the denied result.",
		},
	}
}
