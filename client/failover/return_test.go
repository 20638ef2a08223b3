package failover

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
)

// scriptedReturn reports its states in order, and then repeats the last one.
type scriptedReturn struct {
	states, actions []string
	state           string // the last one reported
}

func (s *scriptedReturn) findClients(_ context.Context, _ []string, watch *activity) ([]string, error) {
	state := sourceState{
		readAt: time.Now(),
		ends:   offsets{{Topic: "t"}: watch.last.ends[messages.TopicPartition{Topic: "t"}]},
	}
	state.committed = map[string]offsets{"g": {{Topic: "t"}: 7}}
	if s.state == "committed" {
		state.committed["g"][messages.TopicPartition{Topic: "t"}]++
	}
	if s.state == "used" {
		state.ends[messages.TopicPartition{Topic: "t"}]++
	}
	return watch.observe(state, time.Now(), pollInterval), nil
}

func (s *scriptedReturn) AuthorizeCluster(context.Context, ...messages.ACLOperation) error {
	if s.states[0] == "forbidden" {
		return messages.ErrClusterNotAuthorized
	}
	return nil
}

func (s *scriptedReturn) Target(_ context.Context, req messages.TargetRequest) (r messages.TargetReport, _ error) {
	state := s.states[min(len(s.actions), len(s.states)-1)]
	s.actions = append(s.actions, strings.TrimSuffix(string(req.Action), "-switchover"))
	r.Target = messages.Target{ID: "1", Address: "a:9092", Phase: messages.TargetFeeding}
	r.Return = &messages.Return{SwitchesOver: state == "verifying", Fenced: state == "draining"}
	r.Partitions = []messages.TargetProgress{{Topic: "t", Failed: state == "failed"}}
	r.Ready = state != "copying"
	r.Verified = r.Ready && state != "reading"
	s.state = state
	switch state {
	case "down":
		return r, io.EOF
	case "risky":
		r.Switchover = messages.SwitchoverPlan{Risks: []string{"no user"}, Waivers: []string{"target-users"}}
	case "aborted":
		r.Phase = messages.TargetRemoved
	case "previous":
		r.ID = "0"
		r.Phase = messages.TargetFinished
	case "finished", "committed":
		r.Phase = messages.TargetFinished
		r.Topics = []messages.TargetTopic{{Name: "t", Stage: messages.TargetReleased}}
	}
	return r, nil
}

func TestSwitchoverFollowsAReturnUntilItHasFinished(t *testing.T) {
	for _, tc := range []struct {
		states, actions, wantErr string
		pausedMillis             *int64
	}{
		{
			"copying ready ready reading ready ready down verifying draining previous finished",
			"plan status plan read-back status plan switchover status", "", new(int64(750)),
		},
		{"ready ready ready verifying finished", "plan read-back plan switchover status", "", new(int64(250))},
		{
			"ready used ready used ready ready finished", "plan read-back status plan status plan switchover",
			"", new(int64(0)),
		},
		{states: "used", actions: "plan read-back status", wantErr: "waiting for:\n  a producer is writing to topic t"},
		{
			states: "ready ready ready committed", actions: "plan read-back plan switchover",
			wantErr: "group g, which had t-0 at 7",
		},
		{states: "reading", actions: "plan read-back status", wantErr: "keeps copying"},
		{states: "finished", actions: "plan"},
		{states: "forbidden", wantErr: "may not move the topics"},
		{states: "declined", actions: "plan", wantErr: "declined"},
		{states: "copying", actions: "plan status", wantErr: "keeps copying. The topics are writable on Kagami."},
		{states: "risky", actions: "plan", wantErr: "kagami waive target-users"},
		{states: "copying ready risky", actions: "plan status plan", wantErr: "no user"},
		{states: "copying failed", actions: "plan status", wantErr: "kagami target remove --target a:9092"},
		{states: "ready ready ready down", actions: "plan read-back plan switchover", wantErr: "writes may be paused"},
		{states: "ready aborted", actions: "plan read-back", wantErr: "was aborted"},
		{states: "verifying", actions: "plan switchover status", wantErr: "as soon as the copy is verified"},
		{states: "draining", actions: "plan switchover status", wantErr: "Writes are paused on both clusters."},
	} {
		synctest.Test(t, func(t *testing.T) {
			script := &scriptedReturn{states: strings.Fields(tc.states)}
			s := returnSwitchover{cluster: script, clock: clock.Wall{}}
			s.findClients = script.findClients
			s.quiet = pollInterval
			s.status.Return = &protection.Return{}
			s.Progress = func(Event) {}
			s.Confirm = func(Plan) error { return map[string]error{"declined": errors.New("declined")}[tc.states] }
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			report, err := s.run(ctx)
			if tc.wantErr == "" {
				require.NoError(t, err, tc.states)
				require.Equal(t, tc.pausedMillis, report.Return.PausedMillis, tc.states)
				hasWaited := strings.Contains(tc.states, "ready")
				require.Equal(t, !hasWaited, slices.Contains(report.Return.Notes, uncheckedCommits), tc.states)
			} else {
				require.ErrorContains(t, err, tc.wantErr, tc.states)
			}
			require.Equal(t, tc.actions, strings.Join(slices.Compact(script.actions), " "), tc.states)
		})
	}
}

func TestSwitchoverNeverGuessesItsDirection(t *testing.T) {
	for _, phase := range []messages.TargetPhase{messages.TargetFeeding, messages.TargetFinished} {
		m := client.MirrorStatus{Topics: []client.TopicStatus{{Name: "mirrored"}}}
		m.Return = &protection.Return{Address: "a:1,a:2", Phase: phase, Topics: []string{"t", "u"}}
		m.Source = "a:3"
		m.Return.ToSource = true
		all := func(string) bool { return true }
		_, err := choosesReturn(m, "", all)
		require.ErrorContains(t, err, "ambiguous")
		for to, want := range map[string]bool{"a:2": true, "a:3": true, "c:1": false, thisCluster: false} {
			returns, err := choosesReturn(m, to, all)
			require.NoError(t, err)
			require.Equal(t, want, returns, to)
		}
		_, err = choosesReturn(m, "a:1", func(topic string) bool { return topic == "t" })
		require.Equal(t, !phase.Ended(), errors.Is(err, ErrWrongDestination), "the topics move together")
	}
}
