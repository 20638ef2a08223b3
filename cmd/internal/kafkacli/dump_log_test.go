package kafkacli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/messages/wire"
)

func runDumpLog(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return run(t, func(s Streams) int { return DumpLog(t.Context(), args, s) })
}

func withOffsetAndEpoch(b []byte, base int64, epoch int32) []byte {
	batch.SetOffsetAndEpoch(b, base, epoch)
	return b
}

func stateRecord(state, previous int8, retry int16) []byte {
	v := wire.NewPtrMirrorPartitionStateValue()
	v.TopicName = "my-topic"
	v.State = state
	v.PreviousState = previous
	v.RetryAttempt = retry
	return v.AppendTo(nil)
}

// mirrorStateSegment is a segment of __mirror_state with a record of each kind.
func mirrorStateSegment() []byte {
	key := (&wire.MirrorPartitionStateKey{MirrorName: "my-mirror"}).AppendTo(nil)
	epochs := wire.NewPtrLastMirrorEpochsValue()
	epochs.Topics = []wire.LastMirrorEpochsValueTopicEpochs{{
		Name:       "my-topic",
		Partitions: []wire.LastMirrorEpochsValuePartitionEpoch{{PartitionIndex: 0, LastMirrorEpoch: 5}},
	}}
	var b []byte
	add := func(offset int64, one []byte) { b = append(b, withOffsetAndEpoch(one, offset, 3)...) }
	add(0, batch.Single(1771239071191, key, stateRecord(0, 16, 0)))
	add(1, batch.Single(1771239071200, key, stateRecord(2, 16, 0), batch.RecordHeader{Key: "cause", Value: []byte("x")},
		batch.RecordHeader{Key: "principal"}))
	add(2, batch.Single(1771239071300, (&wire.LastMirrorEpochsKey{MirrorName: "my-mirror"}).AppendTo(nil),
		epochs.AppendTo(nil)))
	add(3, batch.Single(1771239071400, key, nil))
	add(4, batch.Single(1771239071500, []byte{0, 9}, []byte{0, 0}))
	return b
}

func writeFile(t *testing.T, name string, b []byte) string {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o750))
	require.NoError(t, os.WriteFile(name, b, 0o600))
	return name
}

const segmentName = "00000000000000000000.log"

func TestDumpLogDecodesMirrorStateRecords(t *testing.T) {
	dir := t.TempDir()
	file := writeFile(t, filepath.Join(dir, "__mirror_state-12", segmentName), mirrorStateSegment())
	code, out, errs := runDumpLog(t, "--mirror-state-decoder", "--files", file)
	require.Zero(t, code, errs)
	var records []string
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "|") {
			records = append(records, strings.TrimSuffix(line, "\n"))
		}
	}
	require.Empty(t, cmp.Diff([]string{
		`| offset: 0 CreateTime: 1771239071191 keySize: 13 valueSize: 20 sequence: -1 headerKeys: [] key: {"type":"2","data":{"mirrorName":"my-mirror"}} payload: {"version":"0","data":{"topicName":"my-topic","partition":0,"state":0,"previousState":16,"retryAttempt":0}}`,
		`| offset: 1 CreateTime: 1771239071200 keySize: 13 valueSize: 20 sequence: -1 headerKeys: [cause,principal] key: {"type":"2","data":{"mirrorName":"my-mirror"}} payload: {"version":"0","data":{"topicName":"my-topic","partition":0,"state":2,"previousState":16,"retryAttempt":0}}`,
		`| offset: 2 CreateTime: 1771239071300 keySize: 13 valueSize: 24 sequence: -1 headerKeys: [] key: {"type":"1","data":{"mirrorName":"my-mirror"}} payload: {"version":"0","data":{"topics":[{"name":"my-topic","partitions":[{"partitionIndex":0,"lastMirrorEpoch":5}]}]}}`,
		`| offset: 3 CreateTime: 1771239071400 keySize: 13 valueSize: -1 sequence: -1 headerKeys: [] key: {"type":"2","data":{"mirrorName":"my-mirror"}} payload: <DELETE>`,
		`| offset: 4 CreateTime: 1771239071500 keySize: 2 valueSize: 2 sequence: -1 headerKeys: [] key: Unknown record type 9 at offset 4, skipping.`,
	}, records))
}

func TestDumpLogPrintsMirrorStatesAsJSONLines(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "__mirror_state-12", segmentName), mirrorStateSegment())
	code, out, errs := runDumpLog(t, "--format", "json-lines", "--mirror-state-decoder", "--files", dir)
	require.Zero(t, code, errs)
	require.Empty(t, cmp.Diff(strings.Join([]string{
		`{"key":{"type":2,"data":{"mirrorName":"my-mirror"}},"value":{"version":0,"data":{"topicName":"my-topic","partition":0,"state":0,"previousState":16,"retryAttempt":0}}}`,
		`{"key":{"type":2,"data":{"mirrorName":"my-mirror"}},"value":{"version":0,"data":{"topicName":"my-topic","partition":0,"state":2,"previousState":16,"retryAttempt":0}}}`,
		`{"key":{"type":1,"data":{"mirrorName":"my-mirror"}},"value":{"version":0,"data":{"topics":[{"name":"my-topic","partitions":[{"partitionIndex":0,"lastMirrorEpoch":5}]}]}}}`,
		`{"key":{"type":2,"data":{"mirrorName":"my-mirror"}},"value":null}`,
		"",
	}, "\n"), out))
}

func TestDumpLogErrorNamesPathWithNothingToDump(t *testing.T) {
	dir := t.TempDir()
	missing := filepath.Join(dir, segmentName)
	for name, args := range map[string][]string{
		"missing segment":            {"--files", missing},
		"missing directory":          {"--files", filepath.Join(dir, "t-0")},
		"directory without segments": {"--files", dir},
		"no mirror states":           {"--files", dir, "--mirror-state-decoder"},
	} {
		t.Run(name, func(t *testing.T) {
			code, _, errs := runDumpLog(t, args...)
			require.Equal(t, 1, code)
			require.Contains(t, errs, args[1])
		})
	}
}
