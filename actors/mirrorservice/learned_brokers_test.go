package mirrorservice

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// sourceLedByLastBroker returns a source of three brokers, of which the bootstrap server leads nothing.
func sourceLedByLastBroker(t *testing.T) *stub.Cluster {
	t.Helper()
	src := stubSource(t, 3, 1)
	src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Leader = 2 })
	return src
}

func (n *testNode) learnedBrokers() []string {
	return messages.ParseList(n.store.Image().Mirror("m").Configs[config.MirrorSourceBrokers])
}

// awaitFinding waits until the report has a finding of the kind, or until it has none.
func (n *testNode) awaitFinding(kind protection.Kind, want bool) (f protection.Finding) {
	n.t.Helper()
	testkit.Await(n.t, string(kind), func() error {
		r := n.Report("m")
		found := !want
		if r != nil {
			f, found = protection.Find(r.Findings, kind)
		}
		if found != want {
			return fmt.Errorf("the report is %+v", r)
		}
		return nil
	})
	return f
}

func TestMirroringContinuesThroughLearnedBrokers(t *testing.T) {
	for name, dead := range map[string]func(*stub.Broker, bool) error{
		"refusing": func(b *stub.Broker, dead bool) error {
			if !dead {
				return b.Up()
			}
			b.Down()
			return nil
		},
		"mute": func(b *stub.Broker, dead bool) error {
			b.BlackHole(dead)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				src := sourceLedByLastBroker(t)
				dir := t.TempDir()
				n := startNode(t, dir)
				n.createMirror(src)
				n.startTopics(src, "t")
				require.NoError(t, dead(src.Broker(0), true))
				src.Edit(3, func(_ *stub.Request, r kmsg.Response) {
					r.(*kmsg.MetadataResponse).Brokers = r.(*kmsg.MetadataResponse).Brokers[1:]
				})
				require.False(t, n.awaitFinding("bootstrap-dead", true).Risk)

				require.NoError(t, n.stop())
				appendToSource(src, 3)
				n = startNode(t, dir)
				time.Sleep(10 * time.Second)
				require.NoError(t, n.matchesSource(src, "t"))
				require.NoError(t, n.Mirrors.Rounds("m").Err)
				require.False(t, n.store.Image().Mirror("m").State.Outage.Down())
				require.Contains(t, n.awaitFinding("bootstrap-dead", true).Text, src.Address())
				n.awaitSync()
				require.Empty(t, n.Report("m").Pending)

				require.NoError(t, dead(src.Broker(0), false))
				n.awaitFinding("bootstrap-dead", false)
			})
		})
	}
}

func TestLearnedBrokersAreForgottenWithTheSettings(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := sourceLedByLastBroker(t)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		others := []string{src.Broker(1).Address(), src.Broker(2).Address()}
		require.ElementsMatch(t, others, n.learnedBrokers())
		require.ErrorContains(t, n.trySubmit(messages.AlterConfigs{Resources: []messages.ResourceChange{{
			Type: messages.ResourceClusterMirror, Name: "m",
			Changes: []messages.ConfigChange{{
				Name: config.MirrorSourceBrokers, Op: messages.ConfigSet, Value: new("thief:1"),
			}},
		}}}), "set by the cluster only")

		for key, value := range map[string]string{
			config.BootstrapServers: src.Address() + ",gone:1", "ssl.endpoint.identification.algorithm": "",
			config.MirrorSourceClusterID: "rebuilt",
		} {
			src.Broker(0).Down()
			n.alter(messages.ResourceClusterMirror, "m", config.MirrorGroupsExclude, key)
			require.ElementsMatch(t, others, n.learnedBrokers(), "another kind of config")
			n.alter(messages.ResourceClusterMirror, "m", key, value)
			time.Sleep(time.Minute)
			require.Empty(t, n.learnedBrokers(), key)
			require.Error(t, n.Mirrors.Rounds("m").Err, key)

			n.alter(messages.ResourceClusterMirror, "m", config.MirrorSourceClusterID, "source")
			require.NoError(t, src.Broker(0).Up())
			testkit.Eventually(t, func() bool { return len(n.learnedBrokers()) == 2 })
		}
	})
}

func TestLearnedBrokersFollowTheSource(t *testing.T) {
	sample.Skip(t, "TestMirroringContinuesThroughLearnedBrokers")
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 3, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		testkit.Eventually(t, func() bool { return len(n.learnedBrokers()) == 2 })

		src.Broker(1).Advertise("moved:1")
		require.NoError(t, n.refresh())
		require.NoError(t, n.refresh())
		require.Equal(t, []string{src.Broker(2).Address(), "moved:1"}, n.learnedBrokers())

		src.Edit(3, func(_ *stub.Request, r kmsg.Response) {
			brokers := &r.(*kmsg.MetadataResponse).Brokers
			*brokers = append((*brokers)[:1], (*brokers)[2])
		})
		time.Sleep(50 * time.Minute)
		require.Len(t, n.learnedBrokers(), 2, "the broker may be restarting")
		time.Sleep(15 * time.Minute)
		require.Equal(t, []string{src.Broker(2).Address()}, n.learnedBrokers())
	})
}

// The client's last attempt goes to the dead bootstrap server, but that says nothing about the others.
func TestSourceIsDownOnlyIfNoBrokerResponds(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := sourceLedByLastBroker(t)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		src.Broker(0).Down()
		src.Broker(1).BlackHole(true)
		src.Intercept(3, func(*stub.Request) stub.Reply { return stub.Reply{Close: true} })
		require.Contains(t, n.awaitFinding(protection.KindSourceUnreadable, true).Text, src.Broker(2).Address())
		for range 60 {
			time.Sleep(time.Second)
			_, down := protection.Find(n.Report("m").Findings, protection.KindSourceDown)
			require.False(t, down)
		}
		src.Broker(2).Down()
		n.awaitFinding(protection.KindSourceDown, true)
	})
}
