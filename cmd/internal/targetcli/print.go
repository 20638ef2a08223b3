package targetcli

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/dustin/go-humanize"

	"kagami/cmd/internal/screen"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// offsets is a range of offsets that excludes its end.
type offsets struct{ from, to int64 }

func (o offsets) size() int64 { return max(0, o.to-o.from) }

func (o offsets) String() string {
	switch {
	case o.to == messages.NoOffset:
		return "unknown"
	case o.size() == 0:
		return "-"
	}
	return fmt.Sprintf("%d-%d (%d)", o.from, o.to-1, o.size())
}

// copyRange returns the local offsets at or above from.
func copyRange(p messages.HandbackProgress, from int64) offsets {
	return offsets{max(from, p.LocalStart), p.LocalEnd}
}

func savedRange(p messages.HandbackProgress) offsets {
	return offsets{max(p.SaveFrom, p.TargetStart), p.TargetEnd}
}

// page builds the text of a report. It removes control characters, because much of the text comes
// from the target.
type page struct {
	strings.Builder
	all bool // shorten nothing
}

func (b *page) linef(format string, args ...any) {
	_, _ = fmt.Fprintln(b, escape.OneLine(fmt.Sprintf(format, args...)))
}

// paragraphf is linef after an empty line.
func (b *page) paragraphf(format string, args ...any) {
	b.linef("")
	b.linef(format, args...)
}

// list writes a title and all items, or nothing if items is empty.
func (b *page) list(title string, items []string) {
	if len(items) > 0 {
		b.paragraphf("%s:", title)
	}
	for _, item := range items {
		b.linef("  %s", item)
	}
}

// particulars matches the names and numbers in which a plan's findings of one kind differ.
var particulars = regexp.MustCompile(`\b(topic|group|records? of|writ(e|ing) to) \S+|\S*\d\S*`)

// findings is like list, but shortens what is repeated for many topics or groups.
func (b *page) findings(title string, items []string) {
	kind := func(item string) string { return particulars.ReplaceAllString(item, "") }
	b.list(title, screen.Fold(items, b.all, kind, func(rest []string) string { return screen.More(len(rest), "such finding") }))
}

// table is like fullTable, but writes only the first rows of a long table. It reports whether it has left some out.
func (b *page) table(header string, rows [][]any) bool {
	rows, more := screen.First(rows, b.all)
	b.fullTable(header, rows)
	if more > 0 {
		b.linef("%s", screen.More(more, "row"))
	}
	return more > 0
}

// fullTable writes nothing if rows is empty. header has the column names, separated by spaces.
func (b *page) fullTable(header string, rows [][]any) {
	if len(rows) == 0 {
		return
	}
	w := tabwriter.NewWriter(b, 0, 4, 2, ' ', 0)
	_, _ = fmt.Fprintf(w, "\n%s\n", strings.ReplaceAll(header, " ", "\t"))
	for _, row := range rows {
		var cells []string
		for _, cell := range row {
			cells = append(cells, escape.OneLine(fmt.Sprint(cell)))
		}
		_, _ = fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	_ = w.Flush() // a strings.Builder never fails
}

// String describes a plan, or a handback in any phase.
func (r *Report) String() string {
	b := page{all: r.all}
	if r.Phase == "" {
		r.writePlan(&b)
	} else {
		r.writeStatus(&b)
	}
	r.writeDifferences(&b)
	b.findings("Notes", r.Notes)
	b.list("Risks, which start accepts only with --accept-risks", r.RiskLines())
	b.findings("Losses, which start accepts only with --accept-data-loss", r.Losses)
	b.findings("Refusals, which prevent the handback", r.Refusals)
	b.list("Not checked until the refusals are resolved", r.NotChecked)
	if len(r.Mirrored) > 0 && len(r.Refusals) == 0 {
		r.writeReadiness(&b)
	}
	return b.String()
}

// writeReadiness concludes a plan without refusals whose topics have not all failed over.
func (r *Report) writeReadiness(b *page) {
	condition := ""
	if len(r.Risks)+len(r.Losses) > 0 {
		condition = ", if you accept the risks"
	}
	b.paragraphf("Ready: a handback would be possible after a failover%s.", condition)
	if len(r.Mirrored) == len(r.Topics) {
		b.linef("Nothing has failed over, so there is nothing to hand back now. Nothing was changed.")
		return
	}
	b.linef("%d of the topics, such as %s, %s not failed over. To hand back the others now, select them with --topics.",
		len(r.Mirrored), r.Mirrored[0], plural.Word(len(r.Mirrored), "has", "have"))
}

// writeDifferences lists the configs and ACLs that differ, beginning with the undecided and the harmful ones.
func (r *Report) writeDifferences(b *page) {
	var configs, acls [][]any
	kept := map[string]int{}
	rank := func(d messages.HandbackDifference) int64 { return 2*screen.If(d.Keep == "") + screen.If(d.Harm != "") }
	for _, d := range highestFirst(r.Differences, rank) {
		if d.Keep == "" {
			kept["undecided"]++
		} else {
			kept["decided"]++
		}
		if d.Harm != "" {
			kept["with possible harm"]++
		}
		keep, harm := cmp.Or(d.Keep, "UNDECIDED"), cmp.Or(d.Harm, "-")
		if d.ACL == "" {
			configs = append(configs, []any{d.Name, cmp.Or(d.Kagami, `""`), cmp.Or(d.Target, `""`), keep, harm})
		} else {
			acls = append(acls, []any{d.Name, d.ACL, d.Kagami, d.Target, keep, harm})
		}
	}
	moreConfigs := b.table("DIFFERENCE KAGAMI TARGET KEEP HARM", configs)
	moreACLs := b.table("DIFFERENCE ACL KAGAMI TARGET KEEP HARM", acls)
	if moreConfigs || moreACLs {
		b.linef("Differences in total: %s.", screen.Tally(kept))
	}
}

func (r *Report) writeTarget(b *page) {
	if r.TargetClusterID != "" {
		b.linef("Target:   %s (cluster %s)", r.Target, r.TargetClusterID)
	}
	if !r.Phase.Ended() {
		b.guest(r.Guest, r.GuestAddress, r.Node, r.ThrottleBytes)
	}
}

// guest describes a guest, unless its plan has not got that far.
func (b *page) guest(g messages.Guest, address string, node messages.NodeID, throttle int64) {
	if g.Listener == "" {
		return
	}
	guest := fmt.Sprintf("broker %d on listener %s (%s)", g.BrokerID, g.Listener, strings.TrimSpace(g.Protocol+" "+g.Mechanism))
	if address != "" {
		guest += " at " + address
	}
	if node != messages.NoNode {
		guest += fmt.Sprintf(", run by node %d", node)
	}
	b.linef("Guest:    %s", guest)
	if throttle > 0 {
		b.linef("Throttle: %s/s", humanize.IBytes(uint64(throttle)))
	} else {
		b.linef("Throttle: none")
	}
}

func (r *Report) writePlan(b *page) {
	if r.Guest.BrokerID == 0 && len(r.Partitions) == 0 { // the target was refused before anything was planned
		return
	}
	b.linef("Plan for the handback of mirror %s: %s, %s.",
		r.Mirror, plural.Count(len(r.Topics), "topic"), plural.Count(len(r.Partitions), "partition"))
	r.writeTarget(b)
	if len(r.Partitions) == 0 {
		return
	}
	var rows [][]any
	var truncated, saved, copied int64
	for _, p := range highestFirst(r.Partitions, func(p messages.HandbackProgress) int64 { return savedRange(p).size() }) {
		if _, mirrored := slices.BinarySearch(r.Mirrored, p.Topic); mirrored {
			continue // what is truncated and copied depends on the failover
		}
		truncate, save, send := offsets{max(p.CopyFrom, p.TargetStart), p.TargetEnd}, savedRange(p), copyRange(p, p.CopyFrom)
		var quarantined any = save
		if len(p.EarlierEpochs) > 0 && save.size() > 0 { // the range consists of copies, unless someone has written to the target
			quarantined, save = "what Kagami lacks", offsets{}
		}
		truncated, saved, copied = truncated+truncate.size(), saved+save.size(), copied+send.size()
		rows = append(rows, []any{p.TopicPartition(), truncate, quarantined, send})
	}
	b.table("PARTITION TRUNCATED-ON-TARGET QUARANTINED COPIED", rows)
	if len(rows) > 0 {
		b.paragraphf("In total, %s truncated on the target and %s copied to it.",
			plural.Phrase(truncated, "offset is", "offsets are"), plural.Phrase(copied, "is", "are"))
	}
	if saved > 0 {
		b.linef("Kagami may lack up to %d of the truncated offsets, and first saves the records that it lacks in its quarantine.", saved)
	}
	var created, locked, interim [][]any
	for _, t := range r.Topics {
		if len(t.Interim) > 0 {
			interim = append(interim, []any{t.Name, formatConfigs(t.Interim)})
		}
		if t.Create {
			created = append(created, []any{t.Name, t.Partitions, t.ReplicationFactor, b.configs(t.Configs)})
		} else if own := b.configsToRestore(t); own != "" {
			locked = append(locked, []any{t.Name, own})
		}
	}
	b.table("TOPIC-TO-CREATE PARTITIONS REPLICAS CONFIGS", created)
	b.list("Until the handback ends", []string{
		"The target's topics reject writes and cannot be read." + b.lockConfigs(),
		fmt.Sprintf("Broker %d is added to their assignments and leads their partitions.", r.Guest.BrokerID),
		"Retention and compaction of these topics pause on Kagami, so their disk usage grows.",
	})
	b.table("TOPIC CONFIGS-MEANWHILE", interim)
	b.table("TOPIC CONFIGS-TO-RESTORE", locked)
	b.paragraphf("Afterwards, %s", r.mirrorBack())
	if r.CopyACLs {
		b.linef("ACLs are copied to the target.")
	}
}

func (r *Report) writeStatus(b *page) {
	b.linef("%s", r.Summary())
	b.linef("%s", r.writable())
	r.writeTarget(b)
	switch r.Phase { //nolint:exhaustive // All other phases are running.
	case messages.HandbackAborted:
		r.writeAborted(b)
	case messages.HandbackFinished:
		r.writeFinished(b)
	default:
		r.writeProgress(b)
	}
	if slices.ContainsFunc(r.Partitions, func(p messages.HandbackProgress) bool { return p.Touched() && savedRange(p).size() > 0 }) {
		b.paragraphf("Records that only the target had were saved. To see them, run: kagami quarantine list")
	}
}

// Summary describes a handback in one line.
func (r *Report) Summary() string {
	text := fmt.Sprintf("The handback of mirror %s is %s", r.Mirror, r.Phase)
	switch failed := r.failed(); {
	case r.Phase.Ended():
	case len(failed) > 0 && !r.aborted():
		text += ", but " + plural.Phrase(len(failed), "partition has", "partitions have") + " failed"
	case r.Problem != "":
		text += ", but has a problem: " + strings.TrimSuffix(escape.OneLine(r.Problem), ".")
	default:
		text += ": " + activity(r.Phase)
	}
	return text + "."
}

func activity(phase messages.HandbackPhase) string {
	return map[messages.HandbackPhase]string{
		messages.HandbackPreparing: "locking the target's topics",
		messages.HandbackCopying:   "copying records to the target",
		messages.HandbackVerifying: "comparing the copy with Kagami's records",
		messages.HandbackDraining:  "copying the last records and the group offsets",
		messages.HandbackReleasing: "unlocking the target's topics",
		messages.HandbackAborting:  "returning the partitions to the target's brokers",
	}[phase]
}

// writable says which cluster accepts writes to the topics.
func (r *Report) writable() string {
	switch {
	case r.Unlocked, r.Released && r.Phase.Ended() && !r.Abandoned:
		return "The handback made the topics writable on the target and read-only on Kagami." // a later failover may have reversed that
	case r.Released:
		return "Kagami rejects writes to the topics. Writes are paused until the topics are unlocked on the target."
	case r.Phase == messages.HandbackDraining:
		return "Writes are paused on both clusters."
	}
	return "The topics are writable on Kagami."
}

func (r *Report) writeProgress(b *page) {
	if r.Problem != "" && len(r.failed()) > 0 {
		b.linef("Problem:  %s", r.Problem)
	}
	var rows [][]any
	var left int64
	states := map[string]int{}
	isWaiting := func(p messages.HandbackProgress) bool { return p.Waiting != "" }
	isBehind := func(p messages.HandbackProgress) bool { return p.Copied < p.LocalEnd }
	for _, p := range r.partitionsBy(hasFailed, isWaiting, isBehind) {
		states[fmt.Sprint(p.State)]++
		left += screen.If(isBehind(p))
		var copied, behind any = "-", "-"
		if p.Copied != messages.NoOffset {
			copied = p.Copied
			if p.LocalEnd != messages.NoOffset {
				behind = copyRange(p, p.Copied).size()
			}
		}
		rows = append(rows, []any{p.TopicPartition(), p.State, copied, behind, cmp.Or(p.Error, p.Waiting, "-")})
	}
	if shortened := b.table("PARTITION STATE COPIED-TO OFFSETS-BEHIND DETAIL", rows); shortened {
		b.linef("Partitions in total: %s; %d behind.", screen.Tally(states), left)
	}
}

func (r *Report) writeFinished(b *page) {
	var rows [][]any
	for _, p := range r.Partitions {
		rows = append(rows, []any{p.TopicPartition(), p.Holds()})
	}
	b.table("PARTITION TARGET-HOLDS", rows)
	if r.PausedMillis != nil {
		b.paragraphf("Writes were paused for at most %s.", timefmt.Millis(*r.PausedMillis))
	}
	b.paragraphf("Point producers and consumers at %s. From now on, %s", r.Target, r.mirrorBack())
}

// writeAborted lists what needs attention. The values for a cleanup without Kagami are never shortened.
func (r *Report) writeAborted(b *page) {
	var holds, assignments, configs [][]any
	touched := 0
	for _, p := range r.partitionsBy(messages.HandbackProgress.Touched) {
		holds = append(holds, []any{p.TopicPartition(), p.Holds()})
		if p.Touched() {
			touched++
		}
		if p.Replicas != nil {
			assignments = append(assignments, []any{p.TopicPartition(), strings.ReplaceAll(fmt.Sprint(p.Replicas), " ", ",")})
		}
	}
	if shortened := b.table("PARTITION TARGET-HOLDS", holds); shortened {
		b.linef("The handback has changed %s on the target. For the full report, run: kagami handback status --%s",
			plural.Count(touched, "partition"), screen.Flag)
	}
	for _, t := range r.Topics {
		if r.Abandoned || t.LeftLocked {
			configs = append(configs, []any{t.Name, originalConfigs(t)})
		}
	}
	switch {
	case r.Abandoned:
		b.paragraphf("The target was not cleaned up. Broker %d may still be registered and assigned, and topics may be locked.", r.Guest.BrokerID)
		b.linef("Follow docs/how-to/hand-back.md#clean-up-without-kagami with the values below.")
		b.fullTable("PARTITION ORIGINAL-REPLICAS", assignments)
		b.fullTable("TOPIC ORIGINAL-CONFIGS", configs)
	case len(configs) > 0:
		b.paragraphf("These topics remain locked on the target by %s and %s, because their copy may be incomplete.", messages.LockSize, messages.LockCompression)
		b.linef("A new handback completes them. Restore their configs yourself only if you accept what they hold.")
		b.linef("In that case first reset the target's groups, which may otherwise skip work whose results were truncated.")
		b.table("LOCKED-TOPIC ORIGINAL-CONFIGS", configs)
	default:
		b.paragraphf("The target's topics have their original configs and assignments.")
	}
}

// mirrorBack says which topics Kagami mirrors after the handback.
func (r *Report) mirrorBack() string {
	var skipped []string
	for _, t := range r.Topics {
		if !t.MirrorBack {
			skipped = append(skipped, t.Name)
		}
	}
	switch {
	case len(skipped) == len(r.Topics):
		return "Kagami keeps the topics read-only and does not mirror them from the target."
	case len(skipped) == 0:
		return "Kagami mirrors the topics from the target."
	}
	return "Kagami mirrors the topics from the target, except " + screen.Names(skipped, r.all) + "."
}

// configs formats the configs of a new topic that differ from Kafka's defaults.
func (b *page) configs(configs map[string]string) string {
	shown := maps.Clone(configs)
	if !b.all {
		defaults := config.TopicValues(nil, nil)
		for _, key := range config.Topic().Names() {
			if shown[key] == defaults.String(key) {
				delete(shown, key)
			}
		}
	}
	return cmp.Or(formatConfigs(shown), "defaults")
}

// configsToRestore is like originalConfigs, but omits those that the topic has not set.
func (b *page) configsToRestore(t messages.HandbackTopic) string {
	if b.all {
		return originalConfigs(t)
	}
	own := map[string]string{}
	for key, value := range t.Restore {
		if value != nil {
			own[key] = *value
		}
	}
	return formatConfigs(own)
}

// lockConfigs returns a further sentence about the lock, if everything is shown.
func (b *page) lockConfigs() string {
	if !b.all {
		return ""
	}
	return " They are locked with the temporary configs " + formatConfigs(messages.TargetLock()) + "."
}

// highestFirst returns a sorted copy of items, so that a shortened table shows those that matter.
func highestFirst[T any](items []T, rank func(T) int64) []T {
	return slices.SortedStableFunc(slices.Values(items), func(a, b T) int { return cmp.Compare(rank(b), rank(a)) })
}

func formatConfigs(configs map[string]string) string {
	var items []string
	for _, key := range slices.Sorted(maps.Keys(configs)) {
		items = append(items, key+"="+configs[key])
	}
	return strings.Join(items, ", ")
}

// originalConfigs formats the original values of the topic configs that a handback overrides on the
// target.
func originalConfigs(t messages.HandbackTopic) string {
	configs := messages.TargetLock()
	maps.Copy(configs, t.Interim)
	for key := range configs {
		configs[key] = *cmp.Or(t.Restore[key], new("(unset)"))
	}
	return formatConfigs(configs)
}

// partitionsBy returns the partitions, beginning with those that match the first condition, then
// those that match the next one. A shortened table then shows the partitions that matter.
func (r *Report) partitionsBy(conditions ...func(messages.HandbackProgress) bool) []messages.HandbackProgress {
	rank := func(p messages.HandbackProgress) int {
		for i, matches := range conditions {
			if matches(p) {
				return i
			}
		}
		return len(conditions)
	}
	return slices.SortedStableFunc(slices.Values(r.Partitions), func(a, b messages.HandbackProgress) int { return rank(a) - rank(b) })
}

func hasFailed(p messages.HandbackProgress) bool { return p.State == messages.PartitionFailed }

func (r *Report) failed() []messages.HandbackProgress {
	return slices.DeleteFunc(slices.Clone(r.Partitions), func(p messages.HandbackProgress) bool { return !hasFailed(p) })
}

func (r *Report) aborted() bool {
	return r.Phase == messages.HandbackAborting || r.Phase == messages.HandbackAborted
}

// beforePause reports whether the handback is in a phase before Kagami starts to reject writes.
func (r *Report) beforePause() bool {
	return r.Phase == messages.HandbackPreparing || r.Phase == messages.HandbackCopying || r.Phase == messages.HandbackVerifying
}
