//go:build bench

package bench

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"
)

// These are the values of Run.Setup in TestMirrorThroughputAndIdleMemory.
const (
	fetchOnly     = "fetch only"
	fetchAndWrite = "fetch and write"
	kagami        = "Kagami"
)

// Run is the result of producing or replicating one topic.
type Run struct {
	Setup      string // the system that was measured
	Partitions int
	Bytes      int64         // size of the record batches on the source
	Time       time.Duration // elapsed time until the last record arrived
	CPU        time.Duration // CPU time of all processes except the source
	Written    int64         // bytes that those processes wrote to storage
	Note       string
}

// MBps returns the throughput in 10^6 bytes per second.
func (r Run) MBps() float64 { return float64(r.Bytes) / 1e6 / r.Time.Seconds() }

// CPUPerGB returns the CPU seconds used per 10^9 bytes.
func (r Run) CPUPerGB() float64 { return r.CPU.Seconds() / (float64(r.Bytes) / 1e9) }

// WrittenPerByte returns the write amplification, summed over all replicas.
func (r Run) WrittenPerByte() float64 { return float64(r.Written) / float64(r.Bytes) }

// Idle is the memory usage of idle mirror partitions on one node.
type Idle struct {
	Partitions    int
	Before, After int64         // resident bytes before and after mirroring starts
	Ready         time.Duration // time from the start request until all partitions are MIRRORING
}

// Report collects the results of TestMirrorThroughputAndIdleMemory.
type Report struct {
	Runs []Run
	Idle []Idle
}

// Write prints the tables in Markdown.
func (r *Report) Write(w io.Writer) {
	writeMachine(w)
	fmt.Fprintln(w, "| partitions | setup | MB/s | vs fetch only | vs fetch and write | CPU s/GB | note |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- | --- | --- |")
	for _, run := range r.Runs {
		fmt.Fprintf(w, "| %d | %s | %.0f | %s | %s | %.1f | %s |\n", run.Partitions, run.Setup, run.MBps(),
			r.ratio(run, fetchOnly), r.ratio(run, fetchAndWrite), run.CPUPerGB(), run.Note)
	}
	if len(r.Idle) == 0 {
		return
	}
	fmt.Fprintln(w, "\n| idle mirrored partitions | KiB per partition | RSS MiB before | after | all MIRRORING after |")
	fmt.Fprintln(w, "| --- | --- | --- | --- | --- |")
	for _, i := range r.Idle {
		fmt.Fprintf(w, "| %d | %.1f | %.0f | %.0f | %.1f s |\n", i.Partitions,
			float64(i.After-i.Before)/1024/float64(i.Partitions), float64(i.Before)/(1<<20), float64(i.After)/(1<<20),
			i.Ready.Seconds())
	}
	fmt.Fprintln(w)
}

func (r *Report) ratio(run Run, to string) string {
	for _, other := range r.Runs {
		if other.Partitions == run.Partitions && other.Setup == to && run.Setup != to {
			return fmt.Sprintf("%.2f", run.MBps()/other.MBps())
		}
	}
	return "-"
}

func writeMachine(w io.Writer) {
	fmt.Fprintf(w, "\nMachine: %d cores, %s memory, %s %s/%s, Java %s. 1 KiB records, no compression, "+
		"everything on the same machine.\n\n",
		runtime.NumCPU(), totalMemory(), runtime.Version(), runtime.GOOS, runtime.GOARCH, javaVersion())
}

func totalMemory() string {
	b, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return "unknown"
	}
	var kb int64
	if _, err := fmt.Sscanf(string(b), "MemTotal: %d kB", &kb); err != nil {
		return "unknown"
	}
	return fmt.Sprintf("%d GiB", (kb+1<<19)>>20)
}

// javaOptions names the environment variable that overrides a JVM's options. Benchmarks use it to
// enable the optimizing JIT compiler, which package test/kafka disables for faster startup.
const javaOptions = "_JAVA_OPTIONS"

// productionJVM selects the compiler and garbage collector that Kafka's start scripts use.
const productionJVM = "-XX:TieredStopAtLevel=4 -XX:-UseSerialGC -XX:+UseG1GC"

func javaVersion() string {
	cmd := exec.Command("java", "-version")
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, javaOptions+"=") })
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "unknown"
	}
	first, _, _ := strings.Cut(string(out), "\n")
	if _, quoted, ok := strings.Cut(first, "\""); ok {
		first, _, _ = strings.Cut(quoted, "\"")
	}
	return first
}
