//go:build integration

package e2e

import (
	"cmp"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// The source loses transactions that its standby has. Four transactional IDs then come home: "app" has not been used
// since, "new" was created in the lost part, "busy" is in use on the source again, and Kagami may not write to
// "denied".
func TestTransactionalProducersStartOnASourceThatLostWrites(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		version    kafka.Version
		withTarget bool
	}{
		"return":                {version: kafka.Latest},
		"reversal":              {version: kafka.Latest, withTarget: true},
		"transaction version 1": {version: kafka.V39},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testPowerFailure(t, tc.version, tc.withTarget)
		})
	}
}

func testPowerFailure(t *testing.T, version kafka.Version, withTarget bool) {
	t.Helper()
	const topic, unmirrored, lost = "power-orders", "other", 8
	open := settings("authorizer.class.name="+standardAuthorizer, "allow.everyone.if.no.acl.found=true")
	a := kafka.Start(t, kafka.Options{Version: version, Properties: open})
	fix := newFixtureFor(t, a, NodeOptions{})
	fix.createTopic(topic, 1, 1)
	fix.createTopic(unmirrored, 1, 1)
	producer := func(id string) *kgo.Client { return testkit.Client(t, a.Bootstrap(), kgo.TransactionalID(id)) }
	commit := func(cl *kgo.Client, topic string) {
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(fix.ctx, &kgo.Record{Topic: topic}).FirstErr())
		require.NoError(t, cl.EndTransaction(fix.ctx, kgo.TryCommit))
	}
	runOnce := func(ids ...string) { // with transaction version 1, only a start raises the epoch
		for _, id := range ids {
			cl := producer(id)
			commit(cl, topic)
			cl.Close()
		}
	}

	runOnce("app", "busy", "denied")
	fix.createMirror("m")
	w := &fedTarget{fixture: fix, mirror: "m"}
	if withTarget {
		w = fix.addTarget(kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID}), topic)
	} else {
		w.kagami(0, "mirror", "start", "--topics", topic)
		w.awaitProtected()
	}
	synced, err := a.Sync(1)
	require.NoError(t, err)
	for range lost {
		runOnce("app", "new", "busy", "denied")
	}
	writtenAt := time.Now()
	testkit.Await(t, "the unsynced writes on the standby", func() error {
		res, err := Run(fix.ctx, "kagami", "status", "--json", "--bootstrap-server", fix.bootstrap())
		var mirrors []client.MirrorStatus
		if err = cmp.Or(err, json.Unmarshal([]byte(res.Stdout), &mirrors)); err != nil {
			return err
		}
		if len(mirrors) != 1 || !mirrors[0].Topics[0].MissingAfter.After(writtenAt) {
			return errors.New(res.Stdout)
		}
		return nil
	})
	require.NoError(t, a.LosePower(1, synced))
	w.kagami(0, "failover", "--yes")

	require.NoError(t, a.Restart(fix.ctx, 1))
	busy := producer("busy")
	commit(busy, unmirrored)
	allowed := aclBinding{
		kind: kmsg.ACLResourceTypeTransactionalId, pattern: kmsg.ACLResourcePatternTypeLiteral, name: "denied",
		principal: "User:ANONYMOUS", host: "*", op: kmsg.ACLOperationDescribe, perm: kmsg.ACLPermissionTypeAllow,
	}
	require.NoError(t, addACLs(fix.ctx, fix.a, allowed))
	const risks = "target-behind,no-authorizer,no-cordon"
	plan := w.kagami(0, "reverse", "--yes", "--lock-out-writers", "--accept-risks", risks)
	require.Contains(t, plan, "raises the producer epochs")

	w.awaitStatus("transactional ID busy has a lower producer epoch")
	w.awaitOutput("ID denied has a lower producer epoch", 1, "switchover", "--dry-run", "--to", a.Bootstrap())
	require.NoError(t, deleteACL(fix.ctx, fix.a, allowed))
	w.kagami(0, "waive", "target-producers:busy")
	w.awaitOutput("", 0, "switchover", "--dry-run", "--to", a.Bootstrap())
	t.Log(w.kagami(0, "switchover", "--yes", "--to", a.Bootstrap()))

	commit(busy, unmirrored)
	var jobs []kafka.JavaJob
	for _, id := range []string{"app", "new", "denied"} {
		jobs = append(jobs, kafka.JavaJob{
			Kind: kafka.JavaTransact, Name: id, Bootstrap: a.Bootstrap(), Topic: topic,
			Settings: settings("steps=commit:1"), Client: settings("transactional.id=" + id),
		})
	}
	java := fix.startJavaJobs(jobs...)
	for _, job := range jobs {
		fix.awaitEvents(java, job.Name, "commit", 1)
	}
	onA := &fixture{t: t, ctx: fix.ctx, b: fix.a}
	testkit.Eventually(t, func() bool {
		return len(onA.readAll(topic, kgo.ReadCommitted())) == 3+4*lost+len(jobs)
	}, "every committed record on the source")
}
