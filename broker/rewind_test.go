package broker

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages"
	"kagami/messages/wire"
)

// fakeRewinds has one point, at the time 1000, with the topics "t" and "secret" and the groups "g" and "hidden".
type fakeRewinds struct{}

func (fakeRewinds) Plan(_ context.Context, q messages.RewindRequest) (messages.RewindPlan, error) {
	offsets := map[string][]messages.PartitionOffset{"g": {{Offset: 1}}, "hidden": {{Offset: 2}}}
	plan := messages.RewindPlan{
		At: 1000, Groups: []messages.RewindGroup{{Name: "g"}, {Name: "hidden"}},
		Warnings: []messages.RewindNote{{
			Topics: []string{"secret", "t"}, Groups: []string{"hidden"}, Text: "a warning",
		}},
		Point: &messages.RestorePoint{Topics: map[string]messages.RestoreTopic{
			"t": {Groups: offsets}, "secret": {},
		}},
	}
	if len(q.Keep) > 0 {
		plan.Refusals = []messages.RewindNote{{Topics: []string{"secret"}, Text: "it cannot be kept"}}
	}
	return plan, nil
}

func TestPlanRewindChecksACLsAndRejectsMalformedRequests(t *testing.T) {
	const preview, export = `{"action":"preview","topics":["t"]}`, `{"action":"export","topics":["t"]}`
	for name, tc := range map[string]struct {
		payload string
		denied  Operation
		kind    ResourceKind
		want    *kerr.Error
	}{
		"preview":                 {preview, OpDescribeConfigs, KindTopic, nil},
		"preview of hidden topic": {preview, OpDescribe, KindTopic, kerr.TopicAuthorizationFailed},
		"export without configs":  {export, OpDescribeConfigs, KindTopic, kerr.TopicAuthorizationFailed},
		"hidden group": {
			`{"action":"offsets","group":"g"}`, OpDescribe, KindGroup, kerr.GroupAuthorizationFailed,
		},
		"unknown action": {`{"action":"erase"}`, OpRead, KindTopic, kerr.InvalidRequest},
		"negative time":  {`{"action":"preview","agoMs":-1}`, OpRead, KindTopic, kerr.InvalidRequest},
		"unknown field":  {`{"action":"preview","force":true}`, OpRead, KindTopic, kerr.InvalidRequest},
	} {
		w := newRewindNode(t)
		w.deny = func(_ messages.Requester, op Operation, on Resource) bool {
			return op == tc.denied && on.Kind == tc.kind
		}
		resp := w.dial().call(&wire.PlanRewindRequest{
			MirrorName: "m", Request: []byte(tc.payload),
		}).(*wire.PlanRewindResponse)
		require.Equal(t, tc.want, kerr.TypedErrorForCode(resp.ErrorCode), name)
	}
}

func TestPlanRewindHidesWhatTheClientMayNotDescribe(t *testing.T) {
	w := newRewindNode(t)
	w.deny = func(_ messages.Requester, _ Operation, on Resource) bool {
		return on.Name == "secret" || on.Name == "hidden"
	}
	resp := w.dial().call(&wire.PlanRewindRequest{
		MirrorName: "m", Request: []byte(`{"action":"export","topics":["t"]}`),
	}).(*wire.PlanRewindResponse)
	require.NotRegexp(t, "secret|hidden", string(resp.Plan))
	var plan messages.RewindPlan
	require.NoError(t, json.Unmarshal(resp.Plan, &plan))
	require.Len(t, plan.Warnings, 1)
	require.Contains(t, plan.Point.Topics["t"].Groups, "g")
}

func TestStopThatRewindsNeedsDeleteAndAnAcceptedPlan(t *testing.T) {
	for name, tc := range map[string]struct {
		at     int64
		keep   []string
		denied Operation
		want   *kerr.Error
	}{
		"accepted":       {1000, nil, OpRead, nil},
		"without DELETE": {1000, nil, OpDelete, kerr.TopicAuthorizationFailed},
		"another point":  {2000, nil, OpRead, kerr.InvalidRequest},
		"refused":        {1000, []string{"t"}, OpRead, kerr.InvalidRequest},
	} {
		w := newRewindNode(t)
		w.deny = func(_ messages.Requester, op Operation, _ Resource) bool { return op == tc.denied }
		req := wire.NewPtrStopMirrorTopicsRequest()
		req.MirrorName = "m"
		req.RewindToMs = tc.at
		req.KeepTopics = tc.keep
		req.Topics = append(req.Topics, wire.StopMirrorTopicsRequestTopicData{TopicName: "t"})
		resp := w.dial().call(req).(*wire.StopMirrorTopicsResponse)
		require.Equal(t, tc.want, kerr.TypedErrorForCode(resp.ErrorCode), name)
	}
}

func newRewindNode(t *testing.T) *fakeNode {
	t.Helper()
	w := newFakeNode(t)
	w.createMirror("m", nil)
	w.createTopic("t", 1, map[string]string{"mirror.name": "m"})
	return w
}
