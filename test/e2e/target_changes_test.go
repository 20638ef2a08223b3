//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// targetChange is something that happens to a target in ordinary operation.
type targetChange struct {
	name  string
	apply func(*administration) changeEffect
	// lasts means that the change takes a broker away until after the failover. Three brokers can bear only one.
	lasts bool
}

// changeEffect says what follows from a change. All fields are optional.
type changeEffect struct {
	advice string              // a part of the risk that the status must show
	fix    func()              // follows that advice
	check  func(output string) // gets the output of the failover or promotion
	undo   func()              // restores the cluster after the check
}

var targetChanges = []targetChange{
	{name: "a dead broker is unregistered", apply: unregisterDeadBroker, lasts: true},
	{name: "a broker is cordoned", apply: cordonBroker, lasts: true},
	{name: "Kagami restarts during a reassignment", apply: restartDuringReassignment, lasts: true},
	{name: "the active controller vanishes", apply: loseActiveController, lasts: true},
	{name: "a reassignment keeps the guest out", apply: reassignWithoutGuest},
	{name: "the guest's password is changed", apply: changeGuestPassword},
	{name: "an ACL denies the application", apply: denyApplication},
	{name: "an ACL denies the guest a topic's configs", apply: denyGuestConfigs},
	{name: "the default timestamp type changes", apply: changeDefaultTimestampType},
	{name: "a topic is tiered", apply: tierTopic},
	{name: "a topic grows", apply: growTopic},
	{name: "the guest may not delete a topic", apply: denyDeletion},
	{name: "the brokers restart in turn", apply: restartBrokersInTurn},
}

func unregisterDeadBroker(a *administration) changeEffect {
	id := 1 + a.random.IntN(3)
	require.NoError(a.t, a.c.Kill(id))
	a.awaitFenced(id)
	resp, err := (&kmsg.UnregisterBrokerRequest{BrokerID: int32(id)}).RequestWith(a.ctx, a.onTarget.a.cl)
	require.NoError(a.t, err)
	require.NoError(a.t, kerr.ErrorForCode(resp.ErrorCode))
	a.awaitStatus("unregistered")
	return changeEffect{
		check: func(output string) {
			require.Contains(a.t, output, "are missing")
			require.Contains(a.t, output, fmt.Sprint("on broker ", id))
		},
		undo: func() { require.NoError(a.t, a.c.Restart(a.ctx, id)) },
	}
}

func cordonBroker(a *administration) changeEffect {
	a.setBrokerConfig(3, "cordoned.log.dirs", new("*"))
	a.awaitStatus("cordoned")
	return changeEffect{
		check: func(output string) { require.Contains(a.t, output, "cordoned") },
		undo: func() {
			a.setBrokerConfig(3, "cordoned.log.dirs", nil)
			for _, topic := range a.topics {
				for partition := range int32(3) {
					a.reassign(topic, partition, 1, 2, 3)
				}
			}
		},
	}
}

// prepareSlowMove leaves partition 0 of a.topic on the brokers 1 and 2, with more records than broker 3 can copy until
// unthrottle is called.
func (a *administration) prepareSlowMove() (unthrottle func()) {
	const rate = "follower.replication.throttled.rate"
	cl := a.dial(a.sourceAddr, kgo.ProducerBatchCompression(kgo.NoCompression()))
	for range 20 {
		record := &kgo.Record{Topic: a.topic, Value: make([]byte, 600_000)}
		require.NoError(a.t, cl.ProduceSync(a.ctx, record).FirstErr())
	}
	a.reassign(a.topic, 0, 1, 2)
	a.awaitFirstPartition("the guest's return", func(p kadm.PartitionDetail) bool {
		return len(p.Replicas) == 3 && len(p.ISR) == 3 && !isHost(p.Replicas[0])
	})
	a.awaitFed([]int{1, 2}, a.topic)
	a.setBrokerConfig(3, rate, new("10"))
	throttled := map[string]*string{"follower.replication.throttled.replicas": new("0:3")}
	a.onTarget.alterTopic(a.onTarget.a, a.topic, throttled)
	return func() { a.setBrokerConfig(3, rate, new("1000000000")) }
}

func reassignWithoutGuest(a *administration) changeEffect {
	detail, err := a.onTarget.a.Topic(a.ctx, a.topic)
	require.NoError(a.t, err)
	hosts := detail.Partitions[0].Replicas[1:]
	unthrottle := a.prepareSlowMove()
	restart := a.killNodes(a.nodes.IDs()...)
	a.reassign(a.topic, 0, 1, 2) // this removes the guest at once
	a.reassign(a.topic, 0, 3, 1)
	require.NoError(a.t, restart())
	return changeEffect{advice: "--cancel", undo: unthrottle, fix: func() {
		status := a.status()
		command := regexp.MustCompile(`echo '(\S+)' > move.json .*? (--cancel .*?) move.json`)
		printed := command.FindStringSubmatch(status)
		require.NotNil(a.t, printed, status)
		file := filepath.Join(a.t.TempDir(), "move.json")
		require.NoError(a.t, os.WriteFile(file, []byte(printed[1]), 0o600))
		args := append(strings.Fields(printed[2]), file)
		_, err := a.c.Tool(a.ctx, kafka.ReassignPartitions, args...)
		require.NoError(a.t, err)
		a.awaitProtected()
		unthrottle()
		a.reassign(a.topic, 0, hosts...)
		a.awaitFirstPartition("three hosts and the guest", func(p kadm.PartitionDetail) bool {
			return len(p.ISR) == 4 && !isHost(p.Replicas[0])
		})
	}}
}

func restartDuringReassignment(a *administration) changeEffect {
	unthrottle := a.prepareSlowMove()
	a.reassign(a.topic, 0, 3, 1)
	require.NoError(a.t, a.killNodes(a.nodes.IDs()...)())
	require.NoError(a.t, a.dial(a.sourceAddr).ProduceSync(a.ctx, &kgo.Record{Topic: a.topic}).FirstErr())
	end := a.endOffset(a.a, a.topic, 0)
	a.commitOffset(a.a, a.topic, a.topic, end)
	a.awaitGroupOffset(a.topic, a.topic, end)
	return changeEffect{
		check: func(string) {
			a.awaitFirstPartition("an unfinished move", func(p kadm.PartitionDetail) bool {
				return slices.Contains(p.ISR, 2) && !slices.Contains(p.ISR, 3)
			})
			unthrottle()
			a.awaitFirstPartition("the end of the move", func(p kadm.PartitionDetail) bool {
				return slices.Equal(p.Replicas, []int32{3, 1})
			})
		},
		undo: unthrottle,
	}
}

func loseActiveController(a *administration) changeEffect {
	effect := freezeActiveController(a)
	for range 30 {
		require.NotContains(a.t, a.status(), "cannot be copied")
		a.runFor(time.Second)
	}
	a.awaitFenced(a.down)
	return effect
}

// freezeActiveController takes away a broker too. Like a machine that has vanished, it closes no connection.
func freezeActiveController(a *administration) changeEffect {
	req := kmsg.NewPtrDescribeQuorumRequest()
	req.Topics = []kmsg.DescribeQuorumRequestTopic{
		{Topic: messages.ClusterMetadataTopic, Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}}},
	}
	resp, err := req.RequestWith(a.ctx, a.onTarget.a.cl)
	require.NoError(a.t, err)
	id := int(resp.Topics[0].Partitions[0].LeaderID)
	thaw := func() { _ = a.c.Process(id).Signal(syscall.SIGCONT) }
	a.t.Cleanup(thaw)
	require.NoError(a.t, a.c.Process(id).Signal(syscall.SIGSTOP))
	a.setDown(id)
	return changeEffect{undo: func() {
		thaw()
		a.awaitInSync(id)
	}}
}

func changeGuestPassword(a *administration) changeEffect {
	a.setGuestPassword("another-secret")
	return changeEffect{advice: "kagami target add", fix: a.applySettings}
}

func denyApplication(a *administration) changeEffect {
	return changeEffect{advice: "denies what the source allows", fix: a.deny("shop", kadm.OpWrite, a.topic)}
}

func denyGuestConfigs(a *administration) changeEffect {
	return changeEffect{advice: "ALTER_CONFIGS", fix: a.deny("guest", kadm.OpAlterConfigs, a.topic)}
}

func changeDefaultTimestampType(a *administration) changeEffect {
	set := func(op kadm.IncrementalOp) {
		change := kadm.AlterConfig{Op: op, Name: "log.message.timestamp.type", Value: new("LogAppendTime")}
		results, err := a.onTarget.a.Admin.AlterBrokerConfigs(a.ctx, []kadm.AlterConfig{change})
		require.NoError(a.t, err)
		require.NoError(a.t, results[0].Err)
	}
	awaitSourceType := func() { a.awaitOverride(a.topic, "message.timestamp.type", "CreateTime") }
	set(kadm.SetConfig)
	awaitSourceType()
	return changeEffect{check: func(string) { awaitSourceType() }, undo: func() { set(kadm.DeleteConfig) }}
}

func tierTopic(a *administration) changeEffect {
	a.onTarget.alterTopic(a.onTarget.a, a.topic, map[string]*string{"remote.storage.enable": new("true")})
	return changeEffect{advice: "tiered storage", fix: func() {
		a.kagami(0, "status", "--topics", a.topics[0], "--wait", testkit.Timeout.String())
		_, err := a.onTarget.a.Admin.DeleteTopic(a.ctx, a.topic)
		require.NoError(a.t, err)
	}}
}

func growTopic(a *administration) changeEffect {
	_, err := a.a.Admin.UpdatePartitions(a.ctx, 12, a.topic)
	require.NoError(a.t, err)
	preferred := map[int32]int{}
	testkit.Await(a.t, "12 partitions that the guest leads", func() error {
		detail, err := a.onTarget.a.Topic(a.ctx, a.topic)
		clear(preferred)
		for _, p := range detail.Partitions {
			if len(detail.Partitions) < 12 || isHost(p.Replicas[0]) || isHost(p.Leader) {
				return fmt.Errorf("%+v", p)
			}
			preferred[p.Replicas[1]]++
		}
		return err
	})
	require.Equal(a.t, map[int32]int{1: 4, 2: 4, 3: 4}, preferred)
	return changeEffect{}
}

func denyDeletion(a *administration) changeEffect {
	const advice = "grant it DELETE"
	topic := a.prefix + "scratch"
	a.createTopic(topic, 1, 1)
	a.awaitOverride(topic, messages.LockSize, "78")
	allow := a.deny("guest", kadm.OpDelete, topic)
	a.awaitProtected()
	_, err := a.a.Admin.DeleteTopic(a.ctx, topic)
	require.NoError(a.t, err)
	return changeEffect{advice: advice, fix: func() {
		require.Regexp(a.t, "(?s)nothing was changed.*"+advice, a.kagami(1, "switchover", "--yes", "--timeout", "1m"))
		allow()
	}}
}

func restartBrokersInTurn(a *administration) changeEffect {
	a.awaitProtected()
	for _, id := range a.c.IDs() {
		restarted := make(chan error, 1)
		go func() { restarted <- a.c.Restart(a.ctx, id) }()
		var risks []string
		for len(restarted) == 0 {
			if status := a.status(); isAtRisk(status) {
				risks = append(risks, status)
			}
			a.runFor(time.Second)
		}
		require.NoError(a.t, <-restarted)
		require.Empty(a.t, risks)
		a.kagami(0, "target", "wait")
	}
	return changeEffect{}
}

// deny creates a DENY ACL on the target, and returns the function that deletes it.
func (a *administration) deny(user string, op kadm.ACLOperation, topic string) (allow func()) {
	acl := literalACLs().Topics(topic).Deny("User:" + user).DenyHosts("*").Operations(op)
	a.createACLs(a.onTarget.a, acl)
	return func() {
		_, err := a.onTarget.a.Admin.DeleteACLs(a.ctx, acl)
		require.NoError(a.t, err)
	}
}

func (a *administration) setBrokerConfig(id int32, key string, value *string) {
	change := kadm.AlterConfig{Op: kadm.SetConfig, Name: key, Value: value}
	if value == nil {
		change.Op = kadm.DeleteConfig
	}
	results, err := a.onTarget.a.Admin.AlterBrokerConfigs(a.ctx, []kadm.AlterConfig{change}, id)
	require.NoError(a.t, err)
	require.NoError(a.t, results[0].Err, results[0].ErrMessage)
}

func (a *administration) reassign(topic string, partition int32, replicas ...int32) {
	testkit.Await(a.t, "a reassignment", func() error {
		req := kadm.AlterPartitionAssignmentsReq{topic: {partition: replicas}}
		results, err := a.onTarget.a.Admin.AlterPartitionAssignments(a.ctx, req)
		return errors.Join(err, results.Error())
	})
}

func (a *administration) awaitFirstPartition(what string, holds func(kadm.PartitionDetail) bool) {
	a.t.Helper()
	a.awaitPartitions(a.topic, what, func(p kadm.PartitionDetail) bool { return p.Partition > 0 || holds(p) })
}

func (a *administration) awaitFenced(id int) {
	a.setDown(id)
	a.awaitFirstPartition("a smaller ISR", func(p kadm.PartitionDetail) bool {
		return !slices.Contains(p.ISR, int32(id))
	})
}

func (a *administration) awaitInSync(id int) {
	for _, topic := range append([]string{a.topic}, a.topics...) {
		a.awaitPartitions(topic, "a full ISR", func(p kadm.PartitionDetail) bool {
			return slices.Contains(p.ISR, int32(id))
		})
	}
}
