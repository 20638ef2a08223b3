package feed

import (
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/targets"
)

// reverse lets the applications work on the target, and then exchanges it for a former source that has records of its
// own.
func (s *simulation) reverse() {
	s.crash()
	s.kafka, s.stored, s.acknowledged, s.tail = newKafkaModel(), newStoredTarget(), nil, nil
	s.earlier = earlierCopy{
		offsetAtMove: max(0, s.offset-s.rand.Int64N(3)), values: map[messages.TopicPartition][]string{},
	}
	for _, t := range s.topics {
		s.copiedAt[t.Name] = s.now.Add(time.Duration(s.rand.IntN(100)) * tick)
		s.changeTopic(t.Name, func(t *LocalTopic) {
			t.Mirrored = true
			t.Moves = false
			t.OffsetsAtMove = messages.TopicOffsets{group: {input.Partition: s.earlier.offsetAtMove}}
		})
		s.lock(t)
	}
	for _, p := range s.kafka.sortedPartitions() {
		s.diverge(p)
		s.earlier.values[p.TopicPartition] = s.kafka.log(p.LeaderReplica()).values()
	}
	s.kafka.offsets[input] = s.earlier.offset()
	clear(s.offsetNeeds)
	clear(s.progressNeeds)
	s.restart()
}

// lock creates a topic of the former source, whose own configs keep less than the source's, and locks it like a plan.
func (s *simulation) lock(t LocalTopic) {
	own := []map[string]string{{"retention.ms": "1000"}, {"cleanup.policy": "compact"}}[s.rand.IntN(2)]
	configs := maps.Clone(own)
	maps.Copy(configs, messages.AdoptionLock())
	_ = s.kafka.createTopic(t.Name, configs, slices.Repeat([][]int32{hostIDs}, int(t.Partitions))...)
	id := s.kafka.topics[t.Name].ID
	s.kafka.originals[t.Name] = targets.Original{Guest: guestID, Retention: own, Unchanged: true}
	s.stored.Topics = append(s.stored.Topics, messages.TargetTopic{Name: t.Name, CreatedAt: t.CreatedAt, TargetID: id})
	s.stored.Adopted = append(s.stored.Adopted, messages.AdoptedTopic{
		Name: t.Name, TargetID: id, Partitions: t.Partitions, Retention: own, HandedOver: true,
		FedEpochs: make(messages.Epochs, t.Partitions),
	})
}

// diverge gives a partition of the former source the local records in several leader epochs, and both sides some of
// their own.
func (s *simulation) diverge(p targets.Partition) {
	local := s.logs[p.TopicPartition]
	local.ownFrom = int64(len(local.values))
	values := slices.Clone(local.values[:max(0, len(local.values)-s.rand.IntN(2))])
	for range s.rand.IntN(4) {
		s.tail = append(s.tail, write{p.TopicPartition, int64(len(values)), s.newValue()})
		values = append(values, s.tail[len(s.tail)-1].value)
	}
	for range 1 + s.rand.IntN(6) {
		s.append(p.TopicPartition)
	}
	if len(values) < len(local.values) && len(values) > int(local.ownFrom) { // an application has repeated its work
		values = append(values, local.values[len(values)])
	}
	var records []record
	for _, value := range values {
		if s.rand.IntN(len(values)) < 2 {
			p.LeaderEpoch++
		}
		records = append(records, record{value, p.LeaderEpoch})
	}
	s.kafka.partitions[p.TopicPartition] = p
	for _, id := range hostIDs {
		*s.kafka.log(p.ReplicaOn(id)) = replicaLog{records: slices.Clone(records), highWatermark: int64(len(records))}
	}
}

func (s *simulation) adopt(a *Adopt) {
	for _, p := range a.Partitions {
		l := s.kafka.log(p.Host)
		p.Err = errUnreachable
		if s.kafka.brokers[p.Host.Broker].Live() {
			p.Err = p.With(s.localReader(p.Comparison), l.committed(), nil)
		}
		for offset := p.SaveFrom; p.Err == nil && offset < p.End; offset++ {
			s.quarantined[l.records[offset].value] = true
		}
	}
	if a.KeepsOffsets {
		return
	}
	for _, g := range a.Lowered(s.localGroups(a.Topics()), s.targetGroups()) {
		s.kafka.offsets[input] = g.Offsets[0].Offset
	}
}

// isUntouched reports whether an adopted topic may be unlocked again, because its applications may still run there.
func (s *simulation) isUntouched(name string) bool {
	adopted := s.stored.Adoption(name, s.kafka.topics[name].ID)
	return adopted != nil && !adopted.HandedOver &&
		len(s.stored.Partitions[messages.TopicPartition{Topic: name}].Lineage) == 0
}

// reversed returns a simulation that is about to adopt its topics, and has no complete copy for a minute.
func reversed(t *testing.T, change func(*messages.AdoptedTopic)) *simulation {
	t.Helper()
	s := fed(t)
	s.reverse()
	s.copiedAt[input.Topic] = s.now.Add(time.Minute)
	for i := range s.stored.Adopted {
		change(&s.stored.Adopted[i])
	}
	return s
}

func TestAdoptedTopicKeepsItsOwnReplicasAndConfigs(t *testing.T) {
	s := reversed(t, func(a *messages.AdoptedTopic) {
		a.Kept = map[string]string{"message.timestamp.type": "LogAppendTime", "min.insync.replicas": "3"}
	})
	s.run(30 * time.Second)
	require.True(t, s.hasEarlierCopy(), "a failover would not finish")
	require.Zero(t, s.kafka.originals[input.Topic].CompleteAt)
	s.settle()
	own := s.kafka.inSync(input)[0].records[0].epoch
	require.Equal(t, own, EpochAt(s.stored.Partitions[input].Lineage, 0),
		"a broker that loses its disk gets the same leader epochs again")

	s.kafka.setFenced(3, true)
	s.stop(input.Topic)
	s.run(time.Minute)
	require.True(t, hasWriteLock(s.kafka.topics[input.Topic]))
	s.startHost(3)
	s.await("writable", func() bool { return s.produce(input) })
	require.Equal(t, map[string]string{
		"retention.ms": oneDay, "message.timestamp.type": "LogAppendTime", "min.insync.replicas": "3",
	}, s.kafka.topics[input.Topic].Configs)
}

func TestRemovalUnlocksOnlyWhatTheAdoptionHasMerelyLocked(t *testing.T) {
	for name, row := range map[string]struct{ handedOver, wasLocked, fed, unlocked bool }{
		"untouched": {unlocked: true}, "handed over": {handedOver: true}, "locked before": {wasLocked: true},
		"truncated": {fed: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := reversed(t, func(a *messages.AdoptedTopic) {
				a.HandedOver = row.handedOver
				a.WasLocked = row.wasLocked
				a.Replaced = map[string]string{"compression.type": "lz4"}
			})
			s.run(10 * time.Second)
			if row.fed {
				s.settle()
			}
			require.NoError(t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
			s.await("removed", func() bool { return s.stored.Phase == messages.TargetRemoved })
			require.Equal(t, row.unlocked, !hasWriteLock(s.kafka.topics[input.Topic]))
			require.Equal(t, row.unlocked, s.kafka.topics[input.Topic].Configs["compression.type"] == "lz4")
			if row.unlocked {
				require.Equal(t, s.stored.Adopted[0].Retention,
					messages.RetentionOf(s.kafka.topics[input.Topic].Configs))
			}
			require.Equal(t, messages.TargetFed, s.stored.Named(input.Topic).Stage)
		})
	}
}

// adoptionOf compares two logs in the notation of logOf. Leading spaces have been deleted.
func adoptionOf(local, host string, fedEpoch int32) (*Adoption, logPair) {
	p := pairOf(local, host, false)
	start := func(text string) int64 { return int64(len(text) - len(strings.TrimLeft(text, " "))) }
	p.Log.Start, p.host.Start, p.keptSince = start(local), start(host), math.MaxInt64
	return &Adoption{
		Comparison: p.Comparison, Host: targets.Replica{TopicPartition: input}, FedEpoch: fedEpoch,
		knowsFedEpoch: fedEpoch != messages.NoEpoch, leftOutBelow: messages.NoOffset,
	}, p
}

func TestDivergenceOfAnAdoptedLog(t *testing.T) {
	const unknown = messages.NoEpoch
	for _, row := range []struct {
		name, local, host string
		fedEpoch          int32
		change            func(*Adoption)
		at, kept          int64
	}{
		{name: "a tail", local: "abcDEF", host: "abcxy", fedEpoch: 1, at: 3, kept: 3},
		{name: "behind", local: "abcDEF", host: "ab", fedEpoch: 1, at: 2, kept: 2},
		{name: "an earlier copy", local: "abcDEF", host: "abcDE", fedEpoch: unknown, at: 5, kept: 5},
		{name: "repeated work", local: "abcDEF", host: "abcDxF", fedEpoch: 1, at: 3, kept: 3},
		{name: "repeated work without a handover", local: "abcDEF", host: "abcxEF", fedEpoch: unknown, at: 3, kept: 3},
		{name: "unrelated", local: "abc", host: "xyz", fedEpoch: unknown},
		{name: "what the local log lacks proves nothing", local: "   DEF", host: "abcx", fedEpoch: 1},
		{
			name: "compacted", local: "a cDE", host: "abcxy", fedEpoch: 1, change: func(a *Adoption) {
				a.compacted = true
			}, at: 3,
		},
		{
			name: "a tail in a hole", local: "ab  e", host: "abxy", fedEpoch: unknown,
			change: func(a *Adoption) { a.compacted = true }, at: 2,
		},
		{name: "expired on the target", local: "abcDE", host: "  cx", fedEpoch: 1, at: 3, kept: 3},
		{
			name: "purged on the target", local: "abcDE", host: "  cx", fedEpoch: 1,
			change: func(a *Adoption) { a.keptSince = math.MinInt64 }, at: 3,
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			a, p := adoptionOf(row.local, row.host, row.fedEpoch)
			if row.change != nil {
				row.change(a)
			}
			require.NoError(t, a.With(p.local, p.host, nil))
			require.Equal(t, [2]int64{row.at, row.kept}, [2]int64{a.At, a.prefix.end})
		})
	}
}

func TestAdoptionLosesNoRecordsAndSkipsNoWork(t *testing.T) {
	for _, row := range []struct {
		name, local, host string
		compacted         bool
		want              [3]int64 // DivergedAt, SaveFrom and CopyFrom
	}{
		{"a common prefix", "abcDEF", " bcxy", false, [3]int64{3, 3, 3}},
		{"expired beyond the divergence", "abcDEF", "    yz", false, [3]int64{3, 4, 0}},
		{"emptied", "abcDEF", "     ", false, [3]int64{3, 5, 0}},
		{"compacted, with older records", " bcDEF", "abcxy", true, [3]int64{3, 0, 0}},
	} {
		a, p := adoptionOf(row.local, row.host, 1)
		a.compacted = row.compacted
		require.NoError(t, a.With(p.local, p.host, nil))
		d := a.Summary()
		require.Equal(t, row.want, [3]int64{d.DivergedAt, d.SaveFrom, d.CopyFrom}, row.name)
	}
}

func TestTailBeginsWhereTheCopyEndedAlthoughTheSourceHasRemovedThat(t *testing.T) {
	for _, row := range []struct {
		name, local, host string
		want              int64
	}{
		{"compacted", "a   EF", "abcdx", 4},
		{"purged", "     F", "abcdx", 4},
		{"the host has lost a record, and written another", "     F", "abcXY", 3},
	} {
		a, p := adoptionOf(row.local, row.host, 1)
		a.compacted = true
		a.copied = messages.CopiedEnd{Offset: 4, Epoch: 1}
		require.NoError(t, a.With(p.local, p.host, nil))
		require.Equal(t, row.want, a.CopiedEnd(), row.name)
	}
}

func TestTargetThatHasGoneBackInTimeIsNoticed(t *testing.T) {
	for host, want := range map[string]bool{"ab": true, "": true, "abc": false, "abx": false, "abcxy": false} {
		a, p := adoptionOf("abcDEF", host, 1)
		require.NoError(t, a.Diverge(p.local, p.host, nil))
		require.Equal(t, want, a.Behind, host)
	}
}

func TestReturnKeepsNoCopyOfRecordsThatWereNotMirrored(t *testing.T) {
	p := pairOf("abc", "abc", false)
	a := NewAdoption(LocalTopic{}, messages.AdoptedTopic{ByReturn: true}, targets.Replica{}, p.Log, began)
	require.NoError(t, a.With(p.local, p.host, nil))
	require.Zero(t, a.Summary().CopyFrom)
}

func TestAdoptionBringsBackWhatAGroupNeeds(t *testing.T) {
	a, p := adoptionOf("abcDE", "  cx", 1)
	require.NoError(t,
		a.With(p.local, p.host, []targets.Group{{Offsets: []targets.GroupOffset{{TopicPartition: input, Offset: 1}}}}))
	require.Zero(t, a.prefix.end)
}

func TestAdoptedPartitionKeepsItsOlderRecords(t *testing.T) {
	for leftOutBelow, want := range map[int64]int64{messages.NoOffset: 2, 2: 2, 0: 0} {
		a, p := adoptionOf("  cDE", "abcx", 1)
		a.leftOutBelow = leftOutBelow
		require.NoError(t, a.With(p.local, p.host, nil))
		require.Equal(t, want, a.KeepBelow)
	}
	s := fed(t)
	now := s.kafka.partitions[input]
	stored := s.stored.Partitions[input]
	stored.KeepBelow = 3
	s.stored.Partitions[input] = stored
	for logStart, want := range map[int64]int64{3: 0, 4: 4} {
		s.feed.partition(now).logStart = logStart
		r, err := s.feed.Fetch(messages.FollowerFetch{
			Broker: 1, BrokerEpoch: s.kafka.brokers[1].Epoch, TopicID: now.TopicID, LeaderEpoch: now.LeaderEpoch,
			Offset: 5, LastEpoch: now.LeaderEpoch,
		}, s.view, s.stored, s.now)
		require.NoError(t, err)
		require.Equal(t, want, r.LogStart)
	}
}

func TestOffsetsInATailMoveBack(t *testing.T) {
	a := Adopt{
		Partitions: []*Adoption{{
			Host: targets.Replica{TopicPartition: input}, Divergence: Divergence{At: 5, limit: 5},
		}},
	}
	at := func(name string, tp messages.TopicPartition, offset int64) targets.Group {
		return targets.Group{Name: name, Offsets: []targets.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	require.Equal(t, []targets.Group{at("ahead", input, 5)},
		a.Lowered(nil, []targets.Group{at("ahead", input, 8), at("behind", input, 4), at("other", tenant, 8)}))
}

func TestOffsetsMoveBackIntoRecordsThatTheTargetGetsAgain(t *testing.T) {
	at := func(offset int64) []targets.Group {
		return []targets.Group{{Name: group, Offsets: []targets.GroupOffset{{TopicPartition: input, Offset: offset}}}}
	}
	purged := &Adoption{
		Host:       targets.Replica{TopicPartition: input},
		Divergence: Divergence{Start: 6, End: 9, At: 8, limit: 8},
		past:       groupsPast{moved: true, atMove: messages.TopicOffsets{group: {input.Partition: 3}}},
	}
	a := Adopt{Partitions: []*Adoption{purged}}
	require.Equal(t, at(3), a.Lowered(at(5), at(9)))

	purged.Log.Start = 4
	require.Equal(t, at(4), a.Lowered(at(5), at(9)), "the copy begins at the local log start")

	purged.prefix.end = 8
	require.Equal(t, at(6), a.Lowered(at(7), at(9)), "the target keeps its log")
}

func TestProducerIDsReturnToTheirOrigin(t *testing.T) {
	a := messages.NewTopicID()
	c := messages.NewTopicID()
	sameMask := messages.TopicID{15: 1}
	copyOf := func(id int64, from, to messages.TopicID) int64 {
		b, last, err := Rewrite(messages.TargetPartition{ProducerMask: messages.ProducerMask(from, to)},
			batch.Append(nil, batch.Props{ProducerID: id}, batch.Record{}))
		require.NoError(t, err)
		require.NoError(t, batch.CheckCRC(b))
		return last.ProducerID
	}
	for _, pair := range [][2]messages.TopicID{{a, c}, {{}, c}, {{}, sameMask}} {
		there := copyOf(7, pair[0], pair[1])
		require.Greater(t, there, int64(math.MaxUint32))
		require.EqualValues(t, 7, copyOf(there, pair[1], pair[0]))
	}
	require.EqualValues(t, -9, copyOf(-9, a, c))
}

func TestOwnDenialsAreThoseThatLimitACopiedGrant(t *testing.T) {
	a := accessTo("allow shop write topic orders", "allow * read topic orders", "deny intern read topic ord*")
	a.There.ACLs = parseACLs(
		"deny * write topic ord*", "deny intern read topic ord*", "deny shop write topic payroll",
		"deny other write topic orders", "allow shop all topic orders")
	require.Equal(t, a.There.ACLs[:1], a.OwnDenials())
}

func TestAdoptedAccessFollowsTheSourceAndOutlastsTheTarget(t *testing.T) {
	shared := []string{
		"allow etl read topic orders", "allow etl read group etl", "allow shop write topic ord*",
		"allow hr read topic *", "allow broker all topic orders",
	}
	a := accessTo(shared...)
	a.Adopted, a.There.ACLs = []messages.AdoptedTopic{{Name: "orders"}},
		parseACLs(append(shared, "allow leak read topic orders")...)
	for _, c := range a.Adopt([]string{"payroll"}) {
		a.Copies[c.TargetCopy] = c.State
	}
	require.Len(t, a.Copies, 3, "what reaches the target's other topics, or its brokers, stays its own")
	require.Equal(t, []string{parseACLs("allow leak read topic orders")[0].String()}, a.OwnGrants())

	a.Source.ACLs = parseACLs(shared[1:]...)
	a.sync()
	require.NotContains(t, a.There.ACLs, parseACLs(shared[0])[0])
	a.Phase = messages.TargetRemoving
	a.Fed = nil
	a.Adds = false
	a.Source.ACLs = nil
	a.sync()
	require.ElementsMatch(t, parseACLs(append(shared[1:], "allow leak read topic orders")...), a.There.ACLs)
}

func TestAdoptedQuotaGetsTheValueOfTheSourceUnlessOtherTopicsDependOnIt(t *testing.T) {
	acls := []string{"allow etl read topic orders", "allow hr read topic *"}
	a := accessTo(acls...)
	a.Adopted = []messages.AdoptedTopic{{Name: "orders"}}
	a.There.ACLs = parseACLs(acls...)
	for _, user := range []string{"etl", "hr"} {
		a.Source.Settings[quotaOf(user)] = messages.SettingValue{Limit: 20}
		a.There.Settings[quotaOf(user)] = messages.SettingValue{Limit: 10}
	}
	for _, c := range a.Adopt([]string{"payroll"}) {
		a.Copies[c.TargetCopy] = c.State
	}
	a.sync()
	require.Equal(t, messages.SettingValue{Limit: 20}, a.There.Settings[quotaOf("etl")])
	require.Equal(t, messages.SettingValue{Limit: 10}, a.There.Settings[quotaOf("hr")])
}

func TestACLsOfKagamiAreNotCopiedUnlessAnApplicationSharesItsUser(t *testing.T) {
	a := accessTo("allow mirror read topic *", "allow guest read topic *", "allow guest read group *",
		"allow etl read topic orders", "allow etl read group etl")
	a.Mirrors = []string{"mirror", "etl"}
	a.Guests = []string{"guest"}
	require.Empty(t, a.sync())
	require.ElementsMatch(t, parseACLs("allow etl read topic orders", "allow etl read group etl"), a.There.ACLs)
}

func TestTailOmitsTheExpiredCopiesOfAnEarlierFeed(t *testing.T) {
	for _, row := range []struct {
		name, host string
		guestEpoch int32
		want       int64
	}{
		{"an aborted return", "abCD", 2, 4},
		{"clients have written since", "abCD", 1, 2},
		{"the host has not truncated its own tail", "abxy", 2, 0},
		{"the local log has other records there", "abCDEXY", 2, 5},
	} {
		a, p := adoptionOf("     FG", row.host, messages.NoEpoch)
		a.guestEpochs = messages.TargetPartition{EarlierEpochs: []int32{row.guestEpoch}}.GuestSpan()
		require.NoError(t, a.With(p.local, p.host, nil))
		require.Equal(t, row.want, a.CopiedEnd(), row.name)
		require.Zero(t, a.SaveFrom, "the copies are still saved, under another reason")
	}
}
