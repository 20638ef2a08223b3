//go:build integration

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/nodetest"
)

// randomCommand is an operation or fault that TestRandomOperations can apply to a topic. Running
// it also updates the topic's expected state (topicModel).

type randomCommand struct {
	weight  int
	run     func(*siteTopic)
	applies func(*siteTopic) bool
}

func randomCommands() []randomCommand {
	type x = *siteTopic
	always := func(x) bool { return true }
	isSource := func(t x) bool { return t.writable() && t.peer.isMirrorTopic() }
	return []randomCommand{
		// The first group of commands sets up and repairs mirrors, so that the faults further down
		// have something to damage.
		{60, x.createTopic, func(t x) bool { return t.absent() && t.peer.absent() }},
		{40, x.createMirror, func(t x) bool { return !t.site.hasMirror && !t.site.disabled }},
		{24, x.start, func(t x) bool { return t.site.hasMirror && !t.isMirrorTopic() && t.peer.writable() }},
		{12, x.clearInjectedFaults, func(t x) bool { return t.site.disabled || t.site.denies }},
		{8, x.resume, func(t x) bool { return t.paused }},
		{10, x.recover, x.hasHeldPartition},

		{16, x.produce, x.writable},
		{8, x.transact, x.writable},
		{6, x.stop, x.isMirrorTopic},
		{2, x.stopDuringOutage, x.isMirrorTopic},
		{3, x.runFailoverDrill, x.shouldBeMirroring},
		{4, x.failOverAndBack, func(t x) bool { return t.shouldBeMirroring() && t.peer.site.hasMirror }},
		{4, x.pause, x.isMirrorTopic},
		{3, x.anyOperatorCommand, always},
		{2, x.deleteMirror, func(t x) bool { return t.site.hasMirror }},
		{3, x.setIncludePatterns, func(t x) bool { return t.site.hasMirror && !t.site.disabled }},

		{3, x.deleteRecords, func(t x) bool { return t.writable() && t.name != compactedTopic }},
		{2, x.expireRecords, func(t x) bool { return isSource(t) && t.name != compactedTopic }},
		{2, x.deleteTopic, x.writable},
		{1, x.createTopic, x.absent},
		{4, x.loseRecords, isSource},
		{1, x.loseRecords, x.writable},
		{3, func(t x) { t.restart(func() {}) }, always},
		{3, x.denyMirrorUser, always},
		{1, x.disableMirroring, always},
	}
}

func (x *siteTopic) logf(format string, args ...any) {
	x.trace = append(x.trace, fmt.Sprintf("%3d %s: ", x.step, x.site.name)+fmt.Sprintf(format, args...))
}

var acceptedTopics = regexp.MustCompile(`topic\(s\) in mirror m: \[(.*)\]`)

// runMirrorCommand runs kafka-cluster-mirrors. It returns the topics reported as accepted, and
// whether the whole command succeeded.
func (x *siteTopic) runMirrorCommand(command string) (accepted []*siteTopic, ok bool) {
	args := strings.Fields(command)
	if args[0] == "--create" || args[0] == "--start" {
		args = append(args, "--mirror-config", x.site.peer.sourceConfig)
	}
	code, out, errs := runMirrorsTool(x.t, x.site.node, args...)
	x.logf("%s -> exit %d: %.400s", command, code, strings.Join(strings.Fields(out+errs), " "))
	list := acceptedTopics.FindStringSubmatch(out)
	for _, y := range x.site.topics {
		if list != nil && slices.Contains(messages.ParseList(list[1]), y.name) {
			accepted = append(accepted, y)
		}
	}
	return accepted, code == exitOK
}

// randomPattern returns the topic's name or a pattern that matches it.
func (x *siteTopic) randomPattern() string {
	return pickOne(x.randomRun, x.name, x.name, x.name, x.name[:1]+".*", ".*")
}

func (x *siteTopic) matches(pattern string) bool {
	return regexp.MustCompile("^" + pattern + "$").MatchString(x.name)
}

// anyOperatorCommand issues a command whether or not it suits the topic's state.
func (x *siteTopic) anyOperatorCommand() {
	pickOne(x.randomRun, x.start, x.start, x.stop, x.pause, x.resume, x.recover)()
}

func (x *siteTopic) createMirror() {
	_, x.site.hasMirror = x.runMirrorCommand("--create")
	require.True(x.t, x.site.hasMirror)
}

func (x *siteTopic) deleteMirror() {
	if x.chance(50) {
		x.stopMatching(".*")
	}
	if _, ok := x.runMirrorCommand("--delete"); ok {
		x.site.hasMirror = false
	}
}

func (x *siteTopic) start() {
	x.startMatching(x.randomPattern(), pickOne(x.randomRun, "", "", " --force"))
}

func (x *siteTopic) startMatching(pattern, force string) {
	accepted, _ := x.runMirrorCommand("--start --topics " + pattern + force)
	for _, y := range accepted {
		require.True(x.t, y.matches(pattern), "invariant access: %s was started without a request", y)
		// Starting a compacted topic may discard its log and copy it again. Without --force, that
		// is allowed only if the source has every local record.
		recopy := y.name == compactedTopic && y.containedInSource()
		if failback := y.peer.writable() && y.peer.stoppedAt > y.stoppedAt; failback || recopy || force != "" {
			y.permitTruncation()
		}
		y.role = roleCopy
		y.awaitStarted()
	}
}

// awaitStarted waits until the topic's partitions have acted on a start request. A stop before
// that point would only cancel the request, and would not count as a failover.
func (x *siteTopic) awaitStarted() {
	for p := range int32(randomPartitions) {
		nodetest.Await(x.t, fmt.Sprint("invariant convergence: start of ", x), func() error {
			status, err := x.status(p)
			if err == nil && slices.Contains([]string{"", client.StateUnavailable, "UNKNOWN", "STOPPED"}, status.State) {
				return fmt.Errorf("status is %+v", status)
			}
			return err
		})
	}
}

func (x *siteTopic) containedInSource() bool {
	for p, m := range x.partitions {
		if slices.ContainsFunc(m.log.records, func(rec loggedRecord) bool { return !x.isPresentOrCompacted(rec, x.peer.partitions[p].log.records) }) {
			return false
		}
	}
	return true
}

func (x *siteTopic) stop() { x.stopMatching(x.randomPattern()) }

func (x *siteTopic) stopMatching(pattern string) {
	for _, y := range x.failOver(pattern) {
		for p := range int32(randomPartitions) {
			require.NoError(x.t, y.write(p), "invariant stop: first write to %s", y)
		}
	}
}

// failOver stops the mirror topics that match pattern and returns them once they accept writes.
func (x *siteTopic) failOver(pattern string) (stopped []*siteTopic) {
	if _, ok := x.runMirrorCommand("--stop --topics " + pattern); !ok {
		require.True(x.t, x.site.disabled || !x.site.hasMirror, "invariant stop: the request was refused")
		return nil
	}
	for _, y := range x.site.topics {
		if t := x.site.node.Store.Image().Topic(y.name); t != nil && t.Desired == messages.DesiredStopped {
			y.updateModelIfDiscovered() // the mirror may have discovered the topic just before the stop
		}
		if !y.isMirrorTopic() || !y.matches(pattern) {
			continue
		}
		for p := range int32(randomPartitions) {
			nodetest.Await(x.t, "invariant stop", func() error {
				if !y.acceptsWrites(p) {
					return fmt.Errorf("%s is still read-only: %s", y, x.site.mustRunTool("--describe --json"))
				}
				return nil
			})
		}
		if y.mayExpire {
			x.site.node.Replicas.RetainNow(x.t.Context())
			y.setRetention(longRetention)
		}
		if x.site.node.Store.Image().Topic(y.name).Configs[config.MirrorConfigsPending] == "true" {
			y.setConfig(messages.ResourceTopic, y.name, config.MirrorConfigsPending, "false") // resumes retention
		}
		y.checkRecords()
		y.role, y.paused, y.mayExpire, y.stoppedAt = roleWritable, false, false, x.nextSerial()
		for p, m := range y.partitions {
			y.partitions[p] = partitionModel{log: m.log}
		}
		stopped = append(stopped, y)
	}
	return stopped
}

func (x *siteTopic) stopDuringOutage() { x.peer.restart(x.stop) }

// awaitCaughtUp waits for mirroring to converge and reports whether the topic then equals its
// source.
func (x *siteTopic) awaitCaughtUp() bool {
	x.awaitConvergence()
	return x.peer.writable() && !x.hasHeldPartition()
}

// runFailoverDrill fails over and then restarts mirroring without any local write in between. The
// restart must not need --force.
func (x *siteTopic) runFailoverDrill() {
	if x.awaitCaughtUp() {
		x.failOver(x.name)
		x.peer.produce()
		x.startMatching(x.name, "")
		require.True(x.t, x.isMirrorTopic(), "invariant no force: drill of %s", x)
	}
}

// failOverAndBack fails over and then mirrors in the opposite direction. The old source first gets
// records that are never mirrored, which the failback must truncate without --force.
func (x *siteTopic) failOverAndBack() {
	// Skip empty topics. They have no last mirror epoch, so the server could not recognize the
	// start as a failback.
	if x.awaitCaughtUp() && !x.site.denies && len(x.partitions[0].log.records)+len(x.partitions[1].log.records) > 0 {
		x.stopMatching(x.name)
		x.peer.produce()
		x.peer.startMatching(x.name, "")
		require.True(x.t, x.peer.isMirrorTopic(), "invariant no force: failback of %s", x.peer)
	}
}

func (x *siteTopic) pause()  { x.setPaused("--pause", true) }
func (x *siteTopic) resume() { x.setPaused("--resume", false) }

func (x *siteTopic) setPaused(action string, paused bool) {
	accepted, _ := x.runMirrorCommand(action + " --topics " + x.randomPattern())
	for _, y := range accepted {
		y.paused = paused
	}
}

func (x *siteTopic) recover() {
	force := pickOne(x.randomRun, "", " --force")
	accepted, _ := x.runMirrorCommand("--recover --topics " + x.randomPattern() + force)
	for _, y := range accepted {
		if force != "" {
			y.permitTruncation()
		}
	}
}

func (x *siteTopic) setIncludePatterns() {
	x.setConfig(messages.ResourceClusterMirror, "m", config.MirrorTopicsInclude, pickOne(x.randomRun, ".*", ".*", "t.*", ""))
}

const longRetention = "604800000"

func (x *siteTopic) setRetention(millis string) {
	x.setConfig(messages.ResourceTopic, x.name, "retention.ms", millis)
}

func (x *siteTopic) setConfig(kind messages.ResourceType, name, key, value string) {
	x.logf("set %s=%s on %s", key, value, name)
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceType(kind), ResourceName: name,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: key, Value: &value}},
	}}
	resp, err := req.RequestWith(x.t.Context(), x.site.cl)
	require.NoError(x.t, err)
	require.NoError(x.t, kerr.ErrorForCode(resp.Resources[0].ErrorCode))
	x.awaitMetadata()
}

func (x *siteTopic) awaitMetadata() {
	require.NoError(x.t, x.site.node.Replicas.WaitApplied(x.t.Context(), x.site.node.Store.Image().Offset()))
}

func (x *siteTopic) createTopic() {
	settings := map[string]*string{"segment.bytes": new("250")} // two or three batches
	if x.name == compactedTopic {
		settings["cleanup.policy"], settings["min.cleanable.dirty.ratio"] = new("compact"), new("0.01")
	}
	_, err := x.site.adm.CreateTopic(x.t.Context(), randomPartitions, 1, settings, x.name)
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return // the mirror has just discovered and created the topic
	}
	require.NoError(x.t, err)
	x.logf("create topic %s", x.name)
	x.topicModel = topicModel{role: roleWritable}
	x.checkAccess()
	x.produce()
}

func (x *siteTopic) deleteTopic() {
	x.logf("delete topic %s", x.name)
	_, err := x.site.adm.DeleteTopic(x.t.Context(), x.name)
	require.NoError(x.t, err)
	x.topicModel = topicModel{}
	x.peer.markSourceDamaged()
}

func (x *siteTopic) newRecord() (key, value []byte) {
	return fmt.Append(nil, "k", x.rand.IntN(6)), fmt.Append(nil, x.site.name, x.nextSerial())
}

func (x *siteTopic) expectRecord(p int32, offset int64, key, value []byte) {
	log := &x.partitions[p].log
	log.records = append(log.records, loggedRecord{p, offset, string(key), string(value)})
}

func (x *siteTopic) produce() {
	for range 1 + x.rand.IntN(3) {
		require.NoError(x.t, x.write(x.rand.Int32N(randomPartitions)), "invariant access: write to %s", x)
	}
}

// write produces one batch.
func (x *siteTopic) write(p int32) error {
	records := make([]batch.Record, 1+x.rand.IntN(3))
	for i := range records {
		key, value := x.newRecord()
		records[i] = batch.Record{Offset: int64(i), Timestamp: time.Now().UnixMilli(), Key: key, Value: value}
	}
	base, err := x.produceBatch(p, batch.Append(nil, batch.Plain(), records...))
	if err != nil {
		return err
	}
	x.logf("produce %d record(s) to %s-%d at offset %d", len(records), x.name, p, base)
	for _, rec := range records {
		x.expectRecord(p, base+rec.Offset, rec.Key, rec.Value)
	}
	return nil
}

func (x *siteTopic) produceBatch(p int32, records []byte) (base int64, err error) {
	t := x.site.node.Store.Image().Topic(x.name)
	require.NotNil(x.t, t, "invariant durability: %s no longer exists", x)
	req := kmsg.NewPtrProduceRequest()
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: x.name, TopicID: t.ID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: p, Records: records}}}}
	resp, err := req.RequestWith(x.t.Context(), x.site.cl)
	if err != nil {
		return 0, err
	}
	result := resp.Topics[0].Partitions[0]
	return result.BaseOffset, kerr.ErrorForCode(result.ErrorCode)
}

// transact writes a transaction and may leave it open, or ends the one that is open.
func (x *siteTopic) transact() {
	ctx, cancel := context.WithTimeout(x.t.Context(), nodetest.Timeout)
	defer cancel()
	if x.transaction == nil {
		x.transaction = dialTransactional(x)
		require.NoError(x.t, x.transaction.BeginTransaction())
		for p := range int32(randomPartitions) {
			rec := &kgo.Record{Topic: x.name, Partition: p}
			rec.Key, rec.Value = x.newRecord()
			require.NoError(x.t, x.transaction.ProduceSync(ctx, rec).FirstErr(), "invariant access: transactional write to %s", x)
			x.logf("produce in a transaction to %s-%d at offset %d", x.name, p, rec.Offset)
			x.expectRecord(p, rec.Offset, rec.Key, rec.Value)
			x.produced[rec.ProducerID] = append(x.produced[rec.ProducerID], string(rec.Value))
		}
		if x.chance(40) {
			return
		}
	}
	// Ending the transaction may fail if the topic was made a mirror topic after the transaction
	// began.
	commit := x.chance(60)
	x.logf("end the transaction on %s, commit=%t -> %v", x.name, commit, x.transaction.EndTransaction(ctx, kgo.TransactionEndTry(commit)))
	x.transaction.Close()
	x.transaction = nil
}

func dialTransactional(x *siteTopic) *kgo.Client {
	cl, err := kgo.NewClient(kgo.SeedBrokers(x.site.address), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.TransactionalID(fmt.Sprint("txn", x.nextSerial())), kgo.TransactionTimeout(15*time.Minute),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }))
	require.NoError(x.t, err)
	x.t.Cleanup(cl.Close)
	return cl
}

// forgetRecordsBelow removes deliberately deleted records from the partition's expected contents.
func (x *siteTopic) forgetRecordsBelow(p int32, offset int64) {
	log := &x.partitions[p].log
	log.start = offset
	log.records = slices.DeleteFunc(log.records, func(rec loggedRecord) bool { return rec.offset < offset })
}

func (x *siteTopic) deleteRecords() {
	p := x.rand.Int32N(randomPartitions)
	log := x.partitions[p].log
	offset := log.start + x.rand.Int64N(log.end-log.start+1)
	x.logf("delete records of %s-%d below offset %d", x.name, p, offset)
	resp, err := x.site.adm.DeleteRecords(x.t.Context(), kadm.OffsetsList{{Topic: x.name, Partition: p, At: offset}}.Offsets())
	require.NoError(x.t, errors.Join(err, resp.Error()))
	x.forgetRecordsBelow(p, offset)
}

// expireRecords simulates an operator who sets retention.ms=1 by mistake and corrects it once the
// topic is empty.
func (x *siteTopic) expireRecords() {
	x.peer.mayExpire = true
	x.setRetention("1")
	if x.chance(50) && x.peer.shouldBeMirroring() && x.peer.awaitCaughtUp() {
		nodetest.Await(x.t, fmt.Sprint("invariant convergence: retention of ", x.peer), func() error {
			if got := x.peer.site.node.Store.Image().Topic(x.name).Configs["retention.ms"]; got != "1" {
				return fmt.Errorf("retention.ms is %q", got)
			}
			return nil
		})
	}
	for p := range int32(randomPartitions) {
		nodetest.Await(x.t, fmt.Sprint("retention empties ", x), func() error {
			x.site.node.Replicas.RetainNow(x.t.Context())
			if log := x.readLog(p); log.start < log.end {
				return fmt.Errorf("the log has %v", log)
			}
			return nil
		})
	}
	x.setRetention(longRetention)
	for p := range int32(randomPartitions) {
		x.forgetRecordsBelow(p, x.readLog(p).start)
	}
}

func (x *siteTopic) restart(whileDown func()) {
	x.logf("shut down")
	x.site.cl.Close()
	nodetest.Stop(x.t, x.site.node)
	whileDown()
	x.logf("start up")
	x.site.start()
}

// loseRecords restarts the site without a partition's directory or newest segments.
// Producers may then reuse the offsets before the mirror reconnects.
func (x *siteTopic) loseRecords() {
	p := x.rand.Int32N(randomPartitions)
	x.restart(func() {
		dir := filepath.Join(x.site.dir, fmt.Sprintf("%s-%d", x.name, p))
		segments, err := filepath.Glob(filepath.Join(dir, "*.log"))
		require.NoError(x.t, err)
		lost := []string{dir}
		if len(segments) > 1 && x.chance(60) {
			lost = segments[1+x.rand.IntN(len(segments)-1):]
		}
		for _, path := range lost {
			x.logf("lose %s", strings.TrimPrefix(path, x.site.dir))
			require.NoError(x.t, os.RemoveAll(path))
		}
	})
	// Always bump the leader epoch of the compacted topic. Compaction rewrites batches, so the
	// mirror cannot detect the loss by comparing them.
	if x.chance(30) || x.name == compactedTopic {
		x.logf("begin a new leader epoch of %s-%d", x.name, p)
		t := x.site.node.Store.Image().Topic(x.name)
		bump := messages.EpochBump{TopicID: t.ID, Partition: p, MinLeaderEpoch: t.Partitions[p].LeaderEpoch}
		require.NoError(x.t, x.site.node.Controller.Submit(x.t.Context(), messages.Requester{}, messages.BumpLeaderEpochs{Bumps: []messages.EpochBump{bump}}).Err)
		x.awaitMetadata()
	}
	x.checkAccess()
	x.updateModelAfterDataLoss(p)
	for range pickOne(x.randomRun, 0, 0, 1, 5) {
		require.NoError(x.t, x.write(p))
	}
}

func (x *siteTopic) denyMirrorUser() {
	denied := pickOne(x.randomRun,
		nodetest.Allow("alice", messages.ACLClusterMirror, "m", messages.ACLDescribe),
		nodetest.Allow("alice", messages.ACLTopic, x.name, pickOne(x.randomRun, messages.ACLRead, messages.ACLDescribe, messages.ACLDescribeConfigs)))
	allowed := denied
	allowed.Operation, denied.PermissionType = kmsg.ACLOperationAll, kmsg.ACLPermissionTypeDeny
	x.logf("deny the mirror's user %s on %s", denied.Operation, denied.ResourceName)
	nodetest.CreateACLs(x.t, x.site.cl, allowed, denied)
	x.site.denies = true
}

func (x *siteTopic) disableMirroring() {
	x.logf("set mirror.version=0")
	x.site.setMirrorVersion(0)
	x.site.disabled = true
}

func (x *siteTopic) clearInjectedFaults() {
	x.logf("set mirror.version=1 and delete all ACLs")
	x.site.setMirrorVersion(1)
	nodetest.DeleteAllACLs(x.site.t, x.site.cl)
	x.site.disabled, x.site.denies = false, false
}
