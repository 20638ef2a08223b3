package kafka

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"kagami/test/kafka/proc"
)

// MirrorMakerOptions configures MirrorMaker 2.
type MirrorMakerOptions struct {
	Source, Destination string            // bootstrap servers
	Topics              string            // regular expression of topic names
	Tasks               int               // tasks.max; default 1
	Properties          map[string]string // overrides for mm2.properties
	HeapMB              int               // maximum JVM heap in MiB; defaults to 512
}

// MirrorMakerArgs returns the arguments with which java acts as connect-mirror-maker.sh.
func MirrorMakerArgs(tb testing.TB, heapMB int) []string {
	tb.Helper()
	Require(tb, mirrorMaker)
	cp, err := ClassPath(tb.Context(), mirrorMaker)
	if err != nil {
		tb.Fatal(err)
	}
	return []string{
		fmt.Sprintf("-Xmx%dm", heapMB),
		"-XX:+UseSerialGC", "-Xshare:auto", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", cp, "org.apache.kafka.connect.mirror.MirrorMaker",
	}
}

// MirrorMaker runs MirrorMaker 2 in dedicated mode with IdentityReplicationPolicy for the
// duration of a test. It does not wait for replication to begin.
func MirrorMaker(tb testing.TB, opts MirrorMakerOptions) *proc.Process {
	tb.Helper()
	dir := tb.TempDir()
	file := filepath.Join(dir, "mm2.properties")
	if err := os.WriteFile(file, opts.properties(), 0o644); err != nil {
		tb.Fatalf("write settings of MirrorMaker: %v", err)
	}
	heap := opts.HeapMB
	if heap == 0 {
		heap = 512
	}
	p, err := proc.Start(proc.Spec{
		Name: "mirrormaker", Path: "java", Log: filepath.Join(dir, "mirrormaker.log"),
		Args: append(MirrorMakerArgs(tb, heap), file),
	})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Logf("--- mirrormaker:\n%s", p.Tail(40))
		}
		if err := p.Kill(); err != nil {
			tb.Error(err)
		}
	})
	return p
}

func (o MirrorMakerOptions) properties() []byte {
	all := map[string]string{
		"clusters":            "A,B",
		"A.bootstrap.servers": o.Source,
		"B.bootstrap.servers": o.Destination,
		"A->B.enabled":        "true",
		"A->B.topics":         o.Topics,
		"B->A.enabled":        "false",
		"tasks.max":           fmt.Sprint(max(o.Tasks, 1)),

		"replication.policy.class":              "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
		"replication.factor":                    "1",
		"offset-syncs.topic.replication.factor": "1",
		"checkpoints.topic.replication.factor":  "1",
		"heartbeats.topic.replication.factor":   "1",
		"offset.storage.replication.factor":     "1",
		"status.storage.replication.factor":     "1",
		"config.storage.replication.factor":     "1",
		"emit.heartbeats.enabled":               "false",
		"emit.checkpoints.enabled":              "false",
		"sync.topic.acls.enabled":               "false",
		"refresh.topics.interval.seconds":       "5",
		"consumer.auto.offset.reset":            "earliest",
		"dedicated.mode.enable.internal.rest":   "false",
		"scheduled.rebalance.max.delay.ms":      "0",
	}
	maps.Copy(all, o.Properties)
	return renderProperties(all)
}
