//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/testkit"
)

// checkLog fails the test if a node logged a data race, a panic or an invariant violation.
func (fix *fixture) checkLog(c *cluster) {
	fix.t.Helper()
	for line := range strings.Lines(c.node.Process().Log()) {
		for _, bad := range []string{
			"DATA RACE", "actor panicked", "invariant violated", "panic:", "goroutine 1 [", "fatal error:",
		} {
			if strings.Contains(line, bad) {
				fix.t.Fatalf("log of %s: %s", c.name, line)
			}
		}
	}
}

// recoverAndCheckInvariants removes all faults, resumes mirroring of every topic and checks all
// invariants.
func (fix *fixture) recoverAndCheckInvariants() {
	fix.t.Helper()
	fix.removeFaults()
	fix.mirrorAll()
	for _, name := range fix.topicNames("t") {
		if err := fix.topics[name].stopProducer(); err != nil {
			fix.tracef("writer of %s: %v", name, err)
			fix.t.Fatalf("the producer of %s on %s: %v", name, fix.source().name, err)
		}
	}
	fix.disableRetention()
	fix.poll(settleWithin, "every partition MIRRORING and healthy", fix.checkAllMirroring)
	for _, name := range fix.topicNames("t") {
		fix.poll(settleWithin, name+" equal on both sides", func(ctx context.Context) error {
			return e2e.Compare(ctx, fix.source().side, fix.dest().side, name, true)
		})
	}
	fix.tracef("equal")
	fix.checkDisposableTopics()
	fix.checkStored(fix.source(), "t")
	fix.checkStored(fix.dest(), "t")
	fix.checkEpochs()
	for _, c := range fix.nodes {
		fix.checkLog(c)
		fix.checkUsage(c)
	}
	fix.tracef("settled")
}

// mirrorAll starts or resumes every topic that is not being mirrored.
func (fix *fixture) mirrorAll() {
	fix.t.Helper()
	adm := fix.dest().adm
	fix.poll(settleWithin, "start or resume every topic", func(ctx context.Context) error {
		if err := fix.createMirror(ctx); err != nil {
			return err
		}
		if err := fix.alterBootstrap(ctx, false); err != nil {
			return err
		}
		members, err := adm.MirrorTopics(ctx)
		if err != nil {
			return err
		}
		var errs []error
		for _, name := range fix.topicNames("t") {
			m, member := members[name]
			switch {
			case !member || m.Desired.String() == "stopped":
				errs = append(errs, fix.start(ctx, []string{name}))
			case m.Desired.String() == "paused":
				res, err := adm.ResumeMirrorTopics(ctx, mirror, []string{name})
				errs = append(errs, err, res.Err())
			}
		}
		return errors.Join(errs...)
	})
	fix.writtenHere = nil
}

func (fix *fixture) checkAllMirroring(ctx context.Context) error {
	ps, err := fix.partitions(ctx)
	if err != nil {
		return err
	}
	for _, name := range fix.topicNames("t") {
		detail, err := fix.source().side.Topic(ctx, name)
		if err != nil {
			return err
		}
		if len(ps[name]) != len(detail.Partitions) {
			return fmt.Errorf("%s has %d partitions on %s, %d on %s",
				name, len(detail.Partitions), fix.source().name, len(ps[name]), fix.dest().name)
		}
		for _, p := range ps[name] {
			if p.State != "MIRRORING" || p.RetryAttempt != 0 {
				return fmt.Errorf("%s-%d is %s, attempt %d: %s",
					name, p.Partition, p.State, p.RetryAttempt, p.ErrorText)
			}
		}
	}
	return nil
}

// readPositions reads a topic and returns the partitions and offsets at which each record value
// occurs. It also returns each partition's start and end offset.
func (fix *fixture) readPositions(c *cluster, name string) (map[string][]recordPosition, map[int32]e2e.Ends, error) {
	ctx, cancel := context.WithTimeout(fix.ctx, time.Minute)
	defer cancel()
	ends, err := c.side.TopicEnds(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	parts := map[int32]kgo.Offset{}
	for p, e := range ends {
		if e.Start < e.End {
			parts[p] = kgo.NewOffset().At(e.Start)
		}
	}
	got := map[string][]recordPosition{}
	if len(parts) == 0 {
		return got, ends, nil
	}
	cl, err := testkit.NewClient(c.node.Bootstrap(), kgo.KeepControlRecords(), kgo.FetchMaxWait(200*time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{name: parts}))
	if err != nil {
		return nil, nil, err
	}
	defer cl.Close()
	for len(parts) > 0 {
		fs := cl.PollFetches(ctx)
		if err := fs.Err0(); err != nil {
			return nil, nil, fmt.Errorf("read %s of %s, %d partitions to go: %w", name, c.name, len(parts), err)
		}
		fs.EachError(func(_ string, p int32, e error) { err = fmt.Errorf("read %s-%d of %s: %w", name, p, c.name, e) })
		if err != nil {
			return nil, nil, err
		}
		fs.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				got[string(r.Value)] = append(got[string(r.Value)], recordPosition{r.Partition, r.Offset})
			}
			if r.Offset >= ends[r.Partition].End-1 {
				delete(parts, r.Partition)
			}
		})
	}
	return got, ends, nil
}

// checkStored verifies that every acknowledged record is at its offset and that no record is
// duplicated.
func (fix *fixture) checkStored(c *cluster, prefix string) {
	fix.t.Helper()
	total := 0
	for _, name := range fix.topicNames(prefix) {
		got, ends, err := fix.readPositions(c, name)
		if err != nil {
			fix.t.Fatal(err)
		}
		tp := fix.topics[name]
		tp.mu.Lock()
		for value, at := range tp.acked {
			if at.offset < ends[at.partition].Start {
				continue
			}
			if len(got[value]) != 1 || got[value][0] != at {
				fix.t.Errorf("%s of %s: %.40q was acknowledged at %v and is at %v", name, c.name, value, at, got[value])
			}
			total++
		}
		tp.mu.Unlock()
		for value, at := range got {
			if len(at) > 1 {
				fix.t.Errorf("%s of %s: %.40q is there twice: %v", name, c.name, value, at)
			}
		}
	}
	fix.tracef("%s: %d acknowledged records are in place", c.name, total)
	if fix.t.Failed() {
		fix.t.FailNow()
	}
}

// checkEpochs verifies that the epochs of the destination's batches never decrease and never exceed
// the partition's leader epoch.
func (fix *fixture) checkEpochs() {
	fix.t.Helper()
	ctx, cancel := fix.requestContext()
	defer cancel()
	ps, err := fix.partitions(ctx)
	if err != nil {
		fix.t.Fatal(err)
	}
	for _, name := range fix.topicNames("t") {
		for p, batches := range fix.fetchBatches(fix.dest(), name) {
			last := int32(-1)
			for _, b := range batches {
				if b.Epoch < last {
					fix.t.Errorf("%s-%d of %s: epoch %d after %d at %d",
						name, p, fix.dest().name, b.Epoch, last, b.Base)
				}
				last = max(last, b.Epoch)
			}
			if leaderEpoch := ps[name][p].LeaderEpoch; leaderEpoch < last {
				fix.t.Errorf("%s-%d of %s: leader epoch %d, batch epoch %d",
					name, p, fix.dest().name, leaderEpoch, last)
			}
		}
	}
	if fix.t.Failed() {
		fix.t.FailNow()
	}
}

func (fix *fixture) fetchBatches(c *cluster, name string) map[int32][]e2e.Batch {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, 30*time.Second)
	defer cancel()
	detail, err := c.side.Topic(ctx, name)
	if err != nil {
		fix.t.Fatal(err)
	}
	ends, err := c.side.TopicEnds(ctx, name)
	if err != nil {
		fix.t.Fatal(err)
	}
	out := map[int32][]e2e.Batch{}
	for _, p := range slices.Sorted(maps.Keys(ends)) {
		if out[p], err = c.side.Batches(ctx, detail, p, ends[p].Start, ends[p].End); err != nil {
			fix.t.Fatal(err)
		}
	}
	return out
}

// usage is a node's resource usage.
type usage struct{ partitions, goroutines, files int }

var goroutineCount = regexp.MustCompile(`goroutine profile: total (\d+)`)

// checkUsage checks a node for leaked goroutines and open files. Compared with the first
// measurement of the same process, each count may grow by 8 per new partition, plus some slack.
func (fix *fixture) checkUsage(c *cluster) {
	fix.t.Helper()
	const slack = 40 // extra goroutines and open files that are tolerated, because client connections come and go
	pid := c.node.Process().Pid()
	measure := func(ctx context.Context) (usage, error) {
		var u usage
		body, err := c.node.Get(ctx, "/debug/pprof/goroutine?debug=1")
		if err != nil {
			return u, err
		}
		if m := goroutineCount.FindSubmatch(body); m != nil {
			u.goroutines, _ = strconv.Atoi(string(m[1]))
		}
		if u.files, err = openFiles(pid, c.node.DataDir()); err != nil {
			return u, err
		}
		list, err := c.side.Admin.ListTopicsWithInternal(ctx)
		for _, d := range list {
			u.partitions += len(d.Partitions)
		}
		return u, err
	}
	var now usage
	fix.poll(settleWithin, "goroutines and files of "+c.name+" as before", func(ctx context.Context) (err error) {
		if now, err = measure(ctx); err != nil {
			return err
		}
		if before, known := fix.usage[pid]; known {
			grown := now.partitions - before.partitions
			if now.goroutines > before.goroutines+8*grown+slack || now.files > before.files+8*grown+slack {
				return fmt.Errorf("before %+v, now %+v", before, now)
			}
		}
		return nil
	})
	if _, known := fix.usage[pid]; !known {
		fix.usage[pid] = now
	}
	fix.tracef("%s: %+v", c.name, now)
}

// openFiles counts a process's file descriptors. It ignores files that exist in the data directory,
// because the node keeps those open on purpose in a bounded cache.
func openFiles(pid int, data string) (int, error) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	files, err := os.ReadDir(dir)
	if err != nil {
		return 0, err
	}
	n := 0
	for _, f := range files {
		to, err := os.Readlink(filepath.Join(dir, f.Name()))
		if err != nil {
			continue // The node closed the file descriptor after the directory was listed.
		}
		if !strings.HasPrefix(to, data+"/") || strings.HasSuffix(to, " (deleted)") {
			n++
		}
	}
	return n, nil
}
