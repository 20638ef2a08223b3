package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// words runs a command that must succeed, and returns its output with single spaces between the words.
func (s *site) words(line string) string {
	s.t.Helper()
	return strings.Join(strings.Fields(s.kagami(exitOK, "", line)), " ")
}

func TestGroupCommandsShowLagAndResetOnlyIdleGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 2, 20, nil)
		require.Equal(t, "[]", s.words("group lag --json"))
		s.kagami(exitFailed, "", "group reset g --to earliest", "name the topics with --topic")
		s.kagami(exitOK, "", "group reset g --topic t --partition 0 --to 5 --execute", "Reset 1 offset of group g.")
		const atFive = "GROUP STATE TOPIC PARTITION OFFSET END-OFFSET LAG g Empty t 0 5 20 15"
		require.Equal(t, atFive, s.words("group lag"))
		require.JSONEq(t, `[{"group":"g","type":"classic","state":"Empty"}]`, s.words("group list --json"))

		for to, want := range map[string]string{
			"earliest": "0", "latest": "20", "2001-01-01T00:00:00Z": "0", "2201-01-01T00:00:00Z": "20",
		} {
			require.Contains(t, s.words("group reset g --to "+to), "t 0 5 "+want+" t 1 - 0 Nothing was changed.")
		}
		for line, want := range map[string]string{
			"group lag other":                                 "group other does not exist",
			"group reset g --execute":                         "--to must be",
			"group reset g --execute --to 21 --partition 0":   "t-0 has the offsets 0 to 20",
			"group reset g --execute --to 0 --partition 0,2":  "no selected topic has a partition 2",
			"group reset g --execute --to latest --topic t,u": "topic u does not exist",
		} {
			s.kagami(exitFailed, "", line, want)
		}
		require.Equal(t, atFive, s.words("group lag g"))

		require.JSONEq(t,
			`{"group":"g","executed":true,"partitions":[{"topic":"t","partition":0,"offset":5,"newOffset":12}]}`,
			s.words("group reset g --to 12 --partition 0 --execute --json"))
		member := testkit.Client(t, s.address, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit())
		testkit.Await(t, "the consumer reads a record", func() error {
			records := member.PollRecords(t.Context(), 1).Records()
			if len(records) == 0 {
				return errors.New("none yet")
			}
			require.EqualValues(t, 12, records[0].Offset)
			return nil
		})
		s.kagami(exitFailed, "", "group reset g --to latest", "group g has members")
		require.ErrorContains(t, (&groupReset{group: "g"}).commit(t.Context(), s.cl, []offsetChange{{Topic: "t"}}),
			"group g has members")
		require.JSONEq(
			t,
			`[{"group":"g","state":"Stable","partitions":[{"topic":"t","partition":0,"offset":12,"endOffset":20,"lag":8}]}]`,
			s.words("group lag --json"),
		)

		s.kagami(exitFailed, "", "group delete g --yes", "group g has members")
		member.Close()
		s.kagami(exitOK, "", "group delete g --yes", "Deleted group g.")
		s.kagami(exitFailed, "", "group delete g --yes", "group g does not exist")
	})
}

func TestUserACLAndQuotaCommandsControlAnApplicationsAccess(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSecuredSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
		write := func(password string) error {
			return s.login("app", password).ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr()
		}

		s.kagami(exitFailed, "x\n", "user update app", "user app does not exist")
		s.kagami(exitFailed, "", "user create app", "it is empty")
		s.kagami(exitOK, "first-4711\n", "user create app --mechanism scram-sha-256 --iterations 5000",
			"Created user app.")
		s.kagami(exitFailed, "x\n", "user create app", "user app exists")
		s.kagami(exitOK, "second-4711", "user update app", "Updated user app.")
		require.JSONEq(t, `[{"user":"app","mechanism":"SCRAM-SHA-256","iterations":5000}]`, s.words("user list --json"))
		s.awaitLogin("app", "second-4711")
		require.ErrorContains(t, write("second-4711"), "AUTHORIZATION_FAILED")

		s.kagami(exitOK, "", "acl add --allow-principal User:app --producer --topic t", "Added 3 ACLs.")
		s.kagami(exitOK, "",
			"acl add --deny-principal User:other --operation Write --topic t --resource-pattern-type prefixed")
		require.NoError(t, write("second-4711"))
		s.kagami(exitFailed, "", "acl remove --yes", "select the ACLs")
		s.kagami(exitFailed, "n\n", "acl remove --principal User:app", "nothing was changed")
		s.kagami(exitOK, "y\n", "acl remove --topic t --operation Write", "Removed 1 ACL.")
		require.ErrorContains(t, write("second-4711"), "AUTHORIZATION_FAILED")
		s.kagami(exitOK, "", "acl remove --principal User:app --yes", "Removed 2 ACLs.")
		require.JSONEq(
			t,
			`[{"principal":"User:other","permission":"DENY","operation":"WRITE","resourceType":"TOPIC","name":"t","patternType":"PREFIXED","host":"*","copied":false}]`,
			s.words("acl list --topic tt --resource-pattern-type match --json"),
		)

		s.kagami(exitOK, "", "quota set --user app producer_byte_rate=1MiB request_percentage=50")
		s.kagami(exitOK, "", "quota set --default user --client-id c consumer_byte_rate=7")
		s.kagami(exitFailed, "", "quota set --user app producer_byte_rate=fast", "is not KEY=NUMBER")
		s.kagami(exitFailed, "", "quota set --user app speed=1", "speed")
		s.kagami(exitOK, "", "quota delete --user app request_percentage --yes", "Deleted 1 quota.")
		require.JSONEq(
			t,
			`[{"entity":{"client-id":"c","user":null},"key":"consumer_byte_rate","value":7},{"entity":{"user":"app"},"key":"producer_byte_rate","value":1048576}]`,
			s.words("quota list --json"),
		)

		code, out, errs := runKagami(t, "kafka-configs", "--bootstrap-server", s.address,
			"--alter", "--entity-type", "users", "--entity-name", "app",
			"--add-config", "SCRAM-SHA-256=[iterations=8192,password=third-4711]")
		require.Equal(t, exitOK, code, out+errs)
		s.awaitLogin("app", "third-4711")
		s.kagami(exitOK, "y\n", "user delete app", "Deleted user app.")
		require.Equal(t, "USER MECHANISM ITERATIONS", s.words("user list"))
	})
}

func TestGroupLagLeavesOutOffsetJumpsOrSaysWhyNot(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		for _, topic := range []string{"t", "u"} {
			nodetest.CreateTopic(t, s.cl, topic, 1, 20, nil)
			r, err := s.node.Replicas.Get(messages.TopicPartition{Topic: topic})
			require.NoError(t, err)
			for _, size := range []int64{10_000, 5_000_000} {
				log := r.State()
				_, err = r.AppendInternal(t.Context(),
					batch.OffsetJump(log.End, log.End+size, log.LeaderEpoch, testkit.Timestamp(), "a"))
				require.NoError(t, err)
				nodetest.Produce(t, s.cl, topic, 70)
			}
		}
		s.words("group reset g --topic t,u --to 5 --execute")
		s.words("group reset within --topic u --to 5010000 --execute")
		const titles = "GROUP STATE TOPIC PARTITION OFFSET END-OFFSET LAG "
		require.Equal(t, titles+"g Empty t 0 5 5010160 155 g Empty u 0 5 5010160 155 within Empty u 0 "+
			"5010000 5010160 70", s.words("group lag"))
		require.Equal(t, titles+"within Empty u 0 5010000 5010160 70", s.words("group lag within"))
		require.Regexp(t, `"group":"g".*"lag":310,.*"group":"within".*"lag":70,`,
			adminPage(t, s.node, "/api/console/groups"))

		s.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationRead)
		s.kagami(exitOK, "", "group lag g --json", "the lag in t is at most", "needs READ",
			`"lag":5010155,"atMost":true`, `"lag":155}`)
	})
}
