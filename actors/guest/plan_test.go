package guest

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/fetch/kraft"
	"kagami/fsm/plan"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
)

// skippingClock moves forward instead of sleeping.
type skippingClock struct {
	clock.Wall
	now time.Time
}

func (c *skippingClock) Now() time.Time { return c.now }

func (c *skippingClock) Sleep(_ context.Context, d time.Duration) error {
	c.now = c.now.Add(d)
	return nil
}

func TestPlanWaitsForTheOffsetsOfANewLeader(t *testing.T) {
	for name, tc := range map[string]struct {
		refusals int
		want     error
	}{
		"catches up":       {refusals: 10},
		"never catches up": {refusals: 1000, want: kerr.OffsetNotAvailable},
	} {
		t.Run(name, func(t *testing.T) {
			kafka, p := planOfFake(t)
			kafka.ControlKey(kmsg.ListOffsets.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				kafka.KeepControl()
				p := kmsg.ListOffsetsResponseTopicPartition{Offset: 7}
				if tc.refusals > 0 {
					tc.refusals--
					p.ErrorCode = kerr.OffsetNotAvailable.Code
				}
				resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
				resp.Topics = []kmsg.ListOffsetsResponseTopic{{
					Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{p},
				}}
				return resp, nil, true
			})

			tp := messages.TopicPartition{Topic: "t"}
			offsets, err := p.Offsets(t.Context(), []kraft.Replica{{TopicPartition: tp}})
			require.ErrorIs(t, err, tc.want)
			require.EqualValues(t, 7, offsets[tp].End)
		})
	}
}

func TestPlanWaitsForGroupsAndDoesNotGuessTheirOffsets(t *testing.T) {
	for name, tc := range map[string]struct {
		fetchCode int16
		want      error
	}{
		"pending":    {},
		"unreadable": {kerr.UnknownServerError.Code, kerr.UnknownServerError},
	} {
		t.Run(name, func(t *testing.T) {
			kafka, p := planOfFake(t)
			loading := 3
			kafka.ControlKey(kmsg.ListGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				kafka.KeepControl()
				resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
				resp.Groups = []kmsg.ListGroupsResponseGroup{{Group: "g", GroupState: "Stable"}}
				loading--
				if loading >= 0 {
					resp.ErrorCode = kerr.CoordinatorLoadInProgress.Code
				}
				return resp, nil, true
			})
			id := kafka.TopicInfo("t").TopicID
			kafka.ControlKey(kmsg.OffsetFetch.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
				unstable := []kmsg.OffsetFetchResponseGroupTopicPartition{{ErrorCode: kerr.UnstableOffsetCommit.Code}}
				resp.Groups = []kmsg.OffsetFetchResponseGroup{{
					Group: "g", ErrorCode: tc.fetchCode,
					Topics: []kmsg.OffsetFetchResponseGroupTopic{{Topic: "t", TopicID: id, Partitions: unstable}},
				}}
				if tc.fetchCode != 0 {
					resp.Groups[0].Topics = nil
				}
				return resp, nil, true
			})
			p.Survey.Topics = []*plan.Topic{{Name: "t"}}

			offsets := []kraft.GroupOffset{{TopicPartition: messages.TopicPartition{Topic: "t"}}}
			require.ErrorIs(t, p.SurveyGroups(t.Context(), []kraft.Group{{Name: "g", Offsets: offsets}}), tc.want)
			require.Equal(t, []plan.Group{{Name: "g", HasMembers: true, Pending: tc.want == nil}}, p.Survey.Groups)
		})
	}
}

func TestNewTopicsAreValidatedInFewRequests(t *testing.T) {
	kafka, p := planOfFake(t)
	var requests atomic.Int32
	kafka.ControlKey(kmsg.CreateTopics.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		kafka.KeepControl()
		requests.Add(1)
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		for _, topic := range req.(*kmsg.CreateTopicsRequest).Topics {
			result := kmsg.CreateTopicsResponseTopic{Topic: topic.Topic}
			if len(topic.Configs) > len(messages.TargetLock()) {
				result.ErrorCode = kerr.InvalidConfig.Code
				result.ErrorMessage = new("Unknown topic config name: new")
			} else if topic.Topic == "7" {
				result.ErrorCode = kerr.PolicyViolation.Code
			}
			resp.Topics = append(resp.Topics, result)
		}
		return resp, nil, true
	})
	var topics []messages.PlannedTopic
	for i := range 1000 {
		name := strconv.Itoa(i)
		topics = append(topics, messages.PlannedTopic{
			Name: name, Partitions: 4, Configs: map[string]string{"new": "1"},
		})
		p.Survey.Topics = append(p.Survey.Topics, &plan.Topic{Name: name})
	}

	require.NoError(t, p.TryTopics(t.Context(), topics))
	require.EqualValues(t, 4, requests.Load())
	for i, found := range p.Survey.Topics {
		require.Equal(t, []string{"new"}, found.Unsupported)
		require.Equal(t, i == 7, found.Err != "")
	}
}

// planOfFake returns a plan whose target is one fake node with the topic t.
func planOfFake(t *testing.T) (*kfake.Cluster, *Plan) {
	t.Helper()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	p := &Plan{
		Service: &Service{Config: Config{Clock: &skippingClock{}}}, Survey: &plan.Survey{}, Hosts: []kraft.Broker{{}},
	}
	configs := map[string]string{config.BootstrapServers: kafka.ListenAddrs()[0]}
	p.Cluster, err = kraft.NewCluster(t.Context(), configs, zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(p.Close)
	p.Controller, err = kraft.NewController(kafka.ListenAddrs(), configs)
	require.NoError(t, err)
	p.View = kraft.NewClusterMetadata(p.Controller, p.Clock, "")
	return kafka, p
}
