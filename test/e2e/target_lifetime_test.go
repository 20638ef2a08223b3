//go:build integration

package e2e

import (
	"encoding/json"
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/messages/targets"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

func (w *fedTarget) deleteOnSource(topic string) {
	w.t.Helper()
	_, err := w.a.Admin.DeleteTopic(w.ctx, topic)
	require.NoError(w.t, err)
	w.awaitTopic(w.a, topic, func(d kadm.TopicDetail) bool { return d.Topic == "" })
}

// awaitTopic waits until a topic meets a condition. It is the zero value if the cluster lacks it.
func (w *fedTarget) awaitTopic(side *Side, topic string, holds func(kadm.TopicDetail) bool) (found kadm.TopicDetail) {
	w.t.Helper()
	testkit.Await(w.t, "the topic "+topic, func() error {
		all, err := side.Admin.ListTopics(kadm.WithAuthorizedOps(w.ctx)) // the option bypasses the client's cache
		found = all[topic]
		if err == nil && !holds(found) {
			err = errors.New("it has not changed")
		}
		return err
	})
	return found
}

func (w *fedTarget) countQuarantined(topic string) int {
	w.t.Helper()
	res, err := Run(w.ctx, "kagami", "quarantine", "export", "--topic", topic, "--bootstrap-server", w.bootstrap())
	require.NoError(w.t, err)
	require.Zero(w.t, res.Code, res.Stderr)
	return strings.Count(res.Stdout, "\n")
}

func TestTargetFollowsTopicsThatComeAndGo(t *testing.T) {
	t.Parallel()
	const kept, ephemeral, recreated, retired, early = "life-kept", "life-ci", "life-recreated", "life-retired", "life-early"
	fix := newClusterFixture(t, ClusterOptions{})
	for _, topic := range []string{kept, ephemeral, recreated, retired, early} {
		fix.createTopic(topic, 2, 1)
		fix.produceToSource(topic, Records{Count: 50})
	}
	fix.createMirror("m")
	fix.alterMirror("m", map[string]string{"mirror.topics.ephemeral": ephemeral})
	c := startTargetCluster(t, kafka.Latest)
	w := fix.addTarget(c, "life-")
	isGone := func(d kadm.TopicDetail) bool { return d.Topic == "" }

	w.deleteOnSource(ephemeral)
	w.awaitTopic(w.onTarget.a, ephemeral, isGone)
	w.awaitTopic(w.b, ephemeral, isGone)
	w.awaitProtected()
	require.Equal(t, 50, w.countQuarantined(ephemeral))
	fix.createTopic(ephemeral, 1, 1)
	fix.produceToSource(ephemeral, Records{Count: 7})

	old := w.awaitTopic(w.b, recreated, func(kadm.TopicDetail) bool { return true })
	w.deleteOnSource(recreated)
	fix.createTopic(recreated, 1, 1)
	fix.produceToSource(recreated, Records{Count: 9})
	w.awaitStatus("retire -b")
	w.awaitStatus("--quarantine --topics " + recreated)
	fix.commitOffset(fix.a, "life-group", kept, 11)
	w.awaitGroupOffset("life-group", kept, 11)
	w.kagami(0, "retire", "--yes", "--quarantine", "--topics", recreated)
	w.awaitTopic(w.b, recreated, func(d kadm.TopicDetail) bool { return d.Topic != "" && d.ID != old.ID })
	w.awaitProtected()
	w.awaitFed(c.IDs(), ephemeral, recreated)
	require.Equal(t, 50, w.countQuarantined(recreated))

	w.kagami(0, "switchover", "--yes", "--quiet-period", "1s", "--topics", early)
	w.deleteOnSource(early)
	w.deleteOnSource(retired)
	w.awaitStatus("deleted on the source")
	w.kagami(0, "retire", "--yes", "--topics", retired)
	w.awaitProtected()
	require.Contains(t, w.kagami(0, "switchover", "--yes", "--quiet-period", "1s"),
		"3 topics of mirror m are writable on the target")
	for _, topic := range []string{kept, ephemeral, recreated, early} {
		_, err := w.write(topic)
		require.NoError(t, err, topic)
	}
	w.awaitStatus("They no longer need Kagami")
}

// The group offsets of the deleted topic are never copied again, and it has not been retired.
func TestDeletedTopicKeepsNoNewOneFromBeingProtected(t *testing.T) {
	t.Parallel()
	const kept, deleted, fresh = "mixed-kept", "mixed-deleted", "mixed-fresh"
	fix := newClusterFixture(t, ClusterOptions{})
	add := func(topic string) {
		fix.createTopic(topic, 1, 1)
		fix.produceToSource(topic, Records{Count: 5})
	}
	add(kept)
	add(deleted)
	fix.createMirror("m")
	w := fix.addTarget(startTargetCluster(t, kafka.Latest), "mixed-")
	w.deleteOnSource(deleted)
	w.awaitStatus("deleted on the source")
	add(fresh)
	testkit.Await(t, "the protection of the other topics", func() error {
		status := w.kagami(0, "status", "--wait", testkit.Timeout.String())
		for _, topic := range []string{kept, fresh} {
			if !regexp.MustCompile(`(?m)^` + topic + ` .* protected$`).MatchString(status) {
				return errors.New(status)
			}
		}
		return nil
	})
	require.Regexp(t, `(?s)3 topics of mirror m are writable.*had deleted these topics earlier.*`+deleted,
		w.kagami(0, "switchover", "--yes", "--quiet-period", "1s"))
}

func TestDeletionIsOrdinaryAfterAReversal(t *testing.T) {
	t.Parallel()
	const kept, deleted, ephemeral = "turned-kept", "turned-deleted", "turned-ci"
	a := kafka.Start(t, kafka.Options{})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID})
	fix := newFixtureFor(t, a, NodeOptions{})
	for _, topic := range []string{kept, deleted, ephemeral} {
		fix.createTopic(topic, 1, 1)
		fix.produceToSource(topic, Records{Count: 5})
	}
	fix.createMirror("m")
	fix.alterMirror("m", map[string]string{"mirror.topics.ephemeral": ephemeral})
	toC := fix.addTarget(c, "turned-")
	toA := toC.reversed()
	toC.kagami(0, "switchover", "--yes", "--quiet-period", "1s")
	toC.kagami(0, "reverse", "--yes", "--target-config="+fix.writeMirrorConfig("bootstrap.servers="+a.Bootstrap()))
	toA.awaitProtected()

	toA.deleteOnSource(deleted)
	toA.deleteOnSource(ephemeral)
	toA.awaitTopic(toA.b, ephemeral, func(d kadm.TopicDetail) bool { return d.Topic == "" })
	toA.awaitStatus("protected: deleted on the source")
	require.Contains(t, toA.kagami(0, "switchover", "--yes", "--quiet-period", "1s"), "had deleted these topics")
	toA.kagami(0, "reverse", "--yes")
	toC.awaitProtected()
}

func TestDeletedTopicSetsNoFigureOfAPromotion(t *testing.T) {
	t.Parallel()
	const kept, deleted = "dated-kept", "dated-deleted"
	fix := newFixture(t, NodeOptions{})
	for _, topic := range []string{kept, deleted} {
		fix.createTopic(topic, 1, 1)
		fix.produceToSource(topic, Records{Count: 5})
	}
	fix.createMirror("m")
	w := fix.addTarget(startTargetCluster(t, kafka.Latest), "dated-")
	w.deleteOnSource(deleted)
	w.awaitStatus("Note: topic " + deleted + ": deleted on the source")
	deletedAt := time.Now().UnixMilli()
	w.awaitProtected()
	testkit.Await(t, "the target's record of the deletion", func() error {
		stored, err := w.onTarget.a.Admin.FetchOffsets(w.ctx, messages.OriginalsGroup)
		var original targets.Original
		marked, _ := stored.Lookup(deleted, 0)
		live, _ := stored.Lookup(kept, 0)
		err = errors.Join(err, json.Unmarshal([]byte(live.Metadata), &original))
		if err == nil &&
			(!strings.Contains(marked.Metadata, `"deleted":true`) || original.CompleteAt < deletedAt+2000) {
			err = errors.New(marked.Metadata + live.Metadata)
		}
		return err
	})
	require.NoError(t, w.node.Kill9())
	out := w.promote(0)
	until := regexp.MustCompile(`has the source's writes until (\S+)\. `).FindStringSubmatch(out)
	require.NotNil(t, until, out)
	require.Regexp(t, kept+`-0 +5 +`+regexp.QuoteMeta(until[1]), out)
	require.Regexp(t, `(?s)had deleted these topics earlier.*`+deleted, out)
	_, err := w.write(deleted)
	require.NoError(t, err)
}

// The operator cleans up the source after a promotion of which Kagami learns only when it is back.
func TestTargetKeepsAPromotedEphemeralTopic(t *testing.T) {
	t.Parallel()
	const topic = "promoted-ci"
	fix := newFixture(t, NodeOptions{})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 50})
	fix.createMirror("m")
	fix.alterMirror("m", map[string]string{"mirror.topics.ephemeral": topic})
	c := startTargetCluster(t, kafka.Latest)
	w := fix.addTarget(c, topic)
	require.NoError(t, w.node.Kill9())
	res, err := Run(w.ctx, "kagami", "target", "promote", "--yes", w.settings)
	require.NoError(t, err)
	require.Zero(t, res.Code, res.Stderr)
	w.deleteOnSource(topic)
	require.NoError(t, w.node.Start(w.ctx))
	w.awaitStatus("unlocked on the target")
	w.awaitStatus("deleted on the source")
	require.EqualValues(t, 50, w.endOffset(w.b, topic, 0))
	_, err = w.write(topic)
	require.NoError(t, err)
}
