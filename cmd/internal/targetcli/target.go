package targetcli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/actors/target/promote"
	"kagami/cmd/internal/screen"
	"kagami/fetch/kraft"
	"kagami/internal/clock"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// TargetCluster is the Kagami cluster that feeds a target. *client.Client implements it.
type TargetCluster interface {
	Target(ctx context.Context, request messages.TargetRequest) (messages.TargetReport, error)
}

// TargetCommand holds what the subcommands of "kagami target" share. Its methods return the report to print, if there is
// one, even together with an error.
type TargetCommand struct {
	Cluster TargetCluster
	Mirror  string
	// Confirm is called before anything is changed. An error cancels the command.
	Confirm func(question string) error
	Log     io.Writer // receives previews and progress
	Clock   clock.Clock
	All     bool // the reports shorten nothing
}

// TargetReport is the result of a subcommand.
type TargetReport struct {
	messages.TargetReport
	listsPartitions, all bool
	allInSync            bool // a wait has succeeded
}

func (c TargetCommand) logf(format string, args ...any) {
	_, _ = fmt.Fprintf(c.Log, format+"\n", args...)
}

func (c TargetCommand) send(ctx context.Context, action messages.TargetAction, request messages.TargetRequest) (*TargetReport, error) {
	request.Action, request.Mirror = action, c.Mirror
	report, err := c.Cluster.Target(ctx, request)
	if err != nil {
		return nil, err
	}
	return &TargetReport{TargetReport: report, all: c.All}, nil
}

// Plan reports what adding a target would do, and fails if that is refused.
func (c TargetCommand) Plan(ctx context.Context, request messages.TargetRequest) (*TargetReport, error) {
	c.logf("Inspecting the target...")
	plan, err := c.send(ctx, messages.TargetPlan, request)
	if err != nil {
		return nil, err
	}
	return plan, plan.check(messages.TargetRequest{AcceptRisks: plan.RiskKinds(), AcceptDataLoss: true, Reverse: request.Reverse})
}

func (r *TargetReport) check(request messages.TargetRequest) error {
	switch {
	case r.Reversal != nil && request.Reverse == nil:
		return errors.New("the settings lead to the mirror's source, because it has been reversed; give those of the other cluster")
	case len(r.Refusals) > 0 && r.cannotReachFormerSource():
		return errors.New("the former source cannot be inspected, and nothing was changed; while it is down, " +
			"repeat the command with --no-target in place of --target or --target-config, which makes Kagami the standby")
	case len(r.Refusals) > 0 && r.Reversal != nil && !r.Reversal.Done:
		return errors.New("the mirror cannot be reversed, and nothing was changed; resolve the refusals in the plan")
	case len(r.Refusals) > 0 && r.NewSettings:
		return errors.New("the target keeps its settings; resolve the refusals")
	case len(r.Refusals) > 0:
		return errors.New("the target cannot be added, and nothing was changed; resolve the refusals in the plan")
	}
	return checkConsent(r.Verdict, request.AcceptRisks, request.AcceptDataLoss)
}

// cannotReachFormerSource reports whether the plan of a reversal that is due has not even learned its target's cluster ID.
func (r *TargetReport) cannotReachFormerSource() bool {
	isDue := r.Reversal != nil && !r.Reversal.Done && !r.Reversal.Rehearsal
	return isDue && r.Address != "" && r.ClusterID == ""
}

// Add shows the plan, asks for confirmation and adds a target. If the mirror has one, it changes its
// settings and, with setThrottle, its throttle.
func (c TargetCommand) Add(ctx context.Context, request messages.TargetRequest, setThrottle bool) (*TargetReport, error) {
	r, err := c.send(ctx, messages.TargetStatus, messages.TargetRequest{})
	switch {
	case errors.Is(err, kerr.ResourceNotFound), err == nil && r.Phase.Ended():
		return c.addNew(ctx, request)
	case err != nil:
		return nil, err
	case !r.Feeds():
		return r, errors.New("the mirror's previous target is still being removed; see kagami target remove")
	}
	if d := request.Dedicated; d != nil && *d && !r.Dedicated {
		if err := c.Confirm(fmt.Sprintf("Copy the source's ACLs and quotas whole, so that they apply to all topics and users of %s?", escape.OneLine(r.Address))); err != nil {
			return nil, err
		}
	}
	r, err = c.send(ctx, messages.TargetAdd, request)
	switch {
	case err != nil:
		return nil, err
	case r.check(request) != nil:
		return r, r.check(request)
	case r.NewSettings:
		c.logf("The target's settings have been replaced. New settings for its connection pause the copy for about ten seconds. Check kagami status in a minute.")
	case !setThrottle:
		c.logf("The mirror has this target already, and nothing was changed.")
	}
	if setThrottle {
		return c.send(ctx, messages.TargetThrottle, messages.TargetRequest{ThrottleBytes: request.ThrottleBytes})
	}
	return r, nil
}

// Reverse shows the plan, asks for confirmation, and exchanges the mirror's source and target. request.Reverse must be set.
func (c TargetCommand) Reverse(ctx context.Context, request messages.TargetRequest) (*TargetReport, error) {
	return c.addNew(ctx, request)
}

func (c TargetCommand) addNew(ctx context.Context, request messages.TargetRequest) (*TargetReport, error) {
	plan, err := c.Plan(ctx, request)
	if plan != nil && plan.changesNothing(request) { // the request tells a repetition from a mistake
		plan, err = c.send(ctx, messages.TargetAdd, request)
		if err == nil {
			err = plan.check(request)
		}
		return plan, err
	}
	if err == nil {
		err = plan.check(request)
	}
	if err != nil {
		return plan, err
	}
	c.logf("%s", plan)
	if err := c.Confirm(plan.question()); err != nil {
		return nil, err
	}
	for _, a := range plan.Adoptions {
		request.Adopt = append(request.Adopt, a.Name)
	}
	r, err := c.send(ctx, messages.TargetAdd, request)
	switch {
	case err != nil && isTransient(err):
		return nil, fmt.Errorf("%w; the change may have been made, so repeat the command", err)
	case err == nil && r.check(request) != nil:
		return r, errors.Join(errors.New("the clusters have changed since the first plan"), r.check(request))
	}
	return r, err
}

// changesNothing reports whether a plan shows that the mirror has been reversed already, or that its topics have yet to move.
func (r *TargetReport) changesNothing(request messages.TargetRequest) bool {
	return request.Reverse != nil && r.Reversal != nil && (r.Reversal.Rehearsal || r.Reversal.Done && (r.Feeds() || request.Reverse.NoTarget))
}

func (r *TargetReport) question() string {
	var quarantined int64
	for _, a := range r.Adoptions {
		quarantined += a.Quarantined
	}
	switch {
	case r.Address == "":
		return fmt.Sprintf("Mirror %s from now on, with Kagami as the standby?", r.Reversal.Source)
	case len(r.Adoptions) > 0:
		return fmt.Sprintf("Lock %s on %s, move up to %s from there to the quarantine, and feed that cluster from now on?",
			plural.Count(len(r.Adoptions), "topic"), r.Address, plural.Count(quarantined, "record"))
	}
	return fmt.Sprintf("Create %s on %s, and feed that cluster from now on?",
		plural.Count(len(r.Planned), "topic"), r.Address)
}

// Status reports the mirror's latest target with each of its partitions. It returns an error if that has a problem.
func (c TargetCommand) Status(ctx context.Context) (*TargetReport, error) {
	r, err := c.send(ctx, messages.TargetStatus, messages.TargetRequest{})
	if err != nil {
		return nil, err
	}
	r.listsPartitions = true
	if r.Problem != "" {
		return r, errors.New("the target has a problem")
	}
	return r, nil
}

// Remove asks for confirmation, removes the target and waits until that has ended. With force, it ends at once and the target
// is not cleaned up.
func (c TargetCommand) Remove(ctx context.Context, force bool) (*TargetReport, error) {
	r, err := c.send(ctx, messages.TargetStatus, messages.TargetRequest{})
	if err == nil && (r.Feeds() || force && !r.Phase.Ended()) {
		err = c.Confirm(fmt.Sprintf("Remove the target %s? Its locked topics stay locked and lose their copied ACLs, and a failover makes them writable on Kagami instead.", r.Address))
	}
	if err != nil {
		return nil, err
	}
	for shown := ""; !r.Phase.Ended(); {
		switch latest, err := c.send(ctx, messages.TargetRemove, messages.TargetRequest{Force: force}); {
		case err == nil && latest.ID == r.ID:
			r = latest
		case err != nil && ctx.Err() == nil && !isTransient(err) && !errors.Is(err, kerr.ResourceNotFound):
			return nil, err
		}
		if r.Problem != shown && r.Problem != "" {
			shown = r.Problem
			c.logf("  Problem: %s", escape.OneLine(shown))
		}
		if !r.Phase.Ended() && c.Clock.Sleep(ctx, pollInterval) != nil {
			return r, fmt.Errorf("%w; the removal continues on the cluster. If the target will not return, repeat the command with --force", context.Cause(ctx))
		}
	}
	return r, nil
}

// String describes a target or its plan.
func (r *TargetReport) String() string {
	if r.allInSync {
		return fmt.Sprintf("All replicas of the topics of mirror %s are in sync on the target %s.\n", r.Mirror, escape.OneLine(r.Address))
	}
	b := page{all: r.all}
	if r.Reversal != nil && r.Mirror != "" {
		r.writeReversal(&b)
	} else {
		r.writePhase(&b)
	}
	if r.ClusterID != "" {
		b.linef("Target:   %s (cluster %s), %s", r.Address, r.ClusterID, map[bool]string{true: "dedicated to this mirror", false: "shared with other users"}[r.Dedicated])
	}
	if !r.Phase.Ended() && r.ClusterID != "" {
		b.guest(r.Guest, r.GuestAddress, r.Node, r.ThrottleBytes)
	}
	if r.Problem != "" {
		b.linef("Problem:  %s", r.Problem)
	}
	if r.NewSettings && len(r.Refusals)+len(r.Risks) == 0 {
		b.linef("The given settings are new. The target accepts their login, but has yet to connect to the guest with them.")
	}
	if r.Abandoned {
		b.paragraphf("The target was not cleaned up, so broker %d may still be registered and assigned. Unregister it with kafka-cluster.sh, and delete the locked topics.", r.Guest.BrokerID)
	}
	r.writeAdoptions(&b)
	r.writePlanned(&b)
	if r.listsPartitions {
		r.writePartitions(&b)
	}
	leftovers, more := screen.First(r.Leftovers, r.all)
	b.list("These copies of the source's ACLs, quotas and group configs may still be on the target", leftovers)
	if more > 0 {
		b.linef("  and %d more; to list all, run: kagami target status --%s", more, screen.Flag)
	}
	b.findings("Notes", r.Notes)
	b.list("Risks, which need --accept-risks", r.RiskLines())
	b.findings("Losses, which need --accept-data-loss", r.Losses)
	b.findings("Refusals", r.Refusals)
	b.list("Not checked until the refusals are resolved", r.NotChecked)
	return b.String()
}

func (r *TargetReport) writePhase(b *page) {
	switch r.Phase {
	case messages.TargetFeeding:
		b.linef("Mirror %s feeds its target.", r.Mirror)
	case messages.TargetRemoving:
		b.linef("The target of mirror %s is being removed.", r.Mirror)
	case messages.TargetFinished:
		b.linef("The topics of mirror %s have moved to its target, and the guest has left.", r.Mirror)
	case messages.TargetRemoved:
		b.linef("The target of mirror %s has been removed.", r.Mirror)
		b.linef("Topics that have moved there or were promoted stay writable. Any others stay locked until kagami target promote unlocks them.")
	default:
		b.linef("Plan for the target of mirror %s.", r.Mirror)
	}
}

func (r *TargetReport) writeReversal(b *page) {
	source := r.Reversal.Source
	switch {
	case r.Reversal.Rehearsal:
		b.linef("The topics of mirror %s have not moved to %s yet. This plan checks whether it could be reversed afterwards.", r.Mirror, source)
	case r.Reversal.Done && r.Feeds():
		b.linef("Mirror %s copies %s and feeds %s.", r.Mirror, source, r.Address)
	case r.Reversal.Done && r.Address == "":
		b.linef("Mirror %s copies %s, and has no target. A failover makes the topics writable on Kagami.", r.Mirror, source)
	case r.Address == "":
		b.linef("Mirror %s will copy %s.", r.Mirror, source)
	default:
		b.linef("Mirror %s will copy %s and feed %s.", r.Mirror, source, r.Address)
	}
	if selected := r.Reversal.Selected; len(selected) > 0 {
		b.linef("Its patterns also select these topics there, with their ACLs, unless you add --exclude: %s", screen.Names(selected, b.all))
	}
	if !r.Reversal.Done && !r.Reversal.Rehearsal && len(r.Refusals) == 0 {
		b.linef("New writes are not protected until Kagami has rewritten its copy, for which it needs as much disk space again. With less, it copies from the source.")
		b.linef("The old copy stays in the quarantine until it expires or disk space runs low.")
	}
}

func (r *TargetReport) writeAdoptions(b *page) {
	var rows [][]any
	var sum messages.PlannedAdoption
	loss := func(a messages.PlannedAdoption) int64 { return a.Quarantined + screen.If(a.Replaced != "") }
	for _, a := range highestFirst(r.Adoptions, loss) {
		sum.Kept += a.Kept
		sum.Quarantined += a.Quarantined
		sum.ToSend += a.ToSend
		kept, quarantined := fmt.Sprint(a.Kept), fmt.Sprint(a.Quarantined)
		if a.Replaced != "" && a.Kept == 0 {
			kept = "nothing: " + a.Replaced
		}
		if a.NewestAt > 0 {
			quarantined += " (newest " + formatMillis(a.NewestAt) + ")"
		}
		rows = append(rows, []any{a.Name, kept, quarantined, a.ToSend})
	}
	if shortened := b.table("TOPIC-TO-ADOPT OFFSETS-KEPT QUARANTINED TO-SEND", rows); shortened {
		b.linef("In all %d topics: %s kept, %s quarantined, %d to send.",
			len(rows), plural.Count(sum.Kept, "offset"), plural.Count(sum.Quarantined, "record"), sum.ToSend)
	}
}

func (r *TargetReport) writePlanned(b *page) {
	if len(r.Planned)+len(r.Adoptions) == 0 {
		return
	}
	var rows [][]any
	var partitions int32
	for _, t := range r.Planned {
		partitions += t.Partitions
		rows = append(rows, []any{t.Name, t.Partitions, t.ReplicationFactor, b.configs(t.Configs)})
	}
	if shortened := b.table("TOPIC-TO-CREATE PARTITIONS REPLICAS CONFIGS", rows); shortened {
		b.linef("In total, %d topics with %d partitions are created.", len(rows), partitions)
	}
	b.list("Until a switchover or failover makes the target writable", []string{
		"The topics reject writes there." + b.lockConfigs(),
		"The topics cannot be read there, so keep consumers away. kagami verify checks their records.",
		fmt.Sprintf("Broker %d leads their partitions. New topics, configs, group offsets, ACLs and quotas follow.", r.Guest.BrokerID),
	})
}

func (r *TargetReport) writePartitions(b *page) {
	offset := func(n int64) any {
		if n < 0 {
			return "-"
		}
		return n
	}
	var rows [][]any
	shown, more := screen.Worst(r.Partitions, b.all, func(p messages.TargetProgress) []int64 {
		isShort := screen.If(len(p.InSync) < len(p.Hosts))
		return []int64{screen.If(p.Problem != ""), screen.If(len(p.InSync) < p.MinISR), isShort, max(0, p.LocalEnd-p.Copied)}
	})
	for _, p := range shown {
		inSync := "-"
		if p.MinISR > 0 {
			inSync = fmt.Sprintf("%d (needs %d)", len(p.InSync), p.MinISR)
		}
		if p.MinISR > 0 && len(p.InSync) < len(p.Hosts) {
			inSync = fmt.Sprintf("%d of %d (needs %d)", len(p.InSync), len(p.Hosts), p.MinISR)
		}
		tp := messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}
		rows = append(rows, []any{tp, p.State, offset(p.LocalEnd), offset(p.Copied), inSync, formatMillis(p.CompleteAt), p.Problem})
	}
	b.fullTable("PARTITION STATE KAGAMI-END TARGET-END IN-SYNC COMPLETE-UNTIL PROBLEM", rows)
	if more == 0 {
		return
	}
	var problems, underMinISR int64
	states := map[string]int{}
	for _, p := range r.Partitions {
		states[p.State]++
		problems += screen.If(p.Problem != "")
		underMinISR += screen.If(len(p.InSync) < p.MinISR)
	}
	b.linef("%s", screen.More(more, "partition"))
	b.linef("Partitions in total: %s; %d with a problem, %d with too few replicas in sync.", screen.Tally(states), problems, underMinISR)
}

func formatMillis(at int64) string {
	if at == 0 {
		return "-"
	}
	return timefmt.Time(time.UnixMilli(at))
}

// DescribePromotion returns the text that "kagami target promote" prints, with all end offsets.
func DescribePromotion(r *promote.Result) string {
	var b page
	b.linef("%s writable on the target %s.", plural.Phrase(len(r.Ends), "topic is", "topics are"), r.Target)
	var rows [][]any
	for _, topic := range slices.Sorted(maps.Keys(r.Ends)) {
		for partition, end := range r.Ends[topic] {
			rows = append(rows, []any{messages.TopicPartition{Topic: topic, Partition: int32(partition)}, end, formatMillis(r.CompleteAt[topic])})
		}
	}
	b.fullTable("PARTITION END-OFFSET COMPLETE-UNTIL", rows)
	if at := slices.Min(slices.Collect(maps.Values(r.CompleteAt))); at > 0 {
		b.paragraphf("The target has the source's writes until %s. Later ones may be missing.", formatMillis(at))
	}
	b.paragraphf("Consumer groups may repeat work. Transactions can be incomplete; %s aborted, counting each partition.",
		plural.Phrase(r.AbortedTransactions, "open one was", "open ones were"))
	b.linef("New records continue at these offsets. An application that stores offsets outside Kafka skips records if it has read beyond them.")
	b.list("These topics have their earlier records and group offsets, and none of the source's later writes", r.Earlier)
	b.list("The first copy of these topics has not finished, so they may lack any records and group offsets", r.Incomplete)
	b.list("These partitions may lack records that their groups have passed, so check the groups' offsets", r.Unclean)
	b.list("These topics now have the target's defaults for the configs of the lock, so review those and their retention", r.WithoutOriginals)
	var missing []string
	for _, partition := range slices.Sorted(maps.Keys(r.MissingReplicas)) {
		for _, broker := range r.MissingReplicas[partition] {
			missing = append(missing, fmt.Sprintf("%s on broker %d", partition, broker))
		}
	}
	b.list("These replicas are missing, because their brokers were unregistered, so assign others", missing)
	b.list("These partitions have a cordoned broker and still list the guest, so reassign them", r.WithGuest)
	b.list("These topics stay locked, because their first copy has not finished", r.Locked)
	if len(r.EarlyGroups) > 0 {
		b.paragraphf("Warning: these groups had members on the target while the topics rejected writes, and may have skipped work: %s.",
			screen.Names(r.EarlyGroups, true))
	}
	if r.GroupsUnchecked {
		b.paragraphf("Warning: not all groups could be checked. Applications that were already running on the target may have skipped work.")
	}
	if len(r.EarlyGroups) > 0 || r.GroupsUnchecked {
		b.linef("Now %s.", kraft.MembersAdvice)
	}
	return b.String()
}
