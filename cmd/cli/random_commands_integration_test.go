//go:build integration

package cli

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
	"kagami/test/testkit"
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
		{4, x.loseRecords, func(t x) bool { return isSource(t) && !t.site.replicated() }},
		{1, x.loseRecords, func(t x) bool { return t.writable() && !t.site.replicated() }},
		{3, x.replaceNode, func(t x) bool { return t.site.replicated() }},
		{3, x.fillDisks, x.isMirrorTopic},
		{4, x.failOverFromHostileSource, x.shouldBeMirroring},
		{3, func(t x) { t.restart(func() {}) }, always},
		{3, x.denyMirrorUser, always},
		{1, x.disableMirroring, always},
	}
}

func (s *siteTopic) logf(format string, args ...any) {
	s.trace = append(s.trace, fmt.Sprintf("%3d %s: ", s.step, s.site.name)+fmt.Sprintf(format, args...))
}

var acceptedTopics = regexp.MustCompile(`topic\(s\) in mirror m: \[(.*)\]`)

// runMirrorCommand runs kafka-cluster-mirrors. It returns the topics reported as accepted, and
// whether the whole command succeeded.
func (s *siteTopic) runMirrorCommand(command string) (accepted []*siteTopic, ok bool) {
	args := strings.Fields(command)
	if args[0] == "--create" || args[0] == "--start" {
		args = append(args, "--mirror-config", s.site.peer.sourceConfig)
	}
	code, out, errs := runMirrorsTool(s.t, s.site.node, args...)
	s.logf("%s -> exit %d: %.400s", command, code, strings.Join(strings.Fields(out+errs), " "))
	s.site.awaitMetadata()
	list := acceptedTopics.FindStringSubmatch(out)
	for _, y := range s.site.topics {
		if list != nil && slices.Contains(messages.ParseList(list[1]), y.name) {
			accepted = append(accepted, y)
		}
	}
	return accepted, code == exitOK
}

// randomPattern returns the topic's name or a pattern that matches it.
func (s *siteTopic) randomPattern() string {
	return pickOne(s.randomRun, s.name, s.name, s.name, s.name[:1]+".*", ".*")
}

func (s *siteTopic) matches(pattern string) bool {
	return regexp.MustCompile("^" + pattern + "$").MatchString(s.name)
}

// anyOperatorCommand issues a command whether or not it suits the topic's state.
func (s *siteTopic) anyOperatorCommand() {
	pickOne(s.randomRun, s.start, s.start, s.stop, s.pause, s.resume, s.recover)()
}

func (s *siteTopic) createMirror() {
	_, s.site.hasMirror = s.runMirrorCommand("--create")
	require.True(s.t, s.site.hasMirror)
}

func (s *siteTopic) deleteMirror() {
	if s.chance(50) {
		s.stopMatching(".*")
	}
	if _, ok := s.runMirrorCommand("--delete"); ok {
		s.site.hasMirror = false
	}
}

func (s *siteTopic) start() {
	s.startMatching(s.randomPattern(), pickOne(s.randomRun, "", "", " --force"))
}

func (s *siteTopic) startMatching(pattern, force string) {
	accepted, _ := s.runMirrorCommand("--start --topics " + pattern + force)
	for _, y := range accepted {
		require.True(s.t, y.matches(pattern), "invariant access: %s was started without a request", y)
		// When mirroring of a compacted topic starts, the server may discard the local log and copy
		// it again. Without --force, that is allowed only if the source has every local record.
		recopy := y.name == compactedTopic && y.containedInSource()
		if failback := y.peer.writable() && y.peer.stoppedAt > y.stoppedAt; failback || recopy || force != "" {
			y.permitTruncation()
		}
		y.role = roleCopy
		y.awaitStarted()
	}
}

// awaitStarted waits until the topic's partitions have acted on a start request. Otherwise a later
// stop might merely cancel the start, while the test's model would treat it as a failover.
func (s *siteTopic) awaitStarted() {
	for p := range int32(randomPartitions) {
		testkit.Await(s.t, fmt.Sprint("invariant convergence: start of ", s), func() error {
			status, err := s.status(p)
			inactive := []string{"", client.StateUnavailable, "UNKNOWN", "STOPPED"}
			if err == nil && slices.Contains(inactive, status.State) {
				return fmt.Errorf("status is %+v", status)
			}
			return err
		})
	}
}

func (s *siteTopic) containedInSource() bool {
	for p, m := range s.partitions {
		isOnlyHere := func(rec loggedRecord) bool {
			return !s.isPresentOrCompacted(rec, s.peer.partitions[p].log.records)
		}
		if slices.ContainsFunc(m.log.records, isOnlyHere) {
			return false
		}
	}
	return true
}

func (s *siteTopic) stop() { s.stopMatching(s.randomPattern()) }

func (s *siteTopic) stopMatching(pattern string) {
	requireWrites(s.failOver(pattern))
}

func requireWrites(stopped []*siteTopic) {
	for _, y := range stopped {
		for p := range int32(randomPartitions) {
			require.NoError(y.t, y.write(p), "invariant stop: write to %s", y)
		}
	}
}

// failOver stops the mirror topics that match pattern and returns them once they accept writes.
func (s *siteTopic) failOver(pattern string) (stopped []*siteTopic) {
	if _, ok := s.runMirrorCommand("--stop --topics " + pattern); !ok {
		require.True(s.t, s.site.disabled || !s.site.hasMirror, "invariant stop: the request was refused")
		return nil
	}
	for _, y := range s.site.topics {
		if t := s.site.image().Topic(y.name); t != nil && t.Desired == messages.DesiredStopped {
			y.updateModelIfDiscovered() // the mirror may have discovered the topic just before the stop
		}
		if !y.isMirrorTopic() || !y.matches(pattern) {
			continue
		}
		for p := range int32(randomPartitions) {
			testkit.Await(s.t, "invariant stop", func() error {
				if !y.acceptsWrites(p) {
					return fmt.Errorf("%s is still read-only: %s", y, s.site.mustRunTool("--describe --json"))
				}
				return nil
			})
		}
		if y.mayExpire {
			s.site.applyRetention()
			y.setRetention(longRetention)
		}
		if s.site.image().Topic(y.name).Configs[config.MirrorConfigsPending] == "true" {
			// This config suspends retention until it is cleared.
			y.setConfig(messages.ResourceTopic, y.name, config.MirrorConfigsPending, "false")
		}
		y.checkRecords()
		y.role, y.paused, y.mayExpire, y.stoppedAt = roleWritable, false, false, s.nextSerial()
		for p, m := range y.partitions {
			y.partitions[p] = partitionModel{log: m.log}
		}
		stopped = append(stopped, y)
	}
	return stopped
}

func (s *siteTopic) stopDuringOutage() { s.peer.restart(s.stop) }

// awaitCaughtUp waits until all mirror partitions have caught up or halted. It reports whether this
// topic then equals its source: the source topic must be writable, and no partition may have halted
// to wait for an operator.
func (s *siteTopic) awaitCaughtUp() bool {
	s.awaitConvergence()
	return s.peer.writable() && !s.hasHeldPartition()
}

// runFailoverDrill fails over and then restarts mirroring without any local write in between. The
// restart must not need --force.
func (s *siteTopic) runFailoverDrill() {
	if s.awaitCaughtUp() {
		s.failOver(s.name)
		s.peer.produce()
		s.startMatching(s.name, "")
		require.True(s.t, s.isMirrorTopic(), "invariant no force: drill of %s", s)
	}
}

// failOverAndBack fails over and then mirrors in the opposite direction. The old source first gets
// records that are never mirrored, which the failback must truncate without --force.
func (s *siteTopic) failOverAndBack() {
	// Skip empty topics. The server recognizes a failback by the leader epoch of the last mirrored
	// batch, and an empty topic has no such batch.
	if s.awaitCaughtUp() && !s.site.denies && len(s.partitions[0].log.records)+len(s.partitions[1].log.records) > 0 {
		s.stopMatching(s.name)
		s.peer.produce()
		s.peer.startMatching(s.name, "")
		require.True(s.t, s.peer.isMirrorTopic(), "invariant no force: failback of %s", s.peer)
	}
}

func (s *siteTopic) pause()  { s.setPaused("--pause", true) }
func (s *siteTopic) resume() { s.setPaused("--resume", false) }

func (s *siteTopic) setPaused(action string, paused bool) {
	accepted, _ := s.runMirrorCommand(action + " --topics " + s.randomPattern())
	for _, y := range accepted {
		y.paused = paused
	}
}

func (s *siteTopic) recover() {
	force := pickOne(s.randomRun, "", " --force")
	accepted, _ := s.runMirrorCommand("--recover --topics " + s.randomPattern() + force)
	for _, y := range accepted {
		if force != "" {
			y.permitTruncation()
		}
	}
}

func (s *siteTopic) setIncludePatterns() {
	s.setConfig(messages.ResourceClusterMirror, "m", config.MirrorTopicsInclude,
		pickOne(s.randomRun, ".*", ".*", "t.*", ""))
}

const longRetention = "604800000"

func (s *siteTopic) setRetention(millis string) {
	s.setConfig(messages.ResourceTopic, s.name, "retention.ms", millis)
}

func (s *siteTopic) setConfig(kind messages.ResourceType, name, key, value string) {
	s.logf("set %s=%s on %s", key, value, name)
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceType(kind), ResourceName: name,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: key, Value: &value}},
	}}
	resp, err := req.RequestWith(s.t.Context(), s.site.cl)
	require.NoError(s.t, err)
	require.NoError(s.t, kerr.ErrorForCode(resp.Resources[0].ErrorCode))
	s.site.awaitMetadata()
}

func (s *siteTopic) createTopic() {
	settings := map[string]*string{"segment.bytes": new("250")} // roll a segment every two or three batches
	if s.name == compactedTopic {
		settings["cleanup.policy"] = new("compact")
		settings["min.cleanable.dirty.ratio"] = new("0.01")
	}
	_, err := s.site.adm.CreateTopic(s.t.Context(), randomPartitions, int16(len(s.site.ids)), settings, s.name)
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return // the mirror has just discovered and created the topic
	}
	require.NoError(s.t, err)
	s.logf("create topic %s", s.name)
	s.site.awaitMetadata()
	s.topicModel = topicModel{role: roleWritable}
	s.checkAccess()
	s.produce()
}

func (s *siteTopic) deleteTopic() {
	s.logf("delete topic %s", s.name)
	_, err := s.site.adm.DeleteTopic(s.t.Context(), s.name)
	require.NoError(s.t, err)
	s.site.awaitMetadata()
	s.topicModel = topicModel{}
	s.peer.markSourceDamaged()
}

func (s *siteTopic) newRecord() (key, value []byte) {
	return fmt.Append(nil, "k", s.rand.IntN(6)), fmt.Append(nil, s.site.name, s.nextSerial())
}

func (s *siteTopic) expectRecord(p int32, offset int64, key, value []byte) {
	log := &s.partitions[p].log
	log.records = append(log.records, loggedRecord{p, offset, string(key), string(value)})
}

func (s *siteTopic) produce() {
	for range 1 + s.rand.IntN(3) {
		require.NoError(s.t, s.write(s.rand.Int32N(randomPartitions)), "invariant access: write to %s", s)
	}
}

// write produces one batch.
func (s *siteTopic) write(p int32) error {
	records := make([]batch.Record, 1+s.rand.IntN(3))
	for i := range records {
		key, value := s.newRecord()
		records[i] = batch.Record{Offset: int64(i), Timestamp: time.Now().UnixMilli(), Key: key, Value: value}
	}
	base, err := s.produceBatch(p, batch.Append(nil, batch.Plain(), records...))
	if err != nil {
		return err
	}
	s.logf("produce %d records to %s-%d at offset %d", len(records), s.name, p, base)
	for _, rec := range records {
		s.expectRecord(p, base+rec.Offset, rec.Key, rec.Value)
	}
	return nil
}

// produceBatch sends batches to the partition's leader and returns its response.
func (s *siteTopic) produceBatch(p int32, records []byte) (base int64, err error) {
	testkit.Await(s.t, fmt.Sprintf("a leader of partition %d of %s", p, s), func() error {
		t := s.site.image().Topic(s.name)
		require.NotNil(s.t, t, "invariant durability: %s no longer exists", s)
		req := kmsg.NewPtrProduceRequest()
		req.Topics = []kmsg.ProduceRequestTopic{{
			Topic: s.name, TopicID: t.ID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: p, Records: records}},
		}}
		var resp *kmsg.ProduceResponse
		if resp, err = req.RequestWith(s.t.Context(), s.site.cl.Broker(int(t.Partitions[p].Leader))); err == nil {
			result := resp.Topics[0].Partitions[0]
			base = result.BaseOffset
			err = kerr.ErrorForCode(result.ErrorCode)
		}
		if s.site.replicated() && (resp == nil || errors.Is(err, kerr.NotLeaderForPartition)) {
			return err // the leadership is moving
		}
		return nil
	})
	return base, err
}

// transact writes a transaction and may leave it open, or ends the one that is open.
func (s *siteTopic) transact() {
	ctx, cancel := context.WithTimeout(s.t.Context(), testkit.Timeout)
	defer cancel()
	if s.transaction == nil {
		s.transaction = dialTransactional(s)
		require.NoError(s.t, s.transaction.BeginTransaction())
		for p := range int32(randomPartitions) {
			rec := &kgo.Record{Topic: s.name, Partition: p}
			rec.Key, rec.Value = s.newRecord()
			require.NoError(s.t, s.transaction.ProduceSync(ctx, rec).FirstErr(),
				"invariant access: transactional write to %s", s)
			s.logf("produce in a transaction to %s-%d at offset %d", s.name, p, rec.Offset)
			s.expectRecord(p, rec.Offset, rec.Key, rec.Value)
			s.produced[rec.ProducerID] = append(s.produced[rec.ProducerID], string(rec.Value))
		}
		if s.chance(40) {
			return
		}
	}
	// Ending the transaction may fail if the topic was made a mirror topic after the transaction
	// began.
	commit := s.chance(60)
	s.logf("end the transaction on %s, commit=%t -> %v",
		s.name, commit, s.transaction.EndTransaction(ctx, kgo.TransactionEndTry(commit)))
	s.transaction.Close()
	s.transaction = nil
}

func dialTransactional(x *siteTopic) *kgo.Client {
	return testkit.Client(x.t, x.site.address, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.TransactionalID(fmt.Sprint("txn", x.nextSerial())), kgo.TransactionTimeout(15*time.Minute),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }))
}

// forgetRecordsBelow removes deliberately deleted records from the partition's expected contents.
func (s *siteTopic) forgetRecordsBelow(p int32, offset int64) {
	log := &s.partitions[p].log
	log.start = offset
	log.records = slices.DeleteFunc(log.records, func(rec loggedRecord) bool { return rec.offset < offset })
}

func (s *siteTopic) deleteRecords() {
	p := s.rand.Int32N(randomPartitions)
	log := s.partitions[p].log
	offset := log.start + s.rand.Int64N(log.end-log.start+1)
	s.logf("delete records of %s-%d below offset %d", s.name, p, offset)
	resp, err := s.site.adm.DeleteRecords(s.t.Context(),
		kadm.OffsetsList{{Topic: s.name, Partition: p, At: offset}}.Offsets())
	require.NoError(s.t, errors.Join(err, resp.Error()))
	s.forgetRecordsBelow(p, offset)
}

// expireRecords simulates an operator who sets retention.ms=1 by mistake and corrects it once the
// topic is empty.
func (s *siteTopic) expireRecords() {
	s.peer.mayExpire = true
	s.setRetention("1")
	if s.chance(50) && s.peer.shouldBeMirroring() && s.peer.awaitCaughtUp() {
		testkit.Await(s.t, fmt.Sprint("invariant convergence: retention of ", s.peer), func() error {
			if got := s.peer.site.image().Topic(s.name).Configs["retention.ms"]; got != "1" {
				return fmt.Errorf("retention.ms is %q", got)
			}
			return nil
		})
	}
	for p := range int32(randomPartitions) {
		testkit.Await(s.t, fmt.Sprint("retention empties ", s), func() error {
			s.site.applyRetention()
			if log := s.readLog(p); log.start < log.end {
				return fmt.Errorf("the log has %v", log)
			}
			return nil
		})
	}
	s.setRetention(longRetention)
	for p := range int32(randomPartitions) {
		s.forgetRecordsBelow(p, s.readLog(p).start)
	}
}

func (s *siteTopic) restart(whileDown func()) {
	s.logf("shut down")
	s.site.shutDown()
	whileDown()
	s.logf("start up")
	s.site.startUp()
}

// loseRecords simulates data loss by restarting the cluster without a partition's directory or
// newest segments. Producers may then reuse the offsets before the mirror reconnects.
func (s *siteTopic) loseRecords() {
	p := s.rand.Int32N(randomPartitions)
	s.restart(func() {
		dir := filepath.Join(s.site.dir, fmt.Sprintf("%s-%d", s.name, p))
		segments, err := filepath.Glob(filepath.Join(dir, "*.log"))
		require.NoError(s.t, err)
		lost := []string{dir}
		partly := len(segments) > 1 && s.chance(60)
		if partly {
			// The manifest goes too. Otherwise the node would not reuse the lost offsets.
			lost = append(segments[1+s.rand.IntN(len(segments)-1):], filepath.Join(dir, "partition.manifest"))
		}
		for _, path := range lost {
			s.logf("lose %s", strings.TrimPrefix(path, s.site.dir))
			require.NoError(s.t, os.RemoveAll(path))
		}
		// The node refuses to serve the partition until the operator accepts the loss.
		require.NoError(s.t, os.MkdirAll(dir, 0o700))
		if partly {
			require.NoError(s.t, os.WriteFile(filepath.Join(dir, "accept-data-loss"), nil, 0o600))
		}
	})
	// Always bump the leader epoch of the compacted topic, so that the mirror can detect the loss.
	// Comparing batches would not reveal it, because compaction rewrites them.
	if s.chance(30) || s.name == compactedTopic {
		s.logf("begin a new leader epoch of %s-%d", s.name, p)
		t := s.site.image().Topic(s.name)
		bump := messages.EpochBump{TopicID: t.ID, Partition: p, MinLeaderEpoch: t.Partitions[p].LeaderEpoch}
		require.NoError(s.t, s.site.node.Controller.Submit(s.t.Context(), messages.Requester{},
			messages.BumpLeaderEpochs{Bumps: []messages.EpochBump{bump}}).Err)
		s.site.awaitMetadata()
	}
	s.checkAccess()
	s.updateModelAfterDataLoss(p)
	for range pickOne(s.randomRun, 0, 0, 1, 5) {
		require.NoError(s.t, s.write(p))
	}
}

// replaceNode replaces a node with one that has an empty disk. It may fail over in between. Node 1
// stays, because a new node does not get the quarantine entries of the old one.
func (s *siteTopic) replaceNode() {
	id := pickOne(s.randomRun, s.site.ids[1:]...)
	s.logf("destroy node %d", id)
	s.site.cluster.Stop(id)
	require.NoError(s.t, os.RemoveAll(s.site.cluster.DataDir(id)))
	if s.chance(50) {
		s.stop()
	}
	s.logf("start an empty node %d", id)
	s.site.cluster.Start(id)
	s.site.awaitReady()
}

// fillDisks fails over while no node has free space and the source has new records.
func (s *siteTopic) fillDisks() {
	s.logf("fill all disks")
	s.site.setDisksFull(true)
	s.site.evicts = true
	if s.peer.writable() {
		s.peer.produce()
	}
	stopped := s.failOver(s.randomPattern())
	s.logf("free all disks")
	s.site.setDisksFull(false)
	for _, y := range s.site.topics {
		y.checkRecords()
		y.evictable = nil
	}
	s.site.evicts = false
	requireWrites(stopped)
}

// failOverFromHostileSource fails over while the source reports impossible numbers. No record may
// leave a log because of them, and the topics must stay writable, also after a restart.
func (s *siteTopic) failOverFromHostileSource() {
	if !s.awaitCaughtUp() {
		return
	}
	f := newFalsification(s.randomRun)
	s.logf("the source reports %s", f)
	s.site.peer.falsification.Store(f)
	s.peer.produce()
	testkit.Await(s.t, "the mirror has had time to act on a false response", f.checkDelivered)
	stopped := s.failOver(".*")
	s.site.peer.falsification.Store(nil)
	requireWrites(stopped)
	// A false throttle time silences a connection for up to 30 s, which later commands do not expect.
	if s.chance(30) || f.fields.MatchString("ThrottleMillis") {
		s.restart(func() {})
		requireWrites(stopped)
	}
}

func (s *siteTopic) denyMirrorUser() {
	denied := pickOne(s.randomRun,
		nodetest.Allow("alice", messages.ACLClusterMirror, "m", messages.ACLDescribe),
		nodetest.Allow("alice", messages.ACLTopic, s.name,
			pickOne(s.randomRun, messages.ACLRead, messages.ACLDescribe, messages.ACLDescribeConfigs)))
	allowed := denied
	allowed.Operation = kmsg.ACLOperationAll
	denied.PermissionType = kmsg.ACLPermissionTypeDeny
	s.logf("deny the mirror's user %s on %s", denied.Operation, denied.ResourceName)
	nodetest.CreateACLs(s.t, s.site.cl, allowed, denied)
	s.site.awaitMetadata()
	s.site.denies = true
}

func (s *siteTopic) disableMirroring() {
	s.logf("set mirror.version=0")
	s.site.setMirrorVersion(0)
	s.site.awaitMetadata()
	s.site.disabled = true
}

func (s *siteTopic) clearInjectedFaults() {
	s.logf("set mirror.version=1 and delete all ACLs")
	s.site.setMirrorVersion(1)
	nodetest.DeleteAllACLs(s.site.t, s.site.cl)
	s.site.awaitMetadata()
	s.site.disabled = false
	s.site.denies = false
}
