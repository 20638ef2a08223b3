package targetcli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/actors/target/promote"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
)

// response is a scripted result of one request.
type response struct {
	messages.HandbackReport
	err error
}

// script returns its responses in order, and then repeats the last one.
type script struct {
	responses []response
	requests  []messages.HandbackRequest
	log       strings.Builder
	declined  error
}

func (s *script) Handback(_ context.Context, request messages.HandbackRequest) (messages.HandbackReport, error) {
	r := s.responses[min(len(s.requests), len(s.responses)-1)]
	s.requests = append(s.requests, request)
	return r.HandbackReport, r.err
}

func (s *script) command() Command {
	return Command{Cluster: s, Mirror: "m", Log: &s.log, Clock: clock.Wall{}, Confirm: func(string) error { return s.declined }}
}

// actions returns the requested actions, without consecutive repetitions.
func (s *script) actions() string {
	var actions []string
	for _, r := range s.requests {
		actions = append(actions, string(r.Action))
	}
	return strings.Join(slices.Compact(actions), " ")
}

func failure(code *kerr.Error) response { return response{err: wire.ErrorForCode(code.Code, "")} }

// inPhase returns a handback of one partition, whose logs diverge at offset 100.
func inPhase(phase messages.HandbackPhase, changes ...func(*response)) response {
	var r response
	r.Handback = messages.Handback{
		Mirror: "m", ID: "1", Phase: phase, Target: "kafka:9092", TargetClusterID: "K",
		Guest:    messages.Guest{BrokerID: 1000, Listener: "INTERNAL", Protocol: "SSL"},
		Topics:   []messages.HandbackTopic{{Name: "t", Partitions: 1, MirrorBack: true, Restore: map[string]*string{"min.insync.replicas": new("2")}}},
		Released: phase == messages.HandbackReleasing || phase == messages.HandbackFinished,
	}
	r.Node = messages.NoNode
	r.Partitions = []messages.HandbackProgress{{State: messages.PartitionServing, LocalEnd: 300, Copied: 100, HandbackPartition: messages.HandbackPartition{
		Replicas: []int32{2, 1}, End: messages.NoOffset, TargetPartition: messages.TargetPartition{
			Topic: "t", Lineage: []messages.EpochStart{{Epoch: 7, Start: 100}}, Divergence: messages.Divergence{TargetEnd: 120, SaveFrom: 100, CopyFrom: 100},
		},
	}}}
	for _, change := range changes {
		change(&r)
	}
	return r
}

func copied(offset, end int64) response {
	return inPhase(messages.HandbackCopying, func(r *response) { r.Partitions[0].Copied, r.Partitions[0].LocalEnd = offset, end })
}

func withFailedPartition(r *response) {
	r.Partitions[0].State, r.Partitions[0].Error = messages.PartitionFailed, "the copy differs"
}

func withProblem(r *response) { r.Problem = "the controller is unreachable" }

func TestCommandsSendRequestsUntilTheGoalIsReached(t *testing.T) {
	start := func(o StartOptions) func(Command, context.Context) (*Report, error) {
		return func(c Command, ctx context.Context) (*Report, error) { return c.Start(ctx, o) }
	}
	abort := func(force bool) func(Command, context.Context) (*Report, error) {
		return func(c Command, ctx context.Context) (*Report, error) { return c.Abort(ctx, force) }
	}
	none, down, plan := failure(kerr.ResourceNotFound), response{err: io.EOF}, inPhase("")
	risky, refused := inPhase("", func(r *response) { r.Risks = []messages.PlanRisk{{Kind: "r"}} }), inPhase("", func(r *response) { r.Refusals = []string{"r"} })
	mirrored := inPhase("", func(r *response) { r.Mirrored = []string{"t"} })
	planOnly := func(c Command, ctx context.Context) (*Report, error) { return c.Plan(ctx, messages.HandbackRequest{}) }
	preparing, copying, draining := inPhase(messages.HandbackPreparing), inPhase(messages.HandbackCopying), inPhase(messages.HandbackDraining)
	finished, aborting, aborted := inPhase(messages.HandbackFinished), inPhase(messages.HandbackAborting, withFailedPartition), inPhase(messages.HandbackAborted)
	previous, failed := inPhase(messages.HandbackAborted, func(r *response) { r.ID = "0" }), inPhase(messages.HandbackCopying, withFailedPartition)
	accept := StartOptions{NoWait: true, Request: messages.HandbackRequest{AcceptRisks: []string{"r"}}}
	for name, tc := range map[string]struct {
		run              func(Command, context.Context) (*Report, error)
		responses        []response
		actions, wantErr string
	}{
		"start under load":      {start(StartOptions{}), []response{none, plan, preparing, previous, none, down, copied(200, 400), copied(300, 500)}, "status plan start status", ""},
		"start with risks":      {start(StartOptions{}), []response{none, risky}, "status plan", "--accept-risks r"},
		"start accepting risks": {start(accept), []response{aborted, risky, preparing}, "status plan start", ""},
		"start refused":         {start(accept), []response{none, refused}, "status plan", "refusals"},
		"plan before failover":  {planOnly, []response{mirrored}, "plan", ""},
		"start before failover": {start(accept), []response{none, mirrored}, "status plan", "refusals"},
		"start refused late":    {start(accept), []response{none, plan, refused}, "status plan start", "refusals"},
		"start unconfirmed":     {start(accept), []response{none, plan, down}, "status plan start", "may have started"},
		"start again":           {start(StartOptions{}), []response{copying, copied(300, 300)}, "status", ""},
		"start never caught up": {start(StartOptions{}), []response{copying}, "status", "continues on the cluster in phase COPYING. The topics are writable on Kagami."},
		"start fails":           {start(StartOptions{}), []response{copying, failed}, "status", "run kagami handback abort"},
		"throttle":              {start(StartOptions{SetThrottle: true}), []response{copying}, "status throttle", ""},
		"finish":                {Command.Finish, []response{preparing, preparing, copying, down, draining, finished}, "status finish status", ""},
		"finish again":          {Command.Finish, []response{finished}, "status", ""},
		"finish outdated":       {Command.Finish, []response{inPhase(messages.HandbackFinished, withProblem)}, "status", "run kagami handback start first"},
		"finish stuck":          {Command.Finish, []response{draining}, "status", "Writes are paused on both clusters."},
		"finish without Kagami": {Command.Finish, []response{copying, down}, "status finish", "writes may be paused"},
		"finish forbidden":      {Command.Finish, []response{copying, failure(kerr.ClusterAuthorizationFailed)}, "status finish", "uthorization"},
		"finish aborted":        {Command.Finish, []response{draining, aborted}, "status", "is ABORTED"},
		"abort":                 {abort(false), []response{failed, down, aborting, aborted}, "status abort status", ""},
		"force a stuck abort":   {abort(true), []response{aborting, aborted}, "status abort", ""},
		"abort too late":        {abort(false), []response{finished}, "status", "cannot be aborted"},
		"status running":        {Command.Status, []response{copying}, "status", ""},
		"status finished":       {Command.Status, []response{finished}, "status", ""},
		"status with problem":   {Command.Status, []response{inPhase(messages.HandbackCopying, withProblem)}, "status", "problem"},
		"status with failure":   {Command.Status, []response{failed}, "status", "failed"},
		"status aborted":        {Command.Status, []response{aborted}, "status", "ABORTED"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &script{responses: tc.responses}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				_, err := tc.run(s.command(), ctx)
				if tc.wantErr == "" {
					require.NoError(t, err)
					require.GreaterOrEqual(t, len(s.requests), len(s.responses), "the command returned early")
				} else {
					require.ErrorContains(t, err, tc.wantErr)
				}
				require.Equal(t, tc.actions, s.actions())
			})
		})
	}
}

func TestDeclinedConfirmationChangesNothing(t *testing.T) {
	s := &script{responses: []response{failure(kerr.ResourceNotFound), inPhase(""), inPhase(messages.HandbackCopying)}, declined: errors.New("no")}
	_, startErr := s.command().Start(t.Context(), StartOptions{})
	_, finishErr := s.command().Finish(t.Context())
	_, abortErr := s.command().Abort(t.Context(), false)
	require.Equal(t, []error{s.declined, s.declined, s.declined}, []error{startErr, finishErr, abortErr})
	require.Equal(t, "status plan status", s.actions())
}

func TestStartKeepsWaitingForTheBacklogOfALongCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{responses: append(slices.Repeat([]response{copied(100, 300)}, 100), copied(300, 900), copied(400, 900), copied(900, 910))}
		r, err := s.command().Start(t.Context(), StartOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 900, r.Partitions[0].Copied)
	})
}

func TestFinishShowsProblemsAndMeasuresThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{responses: []response{
			inPhase(messages.HandbackCopying), inPhase(messages.HandbackVerifying), inPhase(messages.HandbackVerifying),
			inPhase(messages.HandbackDraining, withProblem), inPhase(messages.HandbackReleasing), inPhase(messages.HandbackFinished),
		}}
		r, err := s.command().Finish(t.Context())
		require.NoError(t, err)
		require.Contains(t, s.log.String(), "Problem: the controller is unreachable")
		require.Contains(t, r.String(), "Writes were paused for at most 0.8s.")
	})
}

func TestReportsDescribeTheTarget(t *testing.T) {
	untouched := func(r *response) { r.Partitions[0].Lineage = nil }
	aborted := func(r *response) {
		r.Partitions[0].End, r.Topics[0].LeftLocked = 150, true
	}
	abandoned := func(r *response) { r.Abandoned = true }
	manyPartitions := func(r *response) {
		r.Partitions = slices.Repeat(r.Partitions, 30)
		r.Partitions[29].Partition, r.Partitions[29].State, r.Partitions[29].Error = 29, messages.PartitionFailed, "bad\x1b[0m"
	}
	const restore = "t compression.type=(unset), max.message.bytes=(unset), min.insync.replicas=2, unclean.leader.election.enable=(unset)"
	for i, tc := range []struct {
		response
		want   []string
		absent string
	}{
		{inPhase(""), []string{"t-0 100-119 (20) 100-119 (20) 100-299 (200)", "RESTORE t min.insync.replicas=2 After", "Kagami mirrors the topics from the target."}, "TOPIC-TO-CREATE"},
		{inPhase("", func(r *response) { r.Partitions[0].CopyFrom, r.Partitions[0].LocalStart = 0, 50 }), []string{"t-0 0-119 (120) 100-119 (20) 50-299 (250)"}, "Risks"},
		{inPhase(messages.HandbackCopying, manyPartitions), []string{"1 partition has failed", "DETAIL t-29 FAILED 100 200 bad [0m", "and 25 more", "1 FAILED"}, "\x1b"},
		{inPhase(messages.HandbackAborted, aborted), []string{"writable on Kagami", "t-0 its original records below offset 100, then Kagami's records below offset 150", "remain locked", "may otherwise skip work", restore}, "clean-up"},
		{inPhase(messages.HandbackAborted, manyPartitions), []string{"has changed 30 partitions", "handback status --show-all"}, "t-29"},
		{inPhase(messages.HandbackAborted, func(r *response) { r.Partitions[0].Unchanged = true }), []string{"unchanged"}, "locked"},
		{inPhase(messages.HandbackAborted, untouched), []string{"unchanged"}, "locked"},
		{inPhase(messages.HandbackAborted, aborted, func(r *response) { r.Partitions[0].Unverified = true }), []string{"then records that may differ"}, "Kagami's records"},
		{inPhase(messages.HandbackAborted, untouched, func(r *response) { r.Partitions[0].Missing = true }), []string{"t-0 nothing"}, "unchanged"},
		{inPhase(messages.HandbackAborted, abandoned), []string{"unknown part"}, "150"},
		{inPhase(messages.HandbackReleasing, func(r *response) { r.Unlocked = true }), []string{"writable on the target"}, "paused"},
		{inPhase(messages.HandbackAborted, func(r *response) { r.Released = true }), []string{"writable on the target"}, "locked"},
		{inPhase(messages.HandbackAborted, untouched, abandoned), []string{"Broker 1000", "#clean-up-without-kagami", "t-0 [2,1]", restore}, "have their original"},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			text := strings.Join(strings.Fields((&Report{HandbackReport: tc.HandbackReport}).String()), " ")
			for _, want := range tc.want {
				require.Contains(t, text, want)
			}
			require.NotContains(t, text, tc.absent)
		})
	}
}

func TestLongPlanShowsWhatMatters(t *testing.T) {
	var r TargetReport
	configs := map[string]string{"cleanup.policy": "compact", "retention.bytes": "-1"}
	for i := range 1000 {
		name := strings.Repeat("t", 1+i%20)
		r.Planned = append(r.Planned, messages.PlannedTopic{Name: name, Partitions: 3, Configs: configs})
		r.Adoptions = append(r.Adoptions, messages.PlannedAdoption{Name: name, Quarantined: int64(i)})
		r.Losses = append(r.Losses, fmt.Sprintf("up to %d records of %s are only on the target", i, name))
	}
	r.Losses = append(r.Losses, "the quarantine is disabled")
	short := r.String()
	require.Regexp(t, `(?s)TO-SEND\nt+ +0 +999 .*499500 records quarantined.*=compact\n.*3000 partitions.*998 more.*is disabled`, short)
	require.Less(t, strings.Count(short, "\n"), 35, short)
	r.all = true
	require.Equal(t, 1000, strings.Count(r.String(), "retention.bytes=-1"))
	require.Equal(t, 1000, strings.Count(r.String(), "only on the target"))
}

func TestReversalSuggestsNoTargetOnlyWhileTheFormerSourceIsDown(t *testing.T) {
	var plan TargetReport
	plan.Address = "a:9092"
	plan.Refusals = []string{"refused"}
	plan.Reversal = &messages.ReversalReport{}
	request := messages.TargetRequest{Reverse: &messages.ReverseOptions{}}
	require.ErrorContains(t, plan.check(request), "--no-target")
	plan.ClusterID = "a"
	require.ErrorContains(t, plan.check(request), "resolve the refusals")
}

func TestPromotionNamesTheGroupsThatStartedEarly(t *testing.T) {
	r := &promote.Result{CompleteAt: map[string]int64{"t": 1}}
	require.NotContains(t, DescribePromotion(r), "skipped work")
	r.EarlyGroups = []string{"a", "b"}
	require.Contains(t, DescribePromotion(r), "may have skipped work: a, b.\nNow stop those applications")
	r.GroupsUnchecked = true
	require.Contains(t, DescribePromotion(r), "not all groups could be checked")
}
