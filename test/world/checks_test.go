package world

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/cmd/cli"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// runAsPrinted runs the first command in text that begins with "kagami" and the given words. The command ends with its
// sentence.
func (w *world) runAsPrinted(text, words string) {
	found := regexp.MustCompile(`(?m)kagami (` + words + ` .*?)(\. |\.?$)`).FindStringSubmatch(text)
	require.NotNil(w.t, found, "no kagami %s in: %s", words, text)
	var out strings.Builder
	code := cli.Run(w.t.Context(), strings.Fields(strings.ReplaceAll(found[1], "'", "")),
		strings.NewReader("y\n"), &out, &out)
	require.Zero(w.t, code, "%s: %s", found[0], &out)
}

// mirrorTopics creates topics on A, and waits until B's mirror of all topics is protected.
func (w *world) mirrorTopics(topics ...string) {
	for _, topic := range topics {
		w.a.mustRun("topic create %s", topic)
	}
	w.b.apply([]string{".*"})
	w.b.mustRun("status --wait 1m")
}

// createsAutomatically reports whether a client's request for a missing topic creates it.
func (s *site) createsAutomatically(topic string) bool {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	req.AllowAutoTopicCreation = true
	_, err := req.RequestWith(s.t.Context(), s.cl)
	require.NoError(s.t, err)
	_, exists := s.topic(topic)
	return exists
}

func TestAutomaticTopicsAreNotedUntilTheyAreEnabled(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const note = "auto.create.topics.enable is true on the source, but false here"
		w := newEmptyWorld(t, 1)
		w.addSites(false, []string{"auto.create.topics.enable=true"}, nil)
		w.a.mustRun("topic create first")
		require.Contains(t, w.b.run("check --source %s", w.a.address).out, note)
		w.mirrorTopics("second", "third")
		check := w.b.mustRun("check").out
		require.Contains(t, check, note)
		require.Contains(t, w.b.mustRun("switchover --yes --topics first.*").out, note)

		w.a.crash()
		w.b.crash()
		w.b.start()
		w.wait(20 * time.Second)
		require.Contains(t, w.b.mustRun("failover --dry-run").out, note)
		report := w.b.mustRun("failover --yes --topics second").out
		require.Contains(t, report, note)
		require.False(t, w.b.createsAutomatically("first.DLT"))

		w.runAsPrinted(check, "kafka-configs")
		w.runAsPrinted(report, "kafka-configs")
		require.True(t, w.b.createsAutomatically("first.DLT"))
		require.False(t, w.b.createsAutomatically("third.DLT"), "the mirror selects it")
		require.NotContains(t, w.b.mustRun("failover --yes --topics third").out, note)
		require.True(t, w.b.createsAutomatically("third.DLT"), "all topics have failed over")
	})
}

func TestDenialForEveryoneIsARiskThatBlocksNoSwitchover(t *testing.T) {
	script(t, func(w *world) {
		w.mirrorTopics("orders", "archive", "other")
		w.a.mustRun("acl add --deny-principal User:* --operation Delete --topic *")
		w.a.mustRun("acl add --deny-principal User:app --operation Write --topic other")
		w.a.mustRun("acl add --deny-principal User:* --operation Write --topic unmirrored")
		w.b.mustRun("check --mirror m")

		const allIDs = "--deny-principal User:* --operation Write --transactional-id *"
		w.a.mustRun("acl add %s", allIDs)
		require.Contains(w.t, w.b.run("check").out, "an ACL denies everyone the use of all groups or transactional IDs")
		require.Contains(w.t, w.b.mustRun("failover --dry-run").out, "Note: an ACL denies everyone the use")
		w.a.mustRun("acl remove --yes %s", allIDs)

		w.a.mustRun("acl add --deny-principal User:* --operation Write --topic orders --topic archive")
		w.wait(syncTime)
		require.Contains(w.t, w.b.run("status").out, "is at risk: topics archive, orders: an ACL denies everyone")
		w.b.mustRun("status --topics other")
		w.b.mustRun("waive acl-denied:archive")
		require.Contains(w.t, w.b.run("status").out, "is at risk: topic orders: an ACL denies everyone")
		w.runAsPrinted(w.b.mustRun("switchover --yes --topics orders").out, "acl remove")
		w.b.mustRun("status --wait 1m")
	})
}

func TestStandbysOwnDenialBlocksASwitchoverButNoFailover(t *testing.T) {
	script(t, func(w *world) {
		w.a.mustRun("acl add --allow-principal User:app --operation Write --topic orders --topic other")
		w.mirrorTopics("orders", "other")
		w.b.mustRun("acl add --deny-principal User:app --operation Write --topic orders")
		const risk = "topic orders: an ACL that only this cluster has denies what the source allows"
		require.Contains(w.t, w.b.run("status").out, "is at risk: "+risk)
		w.b.mustRun("switchover --dry-run --quiet-period 0s --topics other")
		for _, option := range []string{"--dry-run", "--yes --timeout 3s"} {
			r := w.b.run("switchover --quiet-period 0s %s", option)
			require.NotZero(w.t, r.code, option)
			require.Contains(w.t, r.err, risk)
		}
		w.runAsPrinted(w.b.mustRun("failover --dry-run").out, "acl remove")
		w.b.mustRun("status")
	})
}

func TestOnlyConfigsThatAreNotCopiedAreNamedAsDifferent(t *testing.T) {
	script(t, func(w *world) {
		const setDefault = "kafka-configs --alter --entity-type brokers --entity-default --add-config %s"
		w.mirrorTopics("orders")
		require.NotContains(w.t, w.b.mustRun("status").out, "would differ")
		w.a.mustRun(setDefault, "log.roll.ms=60000,log.retention.ms=999999999")
		w.b.mustRun(setDefault, "log.message.timestamp.type=LogAppendTime,compression.type=zstd")
		require.Regexp(
			w.t,
			`would differ here after a failover: segment.ms=\d+ instead of 60000, compression.type=zstd instead of producer[^,]`,
			w.b.mustRun("check").out,
		)
		w.b.mustRun("kafka-configs --alter --entity-type topics --entity-name orders --add-config " +
			"segment.ms=60000,compression.type=producer")
		require.NotContains(w.t, w.b.mustRun("check").out, "would differ")
	})
}

func TestExcludedUsersCauseNoNotesAboutWithheldGrants(t *testing.T) {
	script(t, func(w *world) {
		w.a.mustRun("acl add --allow-principal User:returner --operation Alter --operation AlterConfigs " +
			"--cluster --topic *")
		w.mirrorTopics("orders")
		require.Equal(w.t, 2, strings.Count(w.b.mustRun("status").out, "(User:returner)"))
		w.b.mustRun("mirror alter --set mirror.users.exclude=returner")
		require.NotContains(w.t, w.b.mustRun("status").out, "returner")
	})
}

func TestLongTransactionTimeoutIsWaivedByID(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newEmptyWorld(t, 1)
		w.addSites(false, []string{"transaction.max.timeout.ms=3600000"}, nil)
		w.mirrorTopics("orders")
		use := func(id string) string {
			cl := testkit.Client(t, w.a.address, kgo.TransactionalID(id), kgo.TransactionTimeout(time.Hour))
			defer cl.Close()
			_, _, err := cl.ProducerID(t.Context())
			require.NoError(t, err)
			return w.b.run("check --mirror m").out
		}
		const kind = "settings-transaction-timeout"
		use("flink-0-1")
		require.Contains(t, use("batch"), kind+":batch "+kind+":flink-0-1\n")
		require.False(t, w.b.run("waive %s:unknown", kind).ok())
		w.b.mustRun("waive %s:batch", kind)
		require.Contains(t, w.b.run("status").out, "is at risk: producers use a longer transaction.timeout.ms on the "+
			"source than this cluster allows, so they could not start after a failover (flink-0-1)")
		w.b.mustRun("waive %s:flink-*", kind)
		require.Contains(t, use("flink-0-2"), " 0 failed")
		use("billing")
		w.runAsPrinted(w.b.run("status").out, "waive")
		w.b.mustRun("status")
	})
}

func TestCommandsDefaultToTheOnlyMirror(t *testing.T) {
	script(t, func(w *world) {
		w.mirrorTopics("orders")
		commands := []string{"check", "check --topics orders", "verify", "audit"}
		for _, command := range commands {
			w.b.mustRun("%s", command)
		}
		require.NotContains(w.t, w.b.mustRun("check --mirror-config %s", w.writeFile(w.b.mirrorConfigs()...)).out,
			"copied by mirror")

		w.b.mustRun("mirror create --mirror second --source %s", w.a.address)
		for _, command := range append(commands, "mirror delete") {
			require.Contains(w.t, w.b.run("%s", command).err, "choose one with --mirror", command)
		}
		w.b.mustRun("mirror delete --mirror second")
		w.b.mustRun("failover --yes")
		w.b.mustRun("mirror delete")
	})
}

func TestAdviceWorksAsPrinted(t *testing.T) {
	script(t, func(w *world) {
		for _, user := range []string{"one", "two"} {
			w.a.mustRun("acl add --allow-principal User:%s --operation Read --topic orders", user)
		}
		w.mirrorTopics("orders")
		w.b.mustRun("mirror create --mirror second --source %s", w.a.address)
		w.a.mustRun("acl remove --yes --allow-principal User:one --allow-principal User:two --operation Read " +
			"--topic orders")
		w.a.mustRun("acl remove --yes --allow-principal User:mirror-a --allow-principal User:mirror-c --operation " +
			"All --topic *")
		w.runAsPrinted(w.b.run("check --mirror m").out, "audit")
	})
}
