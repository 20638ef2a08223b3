//go:build bench

package bench

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"
)

// SourceState is the condition of the source cluster during a failover.
type SourceState string

// A killed source refuses connections. A black-holed source accepts connections but never responds.
const (
	SourceLive      SourceState = "live"
	SourceKilled    SourceState = "killed (kill -9)"
	SourceBlackHole SourceState = "black hole (SIGSTOP)"
)

// Failover holds the measurements from starting and then stopping one mirror.
type Failover struct {
	Partitions int
	Source     SourceState

	StartLatency time.Duration // duration of the start request
	Mirroring    time.Duration // time from the start request until all partitions have caught up
	Query        time.Duration // duration of one request to /api/partitions

	StopLatency time.Duration // duration of the stop request
	Accepted    Accepted      // time from the stop request until the partitions accept writes
	CPU         time.Duration // CPU time of the node during the failover

	RSSBefore, RSSPeak    int64 // the node's resident bytes before the failover and at their peak during it
	HeapBefore, HeapAfter int64 // the node's heap bytes before and after the failover, including uncollected garbage
	Closed                time.Duration
}

// Failovers holds the results of all runs.
type Failovers []Failover

// Write prints the medians as Markdown tables.
func (runs Failovers) Write(w io.Writer) {
	fmt.Fprintln(w, "\n| partitions | source | runs | stop request | first writable | all writable | slowest run | "+
		"CPU s | RSS MiB before | peak | heap MiB before | after |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |")
	for _, fs := range runs.groupBy(func(f Failover) string { return fmt.Sprint(f.Partitions, f.Source) }) {
		every := func(f Failover) time.Duration { return f.Accepted.All }
		fmt.Fprintf(w, "| %d | %s | %d | %s | %s | %s | %s | %.1f | %d | %d | %d | %d |\n",
			fs[0].Partitions, fs[0].Source, len(fs),
			formatSeconds(median(fs, func(f Failover) time.Duration { return f.StopLatency })),
			formatSeconds(median(fs, func(f Failover) time.Duration { return f.Accepted.First })),
			formatSeconds(median(fs, every)), formatSeconds(every(slices.MaxFunc(fs, func(a, b Failover) int {
				return cmp.Compare(every(a), every(b))
			}))),
			median(fs, func(f Failover) time.Duration { return f.CPU }).Seconds(),
			median(fs, func(f Failover) int64 { return f.RSSBefore })>>20, median(fs, func(f Failover) int64 {
				return f.RSSPeak
			})>>20,
			median(fs, func(f Failover) int64 { return f.HeapBefore })>>20, median(fs, func(f Failover) int64 {
				return f.HeapAfter
			})>>20)
	}
	fmt.Fprintln(w, "\n| partitions | runs | start request | all caught up | HTTP query | clean shutdown |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- | --- |")
	for _, fs := range runs.groupBy(func(f Failover) string { return fmt.Sprint(f.Partitions) }) {
		fmt.Fprintf(w, "| %d | %d | %s | %s | %s | %s |\n", fs[0].Partitions, len(fs),
			formatSeconds(median(fs, func(f Failover) time.Duration { return f.StartLatency })),
			formatSeconds(median(fs, func(f Failover) time.Duration { return f.Mirroring })),
			formatSeconds(median(fs, func(f Failover) time.Duration { return f.Query })),
			formatSeconds(median(fs, func(f Failover) time.Duration { return f.Closed })))
	}
	fmt.Fprintln(w)
}

// groupBy groups the runs by key, in order of first appearance.
func (runs Failovers) groupBy(key func(Failover) string) []Failovers {
	var groups []Failovers
	at := map[string]int{}
	for _, f := range runs {
		i, ok := at[key(f)]
		if !ok {
			i = len(groups)
			at[key(f)] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], f)
	}
	return groups
}

// median returns the median of a value over the runs, or the lower middle value for an even count.
func median[R any, T cmp.Ordered](fs []R, of func(R) T) T {
	values := make([]T, 0, len(fs))
	for _, f := range fs {
		values = append(values, of(f))
	}
	slices.Sort(values)
	return values[(len(values)-1)/2]
}

func formatSeconds(d time.Duration) string { return fmt.Sprintf("%.3g s", d.Seconds()) }
