//go:build integration

package e2e

import (
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// mirrorReaders runs a Java consumer group and a librdkafka consumer group on mirror topics.
type mirrorReaders struct {
	w      *fixture
	topics []string
	java   *kafka.Java
	kcat   *proc.Process
}

// These are the ids of the two consumer groups. The Java group's id is also the name of its job.
const (
	javaReaders = "cf-java"
	kcatReaders = "cf-kcat"
)

// startReaders starts a Java and a librdkafka consumer group that read the given topics from the
// destination cluster.
func (fix *fixture) startReaders(topics ...string) *mirrorReaders {
	fix.t.Helper()
	kafka.RequireJava(fix.t)
	kafka.RequireProgram(fix.t, "kcat")
	r := &mirrorReaders{w: fix, topics: topics}
	var err error
	r.java, err = kafka.StartJava(fix.ctx, fix.t.TempDir(), kafka.JavaJob{
		Kind: kafka.JavaGroup, Name: javaReaders, Bootstrap: fix.nodes.Bootstrap(),
		Settings: map[string]string{"topics": strings.Join(topics, ",")},
		Client: settings("group.id="+javaReaders, "auto.offset.reset=earliest", "enable.auto.commit=false",
			"default.api.timeout.ms=20000", "request.timeout.ms=5000"),
	})
	require.NoError(fix.t, err)
	fix.t.Cleanup(func() {
		if fix.t.Failed() {
			fix.t.Logf("--- Java:\n%s\n%s",
				r.java.Tail(15), strings.Join(lastLines(40, r.java.ClientLog(javaReaders, "INFO|WARN|ERROR")), "\n"))
		}
		_ = r.java.Kill()
	})
	args := []string{
		"-b", fix.nodes.Bootstrap(), "-G", kcatReaders, "-E", "-u", "-q", "-f", "@%t-%p %o\n",
		"-X", "auto.offset.reset=earliest", "-X", "check.crcs=true",
		"-X", "auto.commit.interval.ms=500", "-X", "socket.timeout.ms=5000",
		"-X", "topic.metadata.refresh.interval.ms=2000",
	}
	r.kcat, err = proc.Start(proc.Spec{
		Name: "kcat", Path: "kcat", Args: append(args, topics...), Log: filepath.Join(fix.t.TempDir(), "kcat.log"),
	})
	require.NoError(fix.t, err)
	fix.t.Cleanup(func() {
		if fix.t.Failed() {
			fix.t.Logf("--- kcat:\n%s", r.kcat.Tail(15))
		}
		_ = r.kcat.Kill()
	})
	return r
}

func lastLines(n int, lines []string) []string { return lines[max(0, len(lines)-n):] }

var kcatLine = regexp.MustCompile(`(?m)^@(\S+) (\d+)$`)

// consumedOffsets returns the consumed offsets by group and partition.
func (r *mirrorReaders) consumedOffsets() map[string]map[string]map[int64]bool {
	out := map[string]map[string]map[int64]bool{javaReaders: {}, kcatReaders: {}}
	add := func(group, partition string, offset int64) {
		if out[group][partition] == nil {
			out[group][partition] = map[int64]bool{}
		}
		out[group][partition][offset] = true
	}
	for _, e := range r.java.Events(javaReaders, "record") {
		add(javaReaders, e.Fields[1], e.Int(2))
	}
	for _, m := range kcatLine.FindAllStringSubmatch(r.kcat.Log(), -1) {
		if offset, err := strconv.ParseInt(m[2], 10, 64); err == nil {
			add(kcatReaders, m[1], offset)
		}
	}
	return out
}

// checkCommits verifies that no group has committed past a log end offset. It reads the commits
// before the end offsets, so that records that arrive in between cannot cause a false alarm.
func (r *mirrorReaders) checkCommits() {
	r.w.t.Helper()
	offsets := map[string]map[string]int64{}
	require.NoError(r.w.t, testkit.Poll(r.w.ctx, func() error {
		for _, group := range []string{javaReaders, kcatReaders} {
			res, err := r.w.b.Admin.FetchOffsets(r.w.ctx, group)
			if err == nil {
				err = res.Error()
			}
			if err != nil {
				return fmt.Errorf("offsets of %s: %w", group, err)
			}
			offsets[group] = map[string]int64{}
			for topic, of := range res {
				for p, o := range of {
					offsets[group][fmt.Sprintf("%s-%d", topic, p)] = o.At
				}
			}
		}
		return nil
	}))
	for topic, ends := range r.w.allEnds(r.topics) {
		for p, e := range ends {
			at := fmt.Sprintf("%s-%d", topic, p)
			for group, of := range offsets {
				require.LessOrEqual(r.w.t, of[at], e.End, "%s has committed %s beyond its end", group, at)
			}
		}
	}
}

// awaitAllConsumed waits until the Java and librdkafka groups have each consumed every record in
// the topics, and then stops the consumers. The topics must have no offset gaps.
func (r *mirrorReaders) awaitAllConsumed() {
	r.w.t.Helper()
	ends := r.w.allEnds(r.topics)
	require.NoError(r.w.t, testkit.Poll(r.w.ctx, func() error {
		if broken := r.java.Events(javaReaders, "error"); len(broken) > 0 {
			require.Empty(r.w.t, broken[0].Fields, "the Java consumer failed")
		}
		if !r.kcat.Running() {
			require.True(r.w.t, r.kcat.Running(), "kcat exited: %s", r.kcat.Tail(3))
		}
		seen := r.consumedOffsets()
		for group, of := range seen {
			for topic, es := range ends {
				for p, e := range es {
					got := of[fmt.Sprintf("%s-%d", topic, p)]
					if int64(len(got)) < e.End {
						return fmt.Errorf("%s consumed %d of %d records of %s-%d", group, len(got), e.End, topic, p)
					}
					if most := slices.Max(slices.Collect(maps.Keys(got))); most >= e.End {
						require.Less(r.w.t, most, e.End, "%s consumed a record past the end of %s-%d", group, topic, p)
					}
				}
			}
		}
		return nil
	}))
	r.checkCommits()
	require.NoError(r.w.t, r.java.Stop(nodeStopGrace))
	require.NoError(r.w.t, r.kcat.Stop(nodeStopGrace))
}
