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
	"kagami/messages"
)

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
	b.list(title, screen.Fold(items, b.all, kind, func(rest []string) string {
		return screen.More(len(rest), "such finding")
	}))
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

// guest describes a guest, unless its plan has not got that far.
func (b *page) guest(g messages.Guest, address string, node messages.NodeID, throttle int64) {
	if g.Listener == "" {
		return
	}
	guest := fmt.Sprintf("broker %d on listener %s (%s)",
		g.BrokerID, g.Listener, strings.TrimSpace(g.Protocol+" "+g.Mechanism))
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

func (r *Report) isEndedReturn() bool { return r.Return != nil && r.Phase.Ended() }

// writeHoldings says what a return has left on the target. The values for a cleanup by hand are never shortened.
func (r *Report) writeHoldings(b *page) {
	var holds, assignments [][]any
	var touched int64
	isTouched := func(p messages.TargetProgress) int64 { return screen.If(p.Stored.Touched()) }
	for _, p := range highestFirst(r.Partitions, isTouched) {
		tp := messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}
		holds = append(holds, []any{tp, p.Stored.Holds()})
		touched += isTouched(p)
		if p.Stored.Replicas != nil {
			assignments = append(assignments, []any{tp, strings.ReplaceAll(fmt.Sprint(p.Stored.Replicas), " ", ",")})
		}
	}
	if shortened := b.table("PARTITION TARGET-HOLDS", holds); shortened {
		b.linef("The return has changed %s on the target. For the full report, run: "+
			"kagami target status --%s --target %s",
			plural.Count(touched, "partition"), screen.Flag, r.Address)
	}
	switch {
	case r.Abandoned:
		b.paragraphf("The target was not cleaned up. Broker %d may still be registered and assigned, "+
			"and topics may be locked.", r.Guest.BrokerID)
		b.linef("Follow docs/how-to/return.md#clean-up-without-kagami with the values below.")
		b.fullTable("PARTITION ORIGINAL-REPLICAS", assignments)
		b.fullTable("TOPIC ORIGINAL-CONFIGS", r.originalConfigs(r.topicNames()))
	case len(r.Return.LeftLocked) > 0:
		b.paragraphf("These topics remain locked on the target by %s and %s, because their copy may be incomplete.",
			messages.LockSize, messages.LockCompression)
		b.linef("A new return completes them. Restore their configs yourself only if you accept what they hold.")
		b.linef("In that case first reset the target's groups, which may otherwise skip work whose results " +
			"were truncated.")
		b.table("LOCKED-TOPIC ORIGINAL-CONFIGS", r.originalConfigs(r.Return.LeftLocked))
	case r.Step() != messages.ReturnReleasing:
		b.paragraphf("The target's topics have their original configs and assignments.")
	}
}

// originalConfigs returns a row for each of the topics, with its own values of the configs that a return overrides.
func (r *Report) originalConfigs(topics []string) (rows [][]any) {
	adopted := map[string]messages.AdoptedTopic{}
	for _, t := range r.Adopted {
		adopted[t.Name] = t
	}
	for _, name := range topics {
		t := adopted[name]
		configs := t.Lock()
		for key := range configs {
			configs[key] = cmp.Or(t.Replaced[key], t.Retention[key], "(unset)")
		}
		rows = append(rows, []any{name, formatConfigs(configs)})
	}
	return rows
}

// writeReturnPlan says what changes while a return runs.
func (r *Report) writeReturnPlan(b *page) {
	b.list("Until a switchover makes the target writable", []string{
		"The topics reject writes there, and cannot be read." + b.lockConfigs(),
		fmt.Sprintf("Broker %d is added to their assignments and leads their partitions.", r.Guest.BrokerID),
		"Retention and compaction of these topics pause on Kagami, so their disk usage grows.",
	})
	var interim, originals [][]any
	for _, t := range r.Adopted {
		if len(t.Interim) > 0 {
			interim = append(interim, []any{t.Name, formatConfigs(t.Interim)})
		}
		own := map[string]string{}
		maps.Copy(own, t.Retention)
		maps.Copy(own, t.Replaced)
		if len(own) > 0 {
			originals = append(originals, []any{t.Name, formatConfigs(own)})
		}
	}
	b.table("TOPIC CONFIGS-MEANWHILE", interim)
	b.table("TOPIC CONFIGS-TO-RESTORE", originals)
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
