package broker

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

func TestReadMetadataLogClampsPageSizeAndChecksACLs(t *testing.T) {
	w := newFakeNode(t)
	c := w.dial()
	req := wire.NewPtrReadMetadataLogRequest()
	req.Offset = 7
	req.MaxBytes = 1 << 30
	w.page = metadata.Page{
		LogStart: 3, End: 9, Snapshot: metadata.SnapshotCursor{Offset: messages.NoOffset}, Batches: []byte{1, 2},
	}
	resp := c.call(req).(*wire.ReadMetadataLogResponse)
	require.Zero(t, resp.ErrorCode)
	require.Equal(t, []int64{3, 9, -1, -1}, []int64{
		resp.LogStart, resp.End, resp.SnapshotOffset, resp.SnapshotPosition,
	})
	require.Equal(t, []byte{1, 2}, resp.Batches)
	require.Equal(t, metadata.PageRequest{
		Offset: 7, Snapshot: metadata.SnapshotCursor{Offset: -1, Epoch: -1}, BytesMax: metadataPageMax,
	}, w.pageRequest)

	req.SnapshotOffset = 5
	req.SnapshotEpoch = 2
	req.SnapshotPosition = 88
	req.Offset = -4
	req.MaxBytes = -1
	w.page.Snapshot = metadata.SnapshotCursor{Offset: 5, Epoch: 2, Position: 99}
	resp = c.call(req).(*wire.ReadMetadataLogResponse)
	require.Equal(t, []int64{5, 2, 99}, []int64{resp.SnapshotOffset, int64(resp.SnapshotEpoch), resp.SnapshotPosition})
	require.Equal(t, metadata.PageRequest{
		Snapshot: metadata.SnapshotCursor{Offset: 5, Epoch: 2, Position: 88}, BytesMax: 1,
	}, w.pageRequest)

	w.pageErr = persistence.ErrOffsetOutOfRange
	require.Equal(t, int16(1), c.call(req).(*wire.ReadMetadataLogResponse).ErrorCode)
	for _, denied := range []Operation{OpDescribe, OpDescribeConfigs} {
		w.deny = func(_ messages.Requester, op Operation, on Resource) bool {
			return op == denied && on.Kind == KindCluster
		}
		require.Equal(t, int16(31), c.call(req).(*wire.ReadMetadataLogResponse).ErrorCode)
	}
}

func TestPlanMirrorStartReturnsPlansForAuthorizedTopics(t *testing.T) {
	w := newFakeNode(t)
	w.createMirror("m", nil)
	c := w.dial()
	req := wire.NewPtrPlanMirrorStartRequest()
	req.MirrorName = "m"
	w.planned = []messages.PlannedStart{
		{Topic: "a", Partition: 0, LogEnd: 10, TruncateTo: 8, Records: 2, Bytes: 200, LastMirrorEpoch: 3, Reason: "r"},
		{
			Topic: "a", Partition: 2, LogEnd: 5, TruncateTo: -1, Records: -1, Bytes: -1, LastMirrorEpoch: -1,
			Reason: "gone", Unknown: true,
		},
		{Topic: "b", LogEnd: -1, Refused: true},
	}
	resp := c.call(req).(*wire.PlanMirrorStartResponse)
	require.Zero(t, resp.ErrorCode)
	require.Empty(t, cmp.Diff([]wire.PlanMirrorStartResponsePlannedTopic{
		{TopicName: "a", Partitions: []wire.PlanMirrorStartResponsePlannedPartition{
			{LogEnd: 10, CutTo: 8, Records: 2, Bytes: 200, LastMirrorEpoch: 3, Reason: "r"},
			{
				PartitionIndex: 2, LogEnd: 5, CutTo: -1, Records: -1, Bytes: -1, LastMirrorEpoch: -1,
				Reason: "gone", Unknown: true,
			},
		}},
		{TopicName: "b", Partitions: []wire.PlanMirrorStartResponsePlannedPartition{{LogEnd: -1, Refused: true}}},
	}, resp.Topics, cmp.Transformer("tags", func(kmsg.Tags) int { return 0 })))
	w.deny = func(_ messages.Requester, _ Operation, on Resource) bool { return on.Name == "a" }
	require.Len(t, c.call(req).(*wire.PlanMirrorStartResponse).Topics, 1, "unauthorized topics are omitted")
	w.deny = func(_ messages.Requester, _ Operation, on Resource) bool { return on.Kind == KindClusterMirror }
	require.Equal(t, wire.CodeClusterMirrorAuthorizationFailed, c.call(req).(*wire.PlanMirrorStartResponse).ErrorCode)
	w.deny = nil
	req.MirrorName = "x"
	require.Equal(t, wire.CodeUnknownClusterMirror, c.call(req).(*wire.PlanMirrorStartResponse).ErrorCode)
	req.MirrorName = "m"
	w.planErr = errors.New("no")
	require.Equal(t, int16(-1), c.call(req).(*wire.PlanMirrorStartResponse).ErrorCode)
}

type fakeQuarantine struct{}

func (fakeQuarantine) List() []messages.QuarantineEntry {
	return []messages.QuarantineEntry{{ID: "1", Topic: "t"}, {ID: "2", Reason: messages.QuarantineDamaged}}
}

func (fakeQuarantine) Read(string, string, quarantine.Cursor, bool) (quarantine.Page, error) {
	return quarantine.Page{Batches: []byte("records")}, nil
}

func (fakeQuarantine) NoteRestore(context.Context, string, int64, messages.Requester) {}

func (fakeQuarantine) Drop(context.Context, string, string, messages.Requester) error { return nil }

func TestQuarantineChecksTheTopicsACLs(t *testing.T) {
	for _, denied := range []Operation{OpDescribe, OpRead, OpDelete} {
		w := newFakeNode(t)
		w.createTopic("t", 1, nil)
		w.deny = func(_ messages.Requester, op Operation, on Resource) bool {
			return op == denied && on == Resource{KindTopic, "t"}
		}
		c := w.dial()
		want := map[Operation]int16{denied: kerr.TopicAuthorizationFailed.Code}
		require.Equal(t, want[OpDescribe],
			c.call(&wire.ListQuarantineRequest{Topic: "t"}).(*wire.ListQuarantineResponse).ErrorCode)
		require.Equal(t, denied == OpDescribe,
			len(c.call(&wire.ListQuarantineRequest{}).(*wire.ListQuarantineResponse).Entries) == 1)
		read := c.call(&wire.ReadQuarantineRequest{Topic: "t", EntryID: "1"}).(*wire.ReadQuarantineResponse)
		require.Equal(t, want[OpRead], read.ErrorCode)
		require.Equal(t, denied == OpRead, len(read.Batches) == 0)
		require.Equal(t, want[OpDelete],
			c.call(&wire.DropQuarantineRequest{Topic: "t", EntryID: "1"}).(*wire.DropQuarantineResponse).ErrorCode)
	}
}

func TestDamagedQuarantineEntryNeedsDescribeOnTheNamedTopicOrTheCluster(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	w.deny = func(_ messages.Requester, _ Operation, on Resource) bool { return on != Resource{KindTopic, "t"} }
	for topic, want := range map[string]int{"t": 2, "": 1, "other": 0} {
		require.Len(t, w.dial().call(&wire.ListQuarantineRequest{Topic: topic}).(*wire.ListQuarantineResponse).Entries,
			want, topic)
	}
}

// fakeTargets returns a report that echoes the request.
type fakeTargets struct{ beforeStop func(mirror string) }

func (f fakeTargets) BeforeStop(_ context.Context, mirror string) {
	if f.beforeStop != nil {
		f.beforeStop(mirror)
	}
}

func (fakeTargets) Handle(
	_ context.Context, who messages.Requester, req messages.TargetRequest,
) (r messages.TargetReport, _ error) {
	r.Mirror = req.Mirror
	r.Principal = who.Principal
	return r, nil
}

func TestManageTargetChecksClusterACLsAndRejectsMalformedRequests(t *testing.T) {
	const status = `{"action":"status","mirror":"m"}`
	forbidden := kerr.ClusterAuthorizationFailed.Code
	invalid := kerr.InvalidRequest.Code
	for name, tc := range map[string]struct {
		payload string
		denied  Operation
		want    int16
	}{
		"status without ALTER":    {status, OpAlter, 0},
		"status without DESCRIBE": {status, OpDescribe, forbidden},
		"plan with ALTER":         {`{"action":"plan","mirror":"m"}`, OpRead, 0},
		"plan without ALTER":      {`{"action":"plan","mirror":"m"}`, OpAlter, forbidden},
		"second action":           {`{"action":"status","Action":"abort"}`, OpAlter, forbidden},
		"unknown field":           {`{"action":"abort","dryRun":true}`, OpRead, invalid},
		"trailing data":           {status + "}", OpRead, invalid},
		"too large":               {status + strings.Repeat(" ", targetRequestBytesMax), OpRead, invalid},
	} {
		w := newFakeNode(t)
		w.deny = func(_ messages.Requester, op Operation, on Resource) bool {
			return op == tc.denied && on.Kind == KindCluster
		}
		resp := w.dial().call(&wire.ManageTargetRequest{Request: []byte(tc.payload)}).(*wire.ManageTargetResponse)
		require.Equal(t, tc.want, resp.ErrorCode, name)
		require.Equal(t, tc.want == 0,
			strings.Contains(string(resp.Report), `"mirror":"m","id":"","phase":"","principal":"User:ANONYMOUS"`), name)
	}
}
