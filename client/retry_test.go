package client

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/messages/wire/wiretest"
)

// The first response is lost, and the retry gets an error such as "already paused". The client must
// treat that error as success only if the topic is in the requested mirror and state.
func TestRetryAfterLostResponseSucceeds(t *testing.T) {
	start := func(ctx context.Context, c *Client) (TopicResults, error) {
		return c.StartMirrorTopics(ctx, "m", []string{"a", "b", "c"}, StartOptions{})
	}
	pause := func(ctx context.Context, c *Client) (TopicResults, error) {
		return c.PauseMirrorTopics(ctx, "m", []string{"a", "b", "c"})
	}
	resume := func(ctx context.Context, c *Client) (TopicResults, error) {
		return c.ResumeMirrorTopics(ctx, "m", []string{"a", "b", "c"})
	}
	for _, tc := range []struct {
		name string
		key  int16
		code int16
		now  map[string]string // Each topic's mirror.name config, as the fake cluster reports it.
		lost int               // The number of responses to drop.
		do   func(context.Context, *Client) (TopicResults, error)
		want []string // The accepted topics.
	}{
		{
			"start", wire.KeyStartMirrorTopics, wire.CodeTopicAlreadyInClusterMirror,
			map[string]string{"a": "m", "b": "n", "c": "m.paused"}, 1, start, []string{"a"},
		},
		{
			"start, three responses lost", wire.KeyStartMirrorTopics, wire.CodeTopicAlreadyInClusterMirror,
			map[string]string{"a": "m", "b": "m", "c": "m"}, 3, start, []string{"a", "b", "c"},
		},
		{
			"pause", wire.KeyPauseMirrorTopics, wire.CodeMirrorTopicAlreadyPaused,
			map[string]string{"a": "m.paused", "b": "m", "c": ""}, 1, pause, []string{"a"},
		},
		{
			"resume", wire.KeyResumeMirrorTopics, wire.CodeMirrorTopicNotPaused,
			map[string]string{"a": "m", "b": "m.stopped", "c": ""}, 1, resume, []string{"a"},
		},
		{
			"nothing was lost", wire.KeyStartMirrorTopics, wire.CodeTopicAlreadyInClusterMirror,
			map[string]string{"a": "m", "b": "m", "c": "m"}, 0, start, nil,
		},
		{
			"unrelated error", wire.KeyStartMirrorTopics, 42,
			map[string]string{"a": "m", "b": "m", "c": "m"}, 1, start, nil,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			// Keep the real backoff. An immediate retry can waste an attempt on the connection that is closing.
			cluster, cl := newFakeClusterAndClient(t, 1)
			for _, name := range []string{"a", "b", "c"} {
				cluster.SetTopic(name, wiretest.Topic{Leaders: []int32{0}})
			}
			serveMirrorNames(cluster, tc.now)
			cluster.Handle(tc.key, func(int32, kmsg.Request) kmsg.Response {
				if len(cluster.Requests(tc.key)) <= tc.lost {
					return nil
				}
				var topics []wire.StartMirrorTopicsResponseTopicResult
				for _, name := range []string{"a", "b", "c"} {
					topics = append(topics, wire.StartMirrorTopicsResponseTopicResult{Name: name, ErrorCode: tc.code})
				}
				switch tc.key {
				case wire.KeyPauseMirrorTopics:
					resp := wire.NewPtrPauseMirrorTopicsResponse()
					for _, r := range topics {
						resp.Topics = append(resp.Topics, wire.PauseMirrorTopicsResponseTopicResult{
							Name: r.Name, ErrorCode: r.ErrorCode,
						})
					}
					return resp
				case wire.KeyResumeMirrorTopics:
					resp := wire.NewPtrResumeMirrorTopicsResponse()
					for _, r := range topics {
						resp.Topics = append(resp.Topics, wire.ResumeMirrorTopicsResponseTopicResult{
							Name: r.Name, ErrorCode: r.ErrorCode,
						})
					}
					return resp
				}
				resp := wire.NewPtrStartMirrorTopicsResponse()
				resp.Topics = topics
				return resp
			})
			results, err := tc.do(t.Context(), cl)
			require.NoError(t, err)
			require.Equal(t, tc.want, results.Accepted())
			require.Len(t, cluster.Requests(tc.key), tc.lost+1)
		})
	}
}

func TestRequestSkipsUnreachableNode(t *testing.T) {
	cluster, _ := newFakeClusterAndClient(t, 1)
	cl, err := New(kgo.SeedBrokers("127.0.0.1:1", cluster.Addr(0)))
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	cl.clock = &instantClock{}
	cluster.Handle(wire.KeyStopMirrorTopics, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrStopMirrorTopicsResponse()
		resp.Topics = []wire.StopMirrorTopicsResponseTopicResult{{Name: "a"}}
		return resp
	})
	results, err := cl.StopMirrorTopics(t.Context(), "m", []string{"a"})
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, results.Accepted())
	none, err := New(kgo.SeedBrokers("127.0.0.1:1"))
	require.NoError(t, err)
	t.Cleanup(none.Close)
	none.clock = &instantClock{}
	_, err = none.StopMirrorTopics(t.Context(), "m", []string{"a"})
	require.ErrorContains(t, err, "127.0.0.1:1")
	require.False(t, mayHaveArrived(err))
	require.True(t, mayHaveArrived(messages.ErrTimedOut))
}
