//go:build integration

package e2e

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// takeNextStep waits until the status advises a command under a condition, and runs it as printed, with
// further arguments.
func (w *fedTarget) takeNextStep(command string, when cycle.Condition, args ...string) {
	w.t.Helper()
	var line string
	testkit.Await(w.t, "the advice "+command, func() error {
		res, err := Run(w.ctx, "kagami", "status", "--json", "--bootstrap-server", w.bootstrap())
		var mirrors []client.MirrorStatus
		if err = errors.Join(err, json.Unmarshal([]byte(res.Stdout), &mirrors)); err != nil {
			return err
		}
		next := mirrors[0].Situation.Next
		if next == nil || next.When != when || !strings.HasPrefix(next.Command, "kagami "+command) {
			return errors.New(res.Stdout)
		}
		line = next.Command
		return nil
	})
	w.t.Log(line)
	printed := strings.Fields(strings.ReplaceAll(line, "'", ""))[1:]
	res, err := Run(w.ctx, "kagami", append(append(printed, "--yes"), args...)...)
	require.NoError(w.t, err)
	require.Zero(w.t, res.Code, res.Stdout+res.Stderr)
}

func TestAdviceLeadsHomeAfterARetirementARepeatedStartAndAPromotion(t *testing.T) {
	t.Parallel()
	const orders, retired, late = "home-orders", "home-retired", "home-late"
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	fix := newFixtureFor(t, a, NodeOptions{})
	fix.createTopic(orders, 1, 1)
	fix.createTopic(retired, 1, 1)
	fix.produceToSource(orders, Records{Count: 100})
	fix.createMirror("m")
	toC := fix.addTarget(c, "home-")
	toA := toC.reversed()
	toC.kagami(0, "failover", "--yes")
	toC.kagami(0, "retire", "--yes", "--topics", retired)
	toA.produceToSource(orders, Records{Count: 500, From: 1000, Size: 10_000, Random: true})

	// A repeated start gets only the new topic, which then follows the others to C.
	fix.createTopic(late, 1, 1)
	fix.produceToSource(late, Records{Count: 10})
	require.Contains(t, toC.kagami(1, "mirror", "start", "--topics", "home-.*"), "has moved to the target")
	toC.takeNextStep("switchover", cycle.ClientsPaused)

	// C is lost before Kagami has copied its records.
	fix.setBrokerConfig(config.MirrorThrottledRate, new("1"))
	fix.alterTopic(fix.b, orders, map[string]*string{config.MirrorThrottledReplicas: new("*")})
	toC.takeNextStep("reverse", cycle.ClientsMoved)
	toA.awaitStatus("topic " + orders + ": not caught up here yet")
	require.NoError(t, c.Kill(1))
	toA.takeNextStep("target remove", cycle.SourceLost)
	require.Contains(t, toA.kagami(1, "switchover", "--yes"), "the removed target has the usable copy")
	toA.takeNextStep("target promote", cycle.SourceLost)
	fix.setBrokerConfig(config.MirrorThrottledRate, nil)
	toA.takeNextStep("reverse --no-target", cycle.SourceLost)
	require.Regexp(t, `"kind": ?"none"`, toC.kagami(0, "reverse", "--yes", "--no-target", "--json"), "a repetition")
	fix.produceToSource(orders, Records{Count: 20, From: 2000})

	require.NoError(t, c.Restart(fix.ctx, 1))
	toC.takeNextStep("reverse", cycle.TargetRunning)
	toC.awaitReversed(orders, late)
	require.EqualValues(t, 120, fix.endOffset(fix.b, orders, 0))
	require.GreaterOrEqual(t, int(toC.quarantined(orders, messages.RemovalTargetTail)), 500, "only C had these")

	// A promotion that the feed notices also needs only the reversal.
	require.NoError(t, fix.node.Kill9())
	toC.promote(0, "--accept-data-loss")
	require.NoError(t, fix.node.Start(fix.ctx))
	toC.takeNextStep("reverse", cycle.ClientsMoved)
	toA.awaitReversed(orders, late)
	toA.awaitStatus("To go back to the first source")
	toA.kagami(0, "failover", "--yes") // despite the retired topic
}

func TestAdviceAfterANeedlessPromotionAndAfterTheLossOfTheTarget(t *testing.T) {
	t.Parallel()
	const topic = "needless"
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	fix := newFixtureFor(t, a, NodeOptions{})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 100})
	fix.createMirror("m")
	toC := fix.addTarget(c, topic)
	require.NoError(t, fix.node.Kill9())
	toC.promote(0, "--accept-data-loss")
	toC.reversed().produceToSource(topic, Records{Count: 7, From: 1000})
	require.NoError(t, fix.node.Start(fix.ctx))
	toC.awaitStatus("after-a-needless-promotion")

	toC.kagami(0, "kafka-cluster-mirrors", "--stop", "--mirror", "m", "--topics", topic, "--wait")
	toC.kagami(0, "mirror", "start", "--force", "--topics", topic)
	toC.takeNextStep("target add", cycle.Intended)
	toC.kagami(0, "status", "--wait", "1m")
	require.GreaterOrEqual(t, int(toC.quarantined(topic, messages.RemovalTargetTail)), 7)

	toC.kagami(0, "failover", "--yes")
	require.NoError(t, c.Kill(1))
	toC.takeNextStep("failover", cycle.TargetLost)
	require.NoError(t, Produce(fix.ctx, toC.bootstrap(), topic, Records{Count: 1}))
}
