// Package targetcli implements "kagami target" and "kagami reverse". Their work is done on the cluster. This package
// sends the operator's requests, waits for their effect and describes the result. It keeps no state, so an interrupted
// command can be repeated.
package targetcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/actors/target/promote"
	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/screen"
	"kagami/fetch/kraft"
	"kagami/internal/clock"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

const pollInterval = 250 * time.Millisecond

// Cluster is the Kagami cluster that feeds a target. *client.Client implements it.
type Cluster interface {
	Target(ctx context.Context, request messages.TargetRequest) (messages.TargetReport, error)
}

// Command holds what the subcommands of "kagami target" share. Its methods return the report to print, if there is
// one, even together with an error.
type Command struct {
	Cluster Cluster
	Mirror  string
	// Selection applies to Status, Wait and Remove.
	Selection Selection
	// Confirm is called before anything is changed. An error cancels the command.
	Confirm func(question string) error
	Log     io.Writer // receives previews and progress
	Clock   clock.Clock
	All     bool // the reports shorten nothing
}

// Report is the result of a subcommand.
type Report struct {
	messages.TargetReport
	// NoChange is the reason, as a clause, if the command has found nothing to change.
	NoChange string
	// Copies means that the command has started a copy, which takes time to catch up.
	Copies bool

	listsPartitions, all bool
	allInSync            bool // a wait has succeeded
}

func (c Command) logf(format string, args ...any) {
	_, _ = fmt.Fprintf(c.Log, format+"\n", args...)
}

func (c Command) send(
	ctx context.Context, action messages.TargetAction, request messages.TargetRequest,
) (*Report, error) {
	request.Action = action
	request.Mirror = c.Mirror
	report, err := c.Cluster.Target(ctx, request)
	if err != nil {
		return nil, err
	}
	report.Mirror = c.Mirror
	return &Report{TargetReport: report, all: c.All}, nil
}

// Plan reports what adding a target would do, and fails if that is refused.
func (c Command) Plan(ctx context.Context, request messages.TargetRequest) (*Report, error) {
	c.logf("Inspecting the target...")
	plan, err := c.send(ctx, messages.TargetPlan, request)
	if err != nil {
		return nil, err
	}
	plan.NoChange = plan.explainNoChange()
	return plan, plan.check(messages.TargetRequest{
		AcceptRisks:    plan.RiskKinds(),
		AcceptDataLoss: true,
		Reverse:        request.Reverse,
	})
}

func (r *Report) check(request messages.TargetRequest) error {
	switch {
	case r.Reversal != nil && request.Reverse == nil:
		return errors.New("the settings lead to the mirror's source, because it has been reversed; " +
			"give those of the other cluster")
	case r.IsReversal(messages.ReversalFailback):
		return errors.New("nothing was changed, because the source is a Kagami cluster; see docs/how-to/failback.md")
	case consentSuffices(r.Verdict):
	case r.Writers && r.Reversal != nil:
		return errors.New("nothing was changed, because clients still use the former source; stop them, " +
			"or run kagami failover --undo if the applications have never left it")
	case len(r.Refusals) > 0 && r.cannotReachFormerSource():
		return errors.New("the former source cannot follow, and nothing was changed; unless you can resolve the " +
			"refusals, repeat the command with --no-target in place of --target or --target-config, " +
			"which makes Kagami the standby")
	case len(r.Refusals) > 0 && r.Reversal != nil && !r.Reversal.Done:
		return errors.New("the mirror cannot be reversed, and nothing was changed; resolve the refusals in the plan")
	case len(r.Refusals) > 0 && r.NewSettings:
		return errors.New("the target keeps its settings; resolve the refusals")
	case len(r.Refusals) > 0:
		return errors.New("the target cannot be added, and nothing was changed; resolve the refusals in the plan")
	}
	return checkConsent(r.Verdict, request.AcceptRisks, request.AcceptDataLoss)
}

// IsReversal reports whether r is the plan or the result of a reversal of that kind.
func (r *Report) IsReversal(kind messages.ReversalKind) bool {
	return r.Reversal != nil && r.Reversal.Kind == kind
}

// cannotReachFormerSource reports whether the plan of a reversal that is due has not even learned its target's cluster
// ID.
func (r *Report) cannotReachFormerSource() bool {
	isDue := r.IsReversal(messages.ReversalSwap) && !r.Reversal.Done && !r.Reversal.Rehearsal
	return isDue && r.Address != "" && r.ClusterID == ""
}

// confirmDedicated asks before a request widens what is copied to the running target r.
func (c Command) confirmDedicated(r *Report, request messages.TargetRequest) error {
	widens := request.Dedicated != nil && *request.Dedicated && !r.Dedicated
	if !widens {
		return nil
	}
	return c.Confirm(
		fmt.Sprintf("Copy the source's ACLs and quotas whole, so that they apply to all topics and users of %s?",
			escape.OneLine(r.Address)))
}

// Add shows the plan, asks for confirmation, and then adds a target or, with request.Reverse, makes the cluster that
// last gave up the topics follow the one that has them. If the right cluster follows already, it only applies the
// options.
func (c Command) Add(ctx context.Context, request messages.TargetRequest) (*Report, error) {
	plan, err := c.Plan(ctx, request)
	if err == nil {
		err = plan.check(request)
	}
	if err != nil {
		return plan, err
	}
	if plan.onlyAdjusts() {
		err = c.confirmDedicated(plan, request)
	} else {
		c.logf("%s", plan)
		err = c.Confirm(plan.question())
	}
	if err != nil {
		return nil, err
	}
	for _, a := range plan.Adoptions {
		request.Adopt = append(request.Adopt, a.Name)
	}
	r, err := c.send(ctx, messages.TargetAdd, request)
	switch {
	case err != nil && client.IsTransient(err):
		return nil, fmt.Errorf("%w; the change may have been made, so repeat the command", err)
	case err != nil:
		return nil, err
	case r.check(request) != nil:
		return r, errors.Join(errors.New("the clusters have changed since the first plan"), r.check(request))
	case r.NewConnection:
		c.logf("The target's settings have been replaced, which pauses the copy for about ten seconds.")
	case r.NewSettings && request.ReplicationFactor > 0:
		c.logf("The options are stored. New topics get %s, and kagami status names the topics that have fewer.",
			plural.Count(r.ReplicationFactor, "replica"))
	case r.NewSettings:
		c.logf("The options are stored.")
	case plan.onlyAdjusts():
		r.NoChange = plan.NoChange
	}
	r.Copies = !plan.onlyAdjusts()
	return r, nil
}

// onlyAdjusts reports whether the plan r neither starts a copy nor replaces a topic.
func (r *Report) onlyAdjusts() bool {
	return r.IsReversal(messages.ReversalNone) || (r.Feeds() && len(r.Replaced) == 0)
}

// explainNoChange returns [Report].NoChange for the plan r.
func (r *Report) explainNoChange() string {
	switch {
	case !r.onlyAdjusts() || r.NewSettings:
		return ""
	case r.Reversal == nil:
		return "the mirror has this target already, with these options"
	case r.Return != nil:
		return r.name() + " is running already, with these options"
	}
	return fmt.Sprintf("the topics accept writes on %s, which %s follows already; only a failover or a switchover "+
		"leaves something to reverse", escape.OneLine(r.Reversal.Source), cmp.Or(r.Reversal.Follower, "Kagami"))
}

func (r *Report) replacementQuestion(topics []string) string {
	return fmt.Sprintf("Move the records that %s has in %s to the quarantine, and replace %s?",
		escape.OneLine(r.Address), messages.ShortList(topics), plural.Word(len(topics), "that topic", "those topics"))
}

func (r *Report) question() string {
	replacement := r.replacementQuestion(slices.Sorted(maps.Keys(r.Replaced)))
	switch {
	case len(r.Replaced) == 0:
		return r.feedQuestion()
	case len(r.Planned)+len(r.Adoptions) == 0:
		return replacement
	}
	return replacement + " " + r.feedQuestion()
}

func (r *Report) feedQuestion() string {
	var quarantined int64
	for _, a := range r.Adoptions {
		quarantined += a.Quarantined
	}
	switch {
	case r.IsReversal(messages.ReversalMirror) && len(r.Adoptions) == 0:
		return fmt.Sprintf("Mirror %s from %s again?", plural.Count(len(r.Reversal.Topics), "topic"), r.Reversal.Source)
	case r.Address == "":
		return fmt.Sprintf("Mirror %s from now on, with Kagami as the standby?", r.Reversal.Source)
	case len(r.Adoptions) > 0:
		return fmt.Sprintf("Lock %s on %s, move up to %s from there to the quarantine, "+
			"and feed that cluster from now on?",
			plural.Count(len(r.Adoptions), "topic"), r.Address, plural.Count(quarantined, "record"))
	}
	return fmt.Sprintf("Create %s on %s, and feed that cluster from now on?",
		plural.Count(len(r.Planned), "topic"), r.Address)
}

// Status reports the selected target with each of its partitions. It returns an error if that has a problem.
func (c Command) Status(ctx context.Context) (*Report, error) {
	r, err := c.find(ctx)
	if err != nil {
		return nil, err
	}
	r.listsPartitions = true
	switch {
	case r.Return != nil && !r.Feeds() && r.Phase != messages.TargetFinished:
		return r, errors.New("the return was aborted")
	case slices.ContainsFunc(r.Partitions, func(p messages.TargetProgress) bool { return p.Failed }):
		return r, fmt.Errorf("the return cannot finish, because partitions have failed; to abort it, run: "+
			"kagami target remove --target %s", escape.OneLine(r.Address))
	case r.Problem != "":
		return r, errors.New("the target has a problem")
	}
	return r, nil
}

// Remove asks for confirmation, removes the target and waits until that has ended. With force, it ends at once and the
// target is not cleaned up.
func (c Command) Remove(ctx context.Context, force bool) (*Report, error) {
	r, err := c.find(ctx)
	if err == nil {
		err = c.Selection.checkCovers(r)
	}
	isRunning := err == nil && !r.Phase.Ended()
	if isRunning && (r.Feeds() || force) {
		err = c.Confirm(r.removalQuestion(force))
	}
	if err != nil {
		return nil, err
	}
	if !isRunning {
		r.NoChange = r.name() + " has ended already"
	}
	for shown := ""; !r.Phase.Ended(); {
		switch latest, err := c.send(ctx, messages.TargetRemove, messages.TargetRequest{
			Force:  force,
			Return: r.Return != nil,
		}); {
		case err == nil && latest.ID == r.ID:
			r = latest
		case err == nil, ctx.Err() != nil:
		case !client.IsTransient(err) && !errors.Is(err, kerr.ResourceNotFound):
			return nil, err
		}
		if r.Problem != shown && r.Problem != "" {
			shown = r.Problem
			c.logf("  Problem: %s", escape.OneLine(shown))
		}
		if !r.Phase.Ended() && c.Clock.Sleep(ctx, pollInterval) != nil {
			return r, fmt.Errorf("%w; the removal continues on the cluster. If the target will not return, "+
				"repeat the command with --force", context.Cause(ctx))
		}
	}
	if r.Return != nil && r.Phase == messages.TargetFinished {
		return r, errors.New("the return has finished and cannot be aborted; for the next step, run: kagami status")
	}
	return r, nil
}

func (r *Report) removalQuestion(force bool) string {
	switch {
	case r.Return == nil:
		return fmt.Sprintf("Remove the target %s? Its locked topics stay locked and lose their copied ACLs, "+
			"and a failover makes them writable on Kagami instead.", r.Address)
	case force:
		return "End " + r.name() + " without cleaning up there? Its topics stay locked until you repair them."
	case r.Step() == messages.ReturnReleasing:
		return "Abort " + r.name() + "? It may have accepted writes, so the topics still move there."
	}
	return "Abort " + r.name() + ", and keep the topics on Kagami? Those with a partial copy stay locked there."
}

// String describes a target or its plan.
func (r *Report) String() string {
	if r.allInSync {
		return fmt.Sprintf("All replicas of the topics of mirror %s are in sync on the target %s.\n",
			r.Mirror, escape.OneLine(r.Address))
	}
	b := page{all: r.all}
	if r.Reversal != nil {
		r.writeReversal(&b)
	} else {
		r.writePhase(&b)
	}
	if r.ClusterID != "" && r.Return != nil {
		b.linef("Target:   %s (cluster %s)", r.Address, r.ClusterID)
	} else if r.ClusterID != "" {
		b.linef("Target:   %s (cluster %s), %s", r.Address, r.ClusterID,
			map[bool]string{true: "dedicated to this mirror", false: "shared with other users"}[r.Dedicated])
	}
	if !r.Phase.Ended() && r.ClusterID != "" {
		b.guest(r.Guest, r.GuestAddress, r.Node, r.ThrottleBytes)
	}
	if r.Problem != "" {
		b.linef("Problem:  %s", r.Problem)
	}
	if r.NewConnection && len(r.Refusals)+len(r.Risks) == 0 {
		b.linef("The given settings are new. The target accepts their login, but has yet to connect to the " +
			"guest with them.")
	}
	if r.isEndedReturn() && r.Reversal == nil {
		r.writeHoldings(&b)
	} else if r.Abandoned && r.Return == nil {
		b.paragraphf("The target was not cleaned up, so broker %d may still be registered and assigned. "+
			"Unregister it with kafka-cluster.sh, and delete the locked topics.", r.Guest.BrokerID)
	}
	r.writeAdoptions(&b)
	r.writePlanned(&b)
	if r.listsPartitions && !r.isEndedReturn() {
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

func (r *Report) writePhase(b *page) {
	if r.Return != nil {
		state := string(r.Phase)
		if r.Feeds() {
			state = string(r.Step())
		}
		if r.Ready && state == string(messages.ReturnCopying) {
			state = "ready to switch over"
		}
		b.linef("The return of mirror %s is %s. %s", r.Mirror, state, failover.DescribeWrites(r.Target))
		return
	}
	switch r.Phase {
	case messages.TargetFeeding:
		b.linef("Mirror %s feeds its target.", r.Mirror)
	case messages.TargetRemoving:
		b.linef("The target of mirror %s is being removed.", r.Mirror)
	case messages.TargetFinished:
		b.linef("The topics of mirror %s have moved to its target, and the guest has left.", r.Mirror)
	case messages.TargetRemoved:
		b.linef("The target of mirror %s has been removed.", r.Mirror)
		b.linef("Topics that have moved there or were promoted stay writable. " +
			"Any others stay locked until kagami target promote unlocks them.")
	default:
		b.linef("Plan for the target of mirror %s.", r.Mirror)
	}
}

func (r *Report) writeReversal(b *page) {
	source := cmp.Or(r.Reversal.Source, "Kagami")
	follower := cmp.Or(r.Reversal.Follower, "Kagami")
	switch {
	case r.IsReversal(messages.ReversalFailback):
		b.linef("The source of mirror %s, %s, is Kagami too. After a failover, it follows this cluster like this:",
			r.Mirror, follower)
	case r.Reversal.Source == "" && !r.Reversal.Rehearsal, r.IsReversal(messages.ReversalMirror):
		follows := "will follow"
		if r.Reversal.Done {
			follows = "follows"
		}
		b.linef("Writes stay on %s, and %s %s it for these topics of mirror %s: %s",
			source, follower, follows, r.Mirror, screen.Names(r.Reversal.Topics, b.all))
	case r.Reversal.Rehearsal:
		b.linef("The topics of mirror %s have not moved to %s yet. "+
			"This plan checks whether it could be reversed afterwards.", r.Mirror, source)
	case r.Reversal.Done && r.Feeds():
		b.linef("Mirror %s copies %s and feeds %s.", r.Mirror, source, r.Address)
	case r.Reversal.Done && r.Address == "":
		b.linef("Mirror %s copies %s, and has no target. A failover makes the topics writable on Kagami.",
			r.Mirror, source)
	case r.Address == "":
		b.linef("Mirror %s will copy %s.", r.Mirror, source)
	default:
		b.linef("Mirror %s will copy %s and feed %s.", r.Mirror, source, r.Address)
	}
	if selected := r.Reversal.Selected; len(selected) > 0 {
		b.linef("Its patterns also select these topics there, with their ACLs, unless you add --exclude: %s",
			screen.Names(selected, b.all))
	}
	isDue := !r.Reversal.Done && !r.Reversal.Rehearsal
	if r.IsReversal(messages.ReversalSwap) && isDue && len(r.Refusals) == 0 {
		b.linef("New writes are not protected until Kagami has rewritten its copy, for which it needs as much disk " +
			"space again. With less, it copies from the source.")
		b.linef("The old copy stays in the quarantine until it expires or disk space runs low.")
	}
}

func (r *Report) writeAdoptions(b *page) {
	var rows [][]any
	var sum messages.PlannedAdoption
	loss := func(a messages.PlannedAdoption) int64 { return a.Quarantined + screen.If(a.Replaced != "") }
	for _, a := range highestFirst(r.Adoptions, loss) {
		sum.Kept += a.Kept
		sum.Quarantined += a.Quarantined
		sum.ToSend += a.ToSend
		kept := fmt.Sprint(a.Kept)
		quarantined := fmt.Sprint(a.Quarantined)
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

func (r *Report) writePlanned(b *page) {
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
	if r.Return != nil {
		r.writeReturnPlan(b)
		return
	}
	b.list("Until a switchover or failover makes the target writable", []string{
		"The topics reject writes there." + b.lockConfigs(),
		"The topics cannot be read there, so keep consumers away. kagami verify checks their records.",
		fmt.Sprintf("Broker %d leads their partitions. New topics, configs, group offsets, ACLs and quotas follow.",
			r.Guest.BrokerID),
	})
}

func (r *Report) writePartitions(b *page) {
	offset := func(n int64) any {
		if n < 0 {
			return "-"
		}
		return n
	}
	var rows [][]any
	shown, more := screen.Worst(r.Partitions, b.all, func(p messages.TargetProgress) []int64 {
		isShort := screen.If(len(p.InSync) < len(p.Hosts))
		return []int64{
			screen.If(p.Failed) + screen.If(p.Problem != ""), screen.If(len(p.InSync) < p.MinISR), isShort,
			max(0, p.LocalEnd-p.Copied),
		}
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
		rows = append(rows, []any{
			tp, p.State, offset(p.LocalEnd), offset(p.Copied), inSync, formatMillis(p.CompleteAt), p.Problem,
		})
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
	b.linef("Partitions in total: %s; %d with a problem, %d with too few replicas in sync.",
		screen.Tally(states), problems, underMinISR)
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
			rows = append(rows, []any{
				messages.TopicPartition{Topic: topic, Partition: int32(partition)}, end,
				formatMillis(r.CompleteAt[topic]),
			})
		}
	}
	b.fullTable("PARTITION END-OFFSET COMPLETE-UNTIL", rows)
	counted := maps.Clone(r.CompleteAt)
	if len(r.Deleted) < len(counted) {
		for _, topic := range r.Deleted {
			delete(counted, topic)
		}
	}
	if at := slices.Min(slices.Collect(maps.Values(counted))); at > 0 {
		b.paragraphf("The target has the source's writes until %s. Later ones may be missing.", formatMillis(at))
	}
	b.paragraphf("Consumer groups may repeat work. Transactions can be incomplete; "+
		"%s aborted, counting each partition.",
		plural.Phrase(r.AbortedTransactions, "open one was", "open ones were"))
	b.linef("New records continue at these offsets. An application that stores offsets outside Kafka skips records " +
		"if it has read beyond them.")
	b.list("The source had deleted these topics earlier, so they are complete only until their own times", r.Deleted)
	b.list("These topics have their earlier records and group offsets, and none of the source's later writes",
		r.Earlier)
	b.list("The first copy of these topics has not finished, so they may lack any records and group offsets",
		r.Incomplete)
	b.list("These partitions may lack records that their groups have passed, so check the groups' offsets", r.Unclean)
	b.list("These topics now have the target's defaults for the configs of the lock, "+
		"so review those and their retention", r.WithoutOriginals)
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
		b.paragraphf("Warning: these groups had members on the target while the topics rejected writes, "+
			"and may have skipped work: %s.",
			screen.Names(r.EarlyGroups, true))
	}
	if r.GroupsUnchecked {
		b.paragraphf("Warning: not all groups could be checked. Applications that were already running on the target " +
			"may have skipped work.")
	}
	if len(r.EarlyGroups) > 0 || r.GroupsUnchecked {
		b.linef("Now %s.", kraft.MembersAdvice)
	}
	return b.String()
}
