//go:build integration

package node_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/client/failover"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestKafkaCommitIsConfirmedOnThreeNodes(t *testing.T) {
	for version := 1; version <= 2; version++ {
		t.Run(fmt.Sprint("version ", version), func(t *testing.T) {
			t.Parallel()
			source := kafka.Start(t, kafka.Options{})
			c := nodetest.StartCluster(t)
			cl := testkit.Client(t, source.Bootstrap())
			testkit.CreateTopic(t, cl, "t", 3, 1)
			testkit.CreateTopic(t, cl, "c", 3, 1)
			dst, _, _ := c.Connect(3)
			nodetest.CreateMirror(t, dst, "m", map[string]*string{"bootstrap.servers": new(source.Bootstrap())})
			results, err := dst.StartMirrorTopics(t.Context(), "m", nil,
				client.StartOptions{IncludePatterns: []string{"t", "c"}})
			require.NoError(t, errors.Join(err, results.Err()))
			settle()

			confirmed, refused := loseTail(t, source.Bootstrap(), dst, version)
			require.NoError(t, source.Kill(source.IDs()[0]))
			require.Equal(t, []string{"c", "t"}, failOver(t, dst, false).Consistent)
			requireAnswers(t, strings.Join(c.Addrs(), ","), confirmed, refused)
			c.Stop(messages.NodeID(version))
			requireAnswers(t, strings.Join(c.Addrs(), ","), confirmed, refused)
		})
	}
}

func TestCommitThatIsOpenOnKafkaIsRefusedOnThreeNodes(t *testing.T) {
	t.Parallel()
	source := kafka.Start(t, kafka.Options{})
	c := nodetest.StartCluster(t)
	cl := testkit.Client(t, source.Bootstrap())
	testkit.CreateTopic(t, cl, "t", 1, 1)
	testkit.CreateTopic(t, cl, "unmirrored", 1, 1)
	dst, _, _ := c.Connect(3)
	nodetest.CreateMirror(t, dst, "m", map[string]*string{"bootstrap.servers": new(source.Bootstrap())})
	results, err := dst.StartMirrorTopics(t.Context(), "m", nil, client.StartOptions{IncludePatterns: []string{"t"}})
	require.NoError(t, errors.Join(err, results.Err()))
	var confirmed, refused []committable
	for i := range 4 { // their coordinators are on different nodes
		done := newSourceProducer(t, source.Bootstrap(), fmt.Sprint("done-", i), 1)
		open := newSourceProducer(t, source.Bootstrap(), fmt.Sprint("open-", i), 1)
		done.commit("t")
		open.commit("t")
		confirmed = append(confirmed, done.commit("t"))
		refused = append(refused, open.write("unmirrored"))
	}
	testkit.Await(t, "the topic", func() error {
		_, _, err := failover.Preview(t.Context(), dst, failover.Options{Topics: []string{"t"}})
		return err
	})
	_, err = failover.Switchover(t.Context(), dst,
		failover.SwitchoverOptions{Options: failover.Options{Topics: []string{"t"}}})
	require.NoError(t, err)
	requireAnswers(t, strings.Join(c.Addrs(), ","), confirmed, refused)
}
