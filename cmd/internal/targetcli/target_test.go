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

var errNone = wire.ErrorForCode(kerr.ResourceNotFound.Code, "")

// response is a scripted result of one request.
type response struct {
	messages.TargetReport
	err error
}

// script returns its responses in order, and then repeats the last one.
type script struct {
	responses []response
	requests  []string // the actions, with an asterisk if they are for the return
}

func (s *script) Target(_ context.Context, request messages.TargetRequest) (messages.TargetReport, error) {
	r := s.responses[min(len(s.requests), len(s.responses)-1)]
	s.requests = append(s.requests, string(request.Action)+map[bool]string{true: "*"}[request.Return])
	return r.TargetReport, r.err
}

// inPhase returns a return of one partition, whose logs diverge at offset 100.
func inPhase(phase messages.TargetPhase, changes ...func(*response)) (r response) {
	r.Target = messages.Target{
		Mirror: "m", ID: "1", Phase: phase, Address: "a:9092", ClusterID: "K", Return: &messages.Return{},
		Guest:   messages.Guest{BrokerID: 1000, Listener: "INTERNAL", Protocol: "SSL"},
		Topics:  []messages.TargetTopic{{Name: "t"}},
		Adopted: []messages.AdoptedTopic{{Name: "t", Replaced: map[string]string{"min.insync.replicas": "2"}}},
	}
	r.Partitions = []messages.TargetProgress{{Topic: "t", State: "SERVING", LocalEnd: 300, Copied: 100}}
	r.Partitions[0].Stored = messages.TargetPartition{
		Replicas: []int32{2, 1}, Lineage: []messages.EpochStart{{Epoch: 7, Start: 100}},
		Divergence: messages.Divergence{TargetEnd: 120, SaveFrom: 100, CopyFrom: 100},
	}
	if phase == "" {
		r.Reversal = &messages.ReversalReport{Kind: messages.ReversalReturn, Follower: "a:9092", Topics: []string{"t"}}
		r.Adoptions = []messages.PlannedAdoption{{Name: "t", Kept: 100, Quarantined: 20, ToSend: 200}}
	}
	for _, change := range changes {
		change(&r)
	}
	return r
}

func standing(r *response) {
	r.Return = nil
	r.Address = "c:9092"
	r.Topics = []messages.TargetTopic{{Name: "u"}, {Name: "v"}}
}

func TestCommandsSendRequestsUntilTheGoalIsReached(t *testing.T) {
	type action = func(Command, context.Context) (*Report, error)
	reverse := func(risks ...string) action {
		request := messages.TargetRequest{Reverse: &messages.ReverseOptions{}, AcceptRisks: risks}
		return func(c Command, ctx context.Context) (*Report, error) { return c.Add(ctx, request) }
	}
	remove := func(address string, topics ...string) action {
		return func(c Command, ctx context.Context) (*Report, error) {
			c.Selection.Address = address
			if topics != nil {
				c.Selection.Topics, _ = messages.CompilePatterns(topics)
			}
			return c.Remove(ctx, false)
		}
	}
	declined := func(run action) action {
		return func(c Command, ctx context.Context) (*Report, error) {
			c.Confirm = func(string) error { return errors.New("declined") }
			return run(c, ctx)
		}
	}
	const feeding, found = messages.TargetFeeding, "status status*"
	var (
		none     = response{err: errNone}
		down     = response{err: io.EOF}
		plan     = inPhase("")
		risky    = inPhase("", func(r *response) { r.Risks = []messages.PlanRisk{{Kind: "r"}} })
		refused  = inPhase("", func(r *response) { r.Refusals = []string{"r"} })
		failback = inPhase("", func(r *response) { r.Reversal.Kind = messages.ReversalFailback })
		already  = inPhase(feeding, func(r *response) {
			r.Reversal = &messages.ReversalReport{Kind: messages.ReversalNone, Done: true}
		})
		copying  = inPhase(feeding)
		fed      = inPhase(feeding, standing)
		failed   = inPhase(feeding, func(r *response) { r.Partitions[0].Failed = true })
		stuck    = inPhase(feeding, func(r *response) { r.Problem = "unreachable" })
		finished = inPhase(messages.TargetFinished)
		removed  = inPhase(messages.TargetRemoved)
	)
	for name, tc := range map[string]struct {
		run               action
		responses         []response
		requests, wantErr string
	}{
		"start":                 {reverse(), []response{plan, copying}, "plan add", ""},
		"start with risks":      {reverse(), []response{risky}, "plan", "--accept-risks r"},
		"start accepting risks": {reverse("r"), []response{risky, copying}, "plan add", ""},
		"start refused":         {reverse(), []response{refused}, "plan", "refusals"},
		"start refused late":    {reverse(), []response{plan, refused}, "plan add", "refusals"},
		"start unconfirmed":     {reverse(), []response{plan, down}, "plan add", "repeat the command"},
		"start declined":        {declined(reverse()), []response{plan}, "plan", "declined"},
		"start again":           {declined(reverse()), []response{already}, "plan add", ""},
		"failback":              {reverse(), []response{failback}, "plan", "failback.md"},
		"abort":                 {remove(""), []response{none, failed, down, removed}, found + " remove* remove*", ""},
		"abort declined":        {declined(remove("")), []response{none, copying}, found, "declined"},
		"abort too late":        {remove(""), []response{none, finished}, found, "cannot be aborted"},
		"ambiguous":             {remove(""), []response{fed, copying}, found, "--target or --topics"},
		"return by topic":       {remove("", "t"), []response{fed, copying, removed}, found + " remove*", ""},
		"return by topic again": {remove("", "t"), []response{fed, removed}, found, ""},
		"standing by address":   {remove("c:9092"), []response{fed, copying, removed}, found + " remove", ""},
		"only some topics":      {remove("", "u"), []response{fed, copying}, found, "also has v"},
		"another address":       {remove("d:9092"), []response{fed, none}, found, "only the target c:9092"},
		"status running":        {Command.Status, []response{none, copying}, found, ""},
		"status finished":       {Command.Status, []response{none, finished}, found, ""},
		"status with problem":   {Command.Status, []response{none, stuck}, found, "problem"},
		"status with failure":   {Command.Status, []response{none, failed}, found, "remove --target a:9092"},
		"status aborted":        {Command.Status, []response{none, removed}, found, "aborted"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &script{responses: tc.responses}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			c := Command{Cluster: s, Log: io.Discard, Clock: clock.Wall{}, Confirm: func(string) error { return nil }}
			_, err := tc.run(c, ctx)
			if tc.wantErr == "" {
				require.NoError(t, err, name)
			} else {
				require.ErrorContains(t, err, tc.wantErr, name)
			}
			require.Equal(t, tc.requests, strings.Join(s.requests, " "), name)
		})
	}
}

func TestReportsDescribeAReturn(t *testing.T) {
	holding := func(h messages.Holding) func(*response) {
		return func(r *response) { r.Partitions[0].Stored.Holding = h }
	}
	locked := func(r *response) { r.Return.LeftLocked = []string{"t"} }
	abandoned := func(r *response) { r.Abandoned = true }
	released := func(r *response) { r.Topics[0].Stage = messages.TargetReleased }
	many := func(r *response) {
		r.Partitions = slices.Repeat(r.Partitions, 30)
		r.Partitions[29] = messages.TargetProgress{Topic: "t", Partition: 29, State: "FAILED", Problem: "bad\x1b[0m"}
	}
	const removed, restore = messages.TargetRemoved, `max.message.bytes=\(unset\).*min.insync.replicas=2`
	for _, tc := range []struct {
		response
		want, absent string
	}{
		{
			inPhase(""),
			"on Kagami, and a:9092 will follow.*t 100 20 200.*pause on Kagami.*RESTORE t min.insync.replicas=2",
			"CREATE",
		},
		{inPhase(messages.TargetFeeding, many), "COPYING.*writable on Kagami.*t-29 FAILED.*1 FAILED", "\x1b"},
		{inPhase(messages.TargetFeeding, released), "writable on the target", "paused"},
		{inPhase(removed, locked, holding(messages.Holding{End: 150, HasEnd: true})),
			"writable on Kagami.*100, then Kagami's records below offset 150.*remain locked.*skip work.*" + restore,
			"clean-up"},
		{inPhase(removed, many), "has changed 29 partitions.*target status --show-all", "t-29"},
		{inPhase(removed, holding(messages.Holding{Unchanged: true})), "unchanged", "locked"},
		{
			inPhase(removed, holding(messages.Holding{End: 150, HasEnd: true, Unverified: true})), "may differ",
			"Kagami's records",
		},
		{inPhase(removed, holding(messages.Holding{Missing: true})), "t-0 nothing", "unchanged"},
		{inPhase(removed, released), "writable on the target", "locked"},
		{
			inPhase(removed, abandoned), `unknown part.*Broker 1000.*#clean-up-without-kagami.*t-0 \[2,1\].*` + restore,
			"have their",
		},
	} {
		text := (&Report{TargetReport: tc.TargetReport, listsPartitions: tc.Phase != ""}).String()
		require.Regexp(t, tc.want, strings.Join(strings.Fields(text), " "))
		require.NotContains(t, text, tc.absent)
	}
}

func TestLongPlanShowsWhatMatters(t *testing.T) {
	var r Report
	configs := map[string]string{"cleanup.policy": "compact", "retention.bytes": "-1"}
	for i := range 1000 {
		name := strings.Repeat("t", 1+i%20)
		r.Planned = append(r.Planned, messages.PlannedTopic{Name: name, Partitions: 3, Configs: configs})
		r.Adoptions = append(r.Adoptions, messages.PlannedAdoption{Name: name, Quarantined: int64(i)})
		r.Losses = append(r.Losses, fmt.Sprintf("up to %d records of %s are only on the target", i, name))
	}
	r.Losses = append(r.Losses, "the quarantine is disabled")
	short := r.String()
	require.Regexp(t,
		`(?s)TO-SEND\nt+ +0 +999 .*499500 records quarantined.*=compact\n.*3000 partitions.*998 more.*is disabled`,
		short)
	require.Less(t, strings.Count(short, "\n"), 35, short)
	r.all = true
	require.Equal(t, 1000, strings.Count(r.String(), "retention.bytes=-1"))
	require.Equal(t, 1000, strings.Count(r.String(), "only on the target"))
}

func TestReversalSuggestsNoTargetOnlyWhileTheFormerSourceIsDown(t *testing.T) {
	var plan Report
	plan.Address = "a:9092"
	plan.Refusals = []string{"refused"}
	plan.Reversal = &messages.ReversalReport{Kind: messages.ReversalSwap}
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
