//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestGuestForwardsOnlyWithoutACLsForSingleAddresses(t *testing.T) {
	t.Parallel()
	for _, version := range []kafka.Version{kafka.V39, kafka.Latest} {
		t.Run(string(version), func(t *testing.T) { checkForwarding(t, version) })
	}
}

func checkForwarding(t *testing.T, version kafka.Version) {
	t.Helper()
	topic := "forwarded-" + string(version)
	c := kafka.Start(t, kafka.Options{Version: version, ClusterID: kafka.OtherClusterID, Properties: settings(
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users=User:ANONYMOUS", "broker.session.timeout.ms=9000")})
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	fix.createTopic(topic, 1, 1)
	fix.createMirror("m")
	admin := connectSide(t, "C", c.Bootstrap()).Admin
	createACL := func(acl *kadm.ACLBuilder) {
		created, err := admin.CreateACLs(fix.ctx, acl.ResourcePatternType(kadm.ACLPatternLiteral))
		require.NoError(t, err)
		require.NoError(t, created[0].Err)
	}
	createACL(kadm.NewACLs().Allow("User:app").AllowHosts("*").Topics("*").Operations(kadm.OpAll))
	w := fix.addTarget(c, topic, "--accept-risks=no-cordon,no-authorizer")
	brokers, err := admin.ListBrokers(w.ctx)
	require.NoError(t, err)
	require.Len(t, brokers, 2)
	address := fmt.Sprint(brokers[1].Host, ":", brokers[1].Port)
	guest := testkit.Client(t, address, kgo.RequestRetries(0))
	// Only a broker of the target knows that the topic is missing.
	deleteTopic := func() error {
		req := kmsg.NewPtrDeleteTopicsRequest()
		req.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: new("missing")}}
		resp, err := req.RequestWith(w.ctx, guest.SeedBrokers()[0])
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	}
	await := func(what string, want error) {
		testkit.Await(t, what, func() error {
			if err := deleteTopic(); !errors.Is(err, want) {
				return fmt.Errorf("the response is %w", err)
			}
			return nil
		})
	}
	await("forwarding", kerr.UnknownTopicOrPartition)

	denial := kadm.NewACLs().Deny("User:app").DenyHosts("10.0.0.1").Topics("missing").Operations(kadm.OpDelete)
	createACL(denial)
	await("no forwarding", kerr.NotController)
	w.produceToSource(topic, Records{Count: 10})
	w.awaitFed(c.IDs(), topic)
	guest = testkit.Client(t, address, kgo.RequestRetries(0)) // the guest has closed the first connection
	require.ErrorIs(t, deleteTopic(), kerr.NotController, "on a new connection")

	_, err = admin.DeleteACLs(w.ctx, denial)
	require.NoError(t, err)
	await("forwarding after the ACL's deletion", kerr.UnknownTopicOrPartition)
}
