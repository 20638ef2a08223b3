//go:build bench

package bench

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/testkit"
)

const (
	scalePartitions = 100 // of each topic
	scaleRecords    = 2   // in each partition of the source
	// An application has scaleAppTopics topics, one producer and one group.
	scaleAppTopics = 20
	// scaleIdleTime covers a metadata refresh and three rounds.
	scaleIdleTime = 30 * time.Second
	scaleTimeout  = "20m"
)

// measureScale mirrors topics of 100 partitions from a Kagami node and fails them over. KIP-1279's test plan has 1,000
// such topics.
func (b *targets) measureScale(t *testing.T) {
	for _, nodes := range envInts(t, "KAGAMI_BENCH_SCALE_NODES", "1") {
		for _, topics := range envInts(t, "KAGAMI_BENCH_SCALE", "100,1000") {
			t.Run(fmt.Sprintf("%d-%d", topics, nodes), func(t *testing.T) { b.newScale(t, topics).run(nodes) })
		}
	}
}

// scale is one run of the row.
type scale struct {
	*targets
	t      *testing.T
	topics []string
	dest   *system
	// written has the values of the acknowledged records, by the first topic of their application.
	written map[string]map[recordPosition]string
}

type recordPosition struct {
	topic     string
	partition int32
	offset    int64
}

func (b *targets) newScale(t *testing.T, topics int) *scale {
	t.Helper()
	s := &scale{targets: b, t: t, written: map[string]map[recordPosition]string{}}
	for n := range topics {
		s.topics = append(s.topics, fmt.Sprintf("scale-%04d", n))
	}
	return s
}

func (s *scale) run(nodes int) {
	// Each server would otherwise plan with most of the machine's memory.
	s.t.Setenv("GOMEMLIMIT", fmt.Sprint(e2e.EnvInt(s.t, "KAGAMI_BENCH_SCALE_MB", 10240)/nodes, "MiB"))
	limits := map[string]string{"kagami.max.partitions": fmt.Sprint(len(s.topics) * scalePartitions)}
	s.dest = startKagami(s.t, nodes, limits)
	s.t.Setenv("GOMEMLIMIT", fmt.Sprint(max(1024, 2*len(s.topics)), "MiB"))
	source := startKagami(s.t, 1, limits)
	s.fill(source)
	settings := map[string]*string{"bootstrap.servers": &source.bootstrap}
	require.NoError(s.t, s.dest.admin(s.t).CreateClusterMirror(s.ctx, "m", settings))

	s.step("start", "from the start until protected", func() {
		s.kagami("mirror", "start", "--topics", "scale-.*")
		s.kagami("status", "--wait", scaleTimeout)
	})
	s.measureIdle()
	s.step("status", "kagami status", func() { s.kagami("status") })
	require.NoError(s.t, source.nodes[0].Kill9())
	s.step("failover", "failover", func() { s.kagami("failover", "--yes", "--timeout", scaleTimeout) })
	s.report("peak memory of a node, MiB", float64(slices.Max(s.dest.peakMiB(s.t))), "")
	s.verify()
	s.step("audit", "kagami audit", func() { require.Contains(s.t, s.kagami("audit"), "failover") })
}

func (s *scale) report(measure string, result float64, notes string) {
	name := fmt.Sprintf("%d partitions, Kagami with %d nodes: ", len(s.topics)*scalePartitions, len(s.dest.nodes))
	s.add(name+measure, result, noTarget, notes)
}

// kagami runs a command, which must succeed, and returns its output.
func (s *scale) kagami(args ...string) string {
	s.t.Helper()
	res, err := e2e.Run(s.ctx, "kagami", append(args, "--bootstrap-server", s.dest.bootstrap, "--mirror", "m")...)
	require.NoError(s.t, err)
	require.Zero(s.t, res.Code, "%v: %.4000s%.4000s", args, res.Stdout, res.Stderr)
	return res.Stdout
}

func (s *scale) measure(profile string, work func()) Run {
	defer profileNodes(s.t, fmt.Sprintf("scale-%d-%d-%s", len(s.topics), len(s.dest.nodes), profile), s.dest.nodes)()
	return s.dest.measure(s.t, func() int64 {
		work()
		return 0
	})
}

func (s *scale) step(profile, name string, work func()) {
	began := time.Now()
	run := s.measure(profile, work)
	s.report(name+", s", run.Time.Seconds(),
		fmt.Sprintf("%.1f CPU s; %d logged retries", run.CPU.Seconds(), countRetries(s.t, s.dest.nodes, began)))
}

func (s *scale) measureIdle() {
	run := s.awaitIdle()
	s.report("idle, % of a core", 100*run.CPU.Seconds()/run.Time.Seconds(),
		fmt.Sprintf("sum of the nodes; %d MiB written", run.Written>>20))
	var largest int64
	for _, p := range s.dest.processes {
		resident, err := p.Memory()
		require.NoError(s.t, err)
		largest = max(largest, resident)
	}
	s.report("idle memory of a node, MiB", float64(largest>>20), "")
}

// awaitIdle returns a period of scaleIdleTime that follows the flush of the new logs. The nodes must write little
// during it and just before it, because a slow checkpoint of a few logs can delay that flush for as long.
func (s *scale) awaitIdle() Run {
	const lead, quietBytes = 10 * time.Second, 60 << 20
	watch := func(d time.Duration) Run {
		return s.measure("idle", func() { require.NoError(s.t, pause(s.ctx, d)) })
	}
	for {
		if watch(lead).Written >= quietBytes {
			continue
		}
		if run := watch(scaleIdleTime); run.Written < quietBytes {
			return run
		}
	}
}

// fill creates the topics with their records and group offsets. A group is named after its first topic.
func (s *scale) fill(source *system) {
	for app := range slices.Chunk(s.topics, scaleAppTopics) {
		created, err := source.side.Admin.CreateTopics(s.ctx, scalePartitions, 1, nil, app...)
		require.NoError(s.t, err)
		require.NoError(s.t, created.Error())
		s.written[app[0]] = map[recordPosition]string{}
		s.write(source, app, scaleRecords)
		var offsets kadm.Offsets
		for at := range s.written[app[0]] {
			offsets.AddOffset(at.topic, at.partition, scaleRecords, -1)
		}
		require.NoError(s.t, source.side.Admin.CommitAllOffsets(s.ctx, app[0], offsets))
	}
}

// write produces count records to each partition of an application. No two records have the same value.
func (s *scale) write(to *system, app []string, count int32) {
	written := s.written[app[0]]
	var records []*kgo.Record
	for _, topic := range app {
		for n := range scalePartitions * count {
			value := fmt.Appendf(nil, "%s/%d", topic, len(written)+len(records))
			records = append(records, &kgo.Record{Topic: topic, Partition: n % scalePartitions, Value: value})
		}
	}
	producer, err := testkit.NewClient(to.bootstrap, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(s.t, err)
	defer producer.Close()
	require.NoError(s.t, producer.ProduceSync(s.ctx, records...).FirstErr())
	for _, r := range records {
		at := recordPosition{r.Topic, r.Partition, r.Offset}
		require.Empty(s.t, written[at], "%v was acknowledged twice", at)
		written[at] = string(r.Value)
	}
}

// verify checks that every partition accepts a write, that its group would read that record next, and that each record
// is at the offset that either cluster acknowledged.
func (s *scale) verify() {
	unmoved := 0
	for app := range slices.Chunk(s.topics, scaleAppTopics) {
		s.write(s.dest, app, 1)
		require.Equal(s.t, s.written[app[0]], s.read(app))
		offsets, err := s.dest.side.Admin.FetchOffsets(s.ctx, app[0])
		require.NoError(s.t, err)
		for at := range s.written[app[0]] {
			switch committed := offsets[at.topic][at.partition].At; {
			case at.offset < scaleRecords:
			case committed == scaleRecords:
				unmoved++
			default:
				require.Equal(s.t, at.offset, committed, "the group offset for %v", at)
			}
		}
	}
	s.report("group offsets that were not moved past the offset jump", float64(unmoved), "")
}

// read consumes each partition of an application up to the record that was written after the failover.
func (s *scale) read(app []string) map[recordPosition]string {
	consumer, err := testkit.NewClient(s.dest.bootstrap, kgo.ConsumeTopics(app...))
	require.NoError(s.t, err)
	defer consumer.Close()
	values := map[recordPosition]string{}
	for unfinished := len(app) * scalePartitions; unfinished > 0; {
		fetches := consumer.PollFetches(s.ctx)
		require.NoError(s.t, fetches.Err())
		for r := range fetches.RecordsAll() {
			values[recordPosition{r.Topic, r.Partition, r.Offset}] = string(r.Value)
			if r.Offset >= scaleRecords {
				unfinished--
			}
		}
	}
	return values
}
