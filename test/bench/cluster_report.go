//go:build bench

package bench

import (
	"fmt"
	"io"
)

// These are the values of Run.Setup in TestClusterThroughput.
const (
	oneNode    = "one node"
	threeNodes = "three nodes"
	oneReplica = "one replica" // three nodes with replication factor 1
	rawJournal = "raw journal"
)

// ClusterRuns holds the mirroring results of TestClusterThroughput.
type ClusterRuns []Run

// Write prints the table in Markdown.
func (c ClusterRuns) Write(w io.Writer) {
	if len(c) == 0 {
		return
	}
	fmt.Fprintln(w, "\n| partitions | setup | MB/s | vs one node | vs raw journal | CPU s/GB | note |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- | --- | --- |")
	for _, run := range c {
		fmt.Fprintf(w, "| %d | %s | %.0f | %s | %s | %.1f | %s |\n", run.Partitions, run.Setup, run.MBps(), c.ratio(run, oneNode), c.ratio(run, rawJournal), run.CPUPerGB(), run.Note)
	}
	fmt.Fprintln(w)
}

func (c ClusterRuns) ratio(run Run, to string) string {
	r := Report{Runs: c}
	return r.ratio(run, to)
}
