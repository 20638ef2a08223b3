package audit

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// startMillis is the timestamp of the first record in a testDataDir.
var startMillis = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC).UnixMilli()

// testDataDir builds a data directory batch by batch. Timestamps advance by one second per batch.
type testDataDir struct {
	t      *testing.T
	dir    string
	millis int64
	next   map[string]int64 // next offset, by partition directory

	rollAlways bool // start a new segment for every batch
}

func newTestDataDir(t *testing.T) *testDataDir {
	t.Helper()
	return &testDataDir{t: t, dir: t.TempDir(), millis: startMillis, next: map[string]int64{}}
}

const (
	metadataDir = "__cluster_metadata-0"
	stateDir    = "__mirror_state-0"
)

func (d *testDataDir) append(partitionDir string, records ...batch.Record) {
	d.t.Helper()
	for i := range records {
		records[i].Timestamp = d.millis
	}
	d.millis += 1000
	props := batch.Plain()
	props.BaseOffset = d.next[partitionDir]
	if d.rollAlways && d.next[partitionDir] > 0 {
		d.rollSegment(partitionDir)
	}
	d.next[partitionDir] += int64(len(records))
	d.appendBytes(partitionDir, batch.Append(nil, props, records...))
}

func (d *testDataDir) appendBytes(partitionDir string, b []byte) {
	d.t.Helper()
	dir := filepath.Join(d.dir, partitionDir)
	require.NoError(d.t, os.MkdirAll(dir, 0o755))
	segs, err := listSegments(dir)
	require.NoError(d.t, err)
	path := filepath.Join(dir, fmt.Sprintf("%020d.log", d.next[partitionDir]-1))
	if len(segs) > 0 {
		path = segs[len(segs)-1].path
	} else if d.next[partitionDir] > 0 {
		h, err := batch.ParseHeader(b)
		require.NoError(d.t, err)
		path = filepath.Join(dir, fmt.Sprintf("%020d.log", h.BaseOffset))
	}
	file, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	require.NoError(d.t, err)
	_, err = file.Write(b)
	require.NoError(d.t, err)
	require.NoError(d.t, file.Close())
}

// rollSegment starts a new segment.
func (d *testDataDir) rollSegment(partitionDir string) {
	d.t.Helper()
	path := filepath.Join(d.dir, partitionDir, fmt.Sprintf("%020d.log", d.next[partitionDir]))
	require.NoError(d.t, os.WriteFile(path, nil, 0o644))
}

func (d *testDataDir) writeMetadata(by messages.Requester, records ...metadata.Record) {
	d.t.Helper()
	out := make([]batch.Record, len(records))
	for i, r := range records {
		r.SetVersion(r.MaxVersion())
		out[i].Value = wire.AppendMetadataRecord(nil, r)
	}
	out[0].Headers = headers("claim", "1", "principal", by.Principal, "client-id", by.ClientID, "host", by.Host,
		"request-id", by.RequestID)
	d.append(metadataDir, out...)
}

func headers(pairs ...string) []batch.RecordHeader {
	var out []batch.RecordHeader
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			out = append(out, batch.RecordHeader{Key: pairs[i], Value: []byte(pairs[i+1])})
		}
	}
	return out
}

func configRecord(kind messages.ResourceType, name, key, value string) *wire.ConfigRecord {
	r := wire.NewPtrConfigRecord()
	r.ResourceType = int8(kind)
	r.ResourceName = name
	r.Name = key
	r.Value = &value
	return r
}

func withNullValue(r *wire.ConfigRecord) *wire.ConfigRecord {
	r.Value = nil
	return r
}

func mirrorConfig(key, value string) *wire.ConfigRecord {
	return configRecord(messages.ResourceClusterMirror, "m", key, value)
}

func topicRecords(name string, id byte, partitions int32) []metadata.Record {
	t := wire.NewPtrTopicRecord()
	t.Name = name
	t.TopicID = messages.TopicID{15: id}
	out := []metadata.Record{t}
	for i := range partitions {
		p := wire.NewPtrPartitionRecord()
		p.TopicID = t.TopicID
		p.PartitionID = i
		p.Leader = 1
		p.LeaderEpoch = 0
		p.PartitionEpoch = 0
		p.Replicas = []int32{1}
		p.Isr = []int32{1}
		out = append(out, p)
	}
	return out
}

func epochBumpRecord(id byte, partition, epoch int32) *wire.PartitionChangeRecord {
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = messages.TopicID{15: id}
	r.PartitionID = partition
	r.MinLeaderEpoch = epoch
	return r
}

func removeTopicRecord(id byte) *wire.RemoveTopicRecord {
	r := wire.NewPtrRemoveTopicRecord()
	r.TopicID = messages.TopicID{15: id}
	return r
}

func stateKey(mirror string) []byte {
	k := wire.NewMirrorPartitionStateKey()
	k.MirrorName = mirror
	return k.AppendTo(nil)
}

func epochsKey(mirror string) []byte {
	k := wire.NewLastMirrorEpochsKey()
	k.MirrorName = mirror
	return k.AppendTo(nil)
}

// writeState writes a partition state record. pairs are alternating header keys and values.
func (d *testDataDir) writeState(
	mirror, topic string, partition int32, state, previous messages.State, attempt int16, pairs ...string,
) {
	d.t.Helper()
	v := wire.NewMirrorPartitionStateValue()
	v.TopicName = topic
	v.Partition = partition
	v.State = int8(state)
	v.PreviousState = int8(previous)
	v.RetryAttempt = attempt
	d.append(stateDir, batch.Record{Key: stateKey(mirror), Value: v.AppendTo(nil), Headers: headers(pairs...)})
}

// writeLastMirrorEpochs writes the last mirror epochs of all partitions of a topic.
func (d *testDataDir) writeLastMirrorEpochs(mirror, topic string, epochs ...int32) {
	d.t.Helper()
	v := wire.NewLastMirrorEpochsValue()
	t := wire.NewLastMirrorEpochsValueTopicEpochs()
	t.Name = topic
	for i, e := range epochs {
		p := wire.NewLastMirrorEpochsValuePartitionEpoch()
		p.PartitionIndex = int32(i)
		p.LastMirrorEpoch = e
		t.Partitions = append(t.Partitions, p)
	}
	if len(epochs) > 0 {
		v.Topics = append(v.Topics, t)
	}
	d.append(stateDir, batch.Record{
		Key: epochsKey(mirror), Value: v.AppendTo(nil),
		Headers: headers("cause", "stop step 2: last mirror epoch", "principal", "User:node-1"),
	})
}

// writeLifecycle writes the history of mirror "m" from its creation to a failover.
func (d *testDataDir) writeLifecycle() {
	d.t.Helper()
	alice := messages.Requester{Principal: "User:alice", ClientID: "kagami-admin", Host: "10.0.0.7", RequestID: "1-a-1"}
	node := messages.Requester{Principal: "User:node-1"}
	d.writeMetadata(node, topicRecords(messages.MirrorStateTopic, 9, 1)...)
	d.writeMetadata(alice, mirrorConfig("bootstrap.servers", "a1:9092,a2:9092"),
		mirrorConfig("sasl.jaas.config", "s3cret"), mirrorConfig("of.a.newer.build", "s3cret too"))
	d.writeMetadata(node, configRecord(messages.ResourceClusterMirror, "another", "bootstrap.servers", "z:1"))
	alice.RequestID = "1-a-2"
	d.writeMetadata(alice,
		append(topicRecords("t", 1, 2), configRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, "m"))...)
	d.writeMetadata(node, topicRecords("unrelated", 2, 1)...)
	const unknown = messages.StateUnknown
	by := []string{"principal", "User:node-1", "writer", "epoch=0 number=1"}
	with := func(cause string, more ...string) []string {
		return append(append([]string{"cause", cause}, by...), more...)
	}
	d.writeState("m", "t", 0, messages.StateLogTruncation, unknown, 0, with("desired active (start)")...)
	d.writeState("m", "t", 1, messages.StateLogTruncation, unknown, 0, with("desired active (start)")...)
	d.writeState("another", "u", 0, messages.StateMirroring, unknown, 0)
	d.writeState("m", "t", 0, messages.StateFailed, messages.StateLogTruncation, 1,
		with("error (fail-truncation)", "error", "look up last mirror epoch: dial tcp: refused")...)
	d.writeState("m", "t", 0, messages.StateLogTruncation, messages.StateLogTruncation, 1,
		with("retry (retry-truncation)", "error", "look up last mirror epoch: dial tcp: refused")...)
	truncated := []string{"cut", "records=12 bytes=900 from=100 to=112"}
	d.writeState("m", "t", 0, messages.StateMirroring, messages.StateLogTruncation, 1,
		with("aligned (finish-truncation)", truncated...)...)
	d.writeState("m", "t", 0, messages.StateMirroring, unknown, 0, with("healthy", truncated...)...)
	d.writeState("m", "t", 1, messages.StateMirroring, unknown, 0, with("aligned (finish-truncation)")...)
	gap := []string{"gap", fmt.Sprintf("from=5 to=9 at=%d", d.millis)}
	d.writeState("m", "t", 1, messages.StateMirroring, unknown, 0, with("cut or gap", gap...)...)
	d.writeMetadata(node, configRecord(messages.ResourceTopic, "t", "retention.ms", "1000"),
		metadata.ConfigSyncRecord(messages.TopicID{15: 1}, metadata.ConfigSync{Copied: []string{"retention.ms"}}))
	d.writeMetadata(node, epochBumpRecord(1, 0, 10), epochBumpRecord(1, 1, 10))
	bob := messages.Requester{Principal: "User:bob", ClientID: "ops", Host: "10.0.0.8", RequestID: "2-b-9"}
	d.writeMetadata(bob, mirrorConfig("bootstrap.servers", "a3:9092"),
		withNullValue(mirrorConfig("sasl.jaas.config", "")))
	for _, mirrorName := range []string{"m.paused", "m", "m.stopped"} {
		d.writeMetadata(bob, configRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, mirrorName))
	}
	d.rollSegment(stateDir)
	d.writeState("m", "t", 0, messages.StateStopping, unknown, 0, with("desired stopped (stop)", truncated...)...)
	d.writeState("m", "t", 1, messages.StateStopping, unknown, 0, with("desired stopped (stop)", gap...)...)
	d.writeLastMirrorEpochs("m", "t", 5, 7)
	d.writeState("m", "t", 0, messages.StateStopped, unknown, 0,
		with("stop done (finish-stop)", "cut", "records=14 bytes=1000 from=90 to=92")...)
	d.writeState("m", "t", 1, messages.StateStopped, unknown, 0, with("stop done (finish-stop)", gap...)...)
	d.append(stateDir, batch.Record{Key: stateKey("m"), Value: []byte{0, 0, 1}})
}

// writeDeletion deletes the topic and the mirror.
func (d *testDataDir) writeDeletion() {
	d.t.Helper()
	carol := messages.Requester{Principal: "User:carol", RequestID: "3-c-1"}
	d.writeMetadata(carol, removeTopicRecord(1))
	d.writeLastMirrorEpochs("m", "t")
	d.writeState("m", "t", 1, 9, 9, 0) // 9 is not a valid state.
	d.writeMetadata(carol, withNullValue(mirrorConfig("bootstrap.servers", "")),
		withNullValue(mirrorConfig("of.a.newer.build", "")))
	d.append(stateDir, batch.Record{Key: epochsKey("m"), Headers: headers("cause", "mirror deleted")})
	d.append(stateDir, batch.Record{Key: stateKey("m"), Headers: headers("cause", "mirror deleted")})
}

// writeSnapshot writes a metadata snapshot that replaces the log below offset.
func (d *testDataDir) writeSnapshot(offset int64, records ...metadata.Record) {
	d.t.Helper()
	dir := filepath.Join(d.dir, metadataDir)
	require.NoError(d.t, os.MkdirAll(dir, 0o755))
	control := batch.Plain()
	control.Attributes = batch.AttrControl
	b := batch.Append(nil, control, batch.Record{Key: []byte{0, 0, 0, 3}, Value: make([]byte, 11)})
	for _, r := range records {
		r.SetVersion(r.MaxVersion())
		b = append(b, batch.Single(d.millis, nil, wire.AppendMetadataRecord(nil, r))...)
	}
	b = batch.Append(b, control, batch.Record{Key: []byte{0, 0, 0, 4}, Value: make([]byte, 3)})
	require.NoError(d.t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("%020d-%010d.checkpoint", offset, 1)), b, 0o644))
	d.next[metadataDir] = offset
	d.rollSegment(metadataDir)
}
