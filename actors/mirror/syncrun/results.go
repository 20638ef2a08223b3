package syncrun

import (
	"fmt"
	"sync/atomic"
	"time"

	"kagami/fsm/protection"
)

// failingAfter is how long a task must keep failing before the status reports it. The restart of a source broker takes
// less.
const failingAfter = 2 * time.Minute

// checkedTask says what a task contributes to the list of checks.
type checkedTask struct {
	task  Task
	check protection.Check
	kind  protection.Kind // of the finding that the task keeps failing; a note if managed clusters may fail it for good
	// awaited is set for a task that can find risks. Its check counts as pending until the task succeeds, or until the
	// status reports that it keeps failing.
	awaited bool
}

var checkedTasks = []checkedTask{
	{task: TopicConfigs, check: protection.CheckRecords, kind: protection.KindConfigsUnsynced},
	{task: Permissions, check: protection.CheckRecords, kind: protection.KindUnchecked, awaited: true},
	{task: Permissions, check: protection.CheckOffsets, awaited: true},
	{task: Permissions, check: protection.CheckTransactions, awaited: true},
	{task: Users, check: protection.CheckUsers, kind: protection.KindUsersUnchecked, awaited: true},
	{task: ACLs, check: protection.CheckACLs, kind: protection.KindACLUnsynced, awaited: true},
	{task: Quotas, check: protection.CheckSettings, kind: protection.KindSettingsUnsynced},
	{task: GroupConfigs, check: protection.CheckSettings, kind: protection.KindSettingsUnsynced},
	{task: BrokerSettings, check: protection.CheckSettings, kind: protection.KindSettingsUnsynced, awaited: true},
}

// Results remembers how the tasks of a mirror's passes have ended. One pass at a time records them, and anyone may read
// them.
type Results struct {
	byTask [taskCount]atomic.Pointer[result] // nil until the task has ended once
	// Begun and Ended count the passes.
	Begun, Ended atomic.Int64
}

type result struct {
	succeeded    bool      // at some time
	failingSince time.Time // zero after a success
	reported     error     // set once the task has failed for failingAfter
}

// Record stores the end of a task.
func (r *Results) Record(task Task, err error, now time.Time) {
	next := result{succeeded: true}
	if err != nil {
		next = result{failingSince: now}
		if last := r.byTask[task].Load(); last != nil {
			next.succeeded = last.succeeded
			if !last.failingSince.IsZero() {
				next.failingSince = last.failingSince
			}
		}
		if now.Sub(next.failingSince) >= failingAfter {
			next.reported = err
		}
	}
	r.byTask[task].Store(&next)
}

// Reset forgets all results, because they are about another connection or may be outdated.
func (r *Results) Reset() {
	for i := range r.byTask {
		r.byTask[i].Store(nil)
	}
}

// Pending returns the checks that have not run, possibly with repetitions.
func (r *Results) Pending() (checks []protection.Check) {
	for _, t := range checkedTasks {
		last := r.byTask[t.task].Load()
		hasOutcome := last != nil && (last.succeeded || last.reported != nil)
		if last == nil || (t.awaited && !hasOutcome) {
			checks = append(checks, t.check)
		}
	}
	return checks
}

// Findings describes the tasks that keep failing. It omits the refusals, which [Run.RecordRefusal] reports at once.
func (r *Results) Findings() (found []protection.Finding) {
	for _, t := range checkedTasks {
		last := r.byTask[t.task].Load()
		keepsFailing := last != nil && last.reported != nil
		if !keepsFailing || t.kind == "" || Refusal(last.reported) != "" {
			continue
		}
		problem := fmt.Sprintf("reading or copying the source's %s keeps failing", t.task)
		found = append(found, protection.Finding{
			Kind: t.kind, Risk: t.kind.CanBeRisk(), Since: last.failingSince,
			Text:        fmt.Sprintf("%s: %.500v", problem, last.reported),
			GenericText: problem + "; the node's log has the reason",
		})
	}
	return found
}
