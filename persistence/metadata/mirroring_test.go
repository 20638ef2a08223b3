package metadata

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// restoreFromSnapshot applies records to an image with the topic t and the mirror m. It returns the image
// that the encoded records of a snapshot rebuild.
func restoreFromSnapshot(t *testing.T, records func(topic messages.TopicID) []Record) *Image {
	t.Helper()
	base, err := EmptyImage().Apply(0, append(topicRecords("t", 7, 1),
		ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", new("h:1"))))
	require.NoError(t, err)
	topic := *base.New.Topic("t")
	mirror := *base.New.Mirror("m")
	applied, err := base.New.Apply(10, records(topic.ID))
	require.NoError(t, err)
	require.Equal(t, []any{topic, mirror}, []any{*base.New.Topic("t"), *base.New.Mirror("m")}, "an image is immutable")
	var snapshot []Record
	applied.New.emitRecords(func(r Record) {
		decoded, err := readFrame(appendFrame(nil, r))
		require.NoError(t, err)
		snapshot = append(snapshot, decoded)
	})
	restored, err := EmptyImage().Apply(0, snapshot)
	require.NoError(t, err)
	require.Equal(t, applied.New.Topic("t"), restored.New.Topic("t"))
	require.Equal(t, applied.New.Mirror("m"), restored.New.Mirror("m"))
	return restored.New
}

func TestSnapshotKeepsATopicsStart(t *testing.T) {
	for _, start := range []TopicStart{
		{Check: messages.LogStartCheck{
			Missing: messages.MissingRange{Cause: messages.LossHere, To: 7}, ExpiredBelow: map[int32]int64{1: 5},
		}},
		{},
		{SourceID: &messages.TopicID{}},
		{RewoundGroups: messages.RewoundGroups{"g"}},
		{Principal: "User:a", Forced: true, OffsetsPending: 9, LastEpochs: messages.Epochs{-1, 3}},
		{AfterReturn: true, SourceID: &messages.TopicID{8}, Offsets: messages.StartOffsets{0, 70}},
	} {
		image := restoreFromSnapshot(t, func(id messages.TopicID) []Record {
			return []Record{TopicStartRecord(id, start)}
		})
		require.Equal(t, start, image.Topic("t").Start)
	}
}

func TestSnapshotKeepsATopicsConfigSync(t *testing.T) {
	for _, sync := range []ConfigSync{
		{}, {Copied: []string{"a", "b"}}, {Deferred: map[string]string{"c": "1", "d": "2"}},
	} {
		image := restoreFromSnapshot(t, func(id messages.TopicID) []Record {
			return []Record{ConfigSyncRecord(id, sync)}
		})
		require.Equal(t, sync, image.Topic("t").Sync)
	}
}

func TestSnapshotKeepsATopicsStop(t *testing.T) {
	for _, stop := range []messages.TopicStop{{}, {At: 5, Consistent: true}, {Retired: true}} {
		image := restoreFromSnapshot(t, func(id messages.TopicID) []Record {
			return []Record{TopicStopRecord(id, messages.TopicStop{At: 1}), TopicStopRecord(id, stop)}
		})
		require.Equal(t, stop, image.Topic("t").Stop)
	}
}

func TestTopicIsInAReturnUntilThatEnds(t *testing.T) {
	returnOf := func(mirror string, phase messages.TargetPhase) Record {
		return TargetRecord(messages.Target{
			Mirror: mirror, Phase: phase, Return: &messages.Return{}, Topics: []messages.TargetTopic{{Name: "t"}},
		})
	}
	started := returnOf("m", messages.TargetFeeding)
	finished := returnOf("m", messages.TargetFinished)
	for want, records := range map[string][]Record{
		"m": {started},
		"":  {started, finished},
		"a": {started, finished, returnOf("a", messages.TargetFeeding)},
	} {
		require.Equal(t, want,
			restoreFromSnapshot(t, func(messages.TopicID) []Record { return records }).Topic("t").Returning)
	}
}

func TestMirrorKeepsItsStateUntilItIsDeleted(t *testing.T) {
	state := MirrorState{
		Outage: messages.SourceOutage{Since: 5, Error: "refused"}, Started: true, FormerSource: "a",
		Deletions: &messages.AccessDeletions{
			Recent: []messages.AccessDeletion{{NameHash: -3, Credential: true, At: 4}},
			Mass:   messages.MassDeletion{At: 2, ACLs: true},
		},
		Declared: &Declaration{Source: []string{"h:1"}, Exclude: []string{"a", "b"}},
	}
	setSource := func(value *string) Record {
		return ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", value)
	}
	image := restoreFromSnapshot(t, func(messages.TopicID) []Record {
		return []Record{MirrorStateRecord("m", state), setSource(new("h:2"))}
	})
	require.Equal(t, state, image.Mirror("m").State)

	recreated, err := image.Apply(20, []Record{setSource(nil), setSource(new("h:1"))})
	require.NoError(t, err)
	require.Zero(t, recreated.New.Mirror("m").State)
	_, err = image.Apply(20, []Record{MirrorStateRecord("other", state)})
	require.ErrorIs(t, err, ErrBadRecord)
}

func TestMirrorKeepsItsPatternHistoryUntilItIsDeleted(t *testing.T) {
	history := []messages.PatternRequest{
		{Pattern: "-a", Stop: true, WasIncluded: true}, {Pattern: "b"}, {Pattern: "c", Stop: true},
	}
	image := restoreFromSnapshot(t, func(messages.TopicID) []Record {
		return []Record{PatternHistoryRecord("m", history)}
	})
	require.Equal(t, history, image.Mirror("m").History)
	require.Empty(t, mustApply(t, image, []Record{PatternHistoryRecord("m", nil)}).New.Mirror("m").History)
	require.Empty(t, mustApply(t, image, []Record{
		ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", nil),
		ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", new("h:1")),
	}).New.Mirror("m").History)
}

func TestSnapshotKeepsInitialMirrorsThatDoNotExist(t *testing.T) {
	image := restoreFromSnapshot(t, func(messages.TopicID) []Record {
		return []Record{InitialMirrorRecord("z"), InitialMirrorRecord("a")}
	})
	require.Equal(t, []bool{true, false, true}, []bool{
		image.IsInitialMirror("a"), image.IsInitialMirror("m"), image.IsInitialMirror("z"),
	})
}

func TestSnapshotKeepsTheNotesAboutQuarantinedTopics(t *testing.T) {
	kept := QuarantinedTopic{Name: "a", ID: messages.TopicID{7}, CreatedAt: 9, AtMillis: 1, Principal: "User:u"}
	forgotten := QuarantinedTopic{Name: "b", CreatedAt: 3, AtMillis: 2}
	image := restoreFromSnapshot(t, func(messages.TopicID) []Record {
		return []Record{kept.Record(), forgotten.Record(), forgotten.RemovalRecord()}
	})
	require.Equal(t, []QuarantinedTopic{kept}, image.QuarantinedTopics())
}
