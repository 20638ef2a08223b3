//go:build integration

package replica

import (
	"context"
	"fmt"
	"hash/fnv"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// tortureOracle is the reference model of the random fault test. It computes the expected logs from
// the messages that the streams store.
type tortureOracle struct {
	mu       sync.Mutex
	layout   journal.Layout
	messages int
	commits  int
	staged   map[uint64][]byte // the batches that any node has staged, by digest
	logs     map[messages.PartitionKey]*oracleLog
}

type oracleLog struct {
	states   []journal.State // the state after each operation
	ops      []oracleOp
	batches  []oracleBatch
	accepted map[uint64]bool // hashes of the accepted batches
}

type oracleBatch struct {
	base, last int64
	bytes      []byte
}

func newTortureOracle() *tortureOracle {
	return &tortureOracle{
		layout: 1<<testShards - 1, logs: map[messages.PartitionKey]*oracleLog{}, staged: map[uint64][]byte{},
	}
}

// stagingLogs shows the oracle the batches that a node stages, which the journal does not contain.
type stagingLogs struct {
	LogStore
	oracle *tortureOracle
}

type stagingLog struct {
	persistence.Log
	oracle *tortureOracle
}

func (s stagingLogs) Open(
	ctx context.Context, tp messages.TopicPartition, cfg persistence.Config,
) (persistence.Log, error) {
	l, err := s.LogStore.Open(ctx, tp, cfg)
	return stagingLog{l, s.oracle}, err
}

func (s stagingLogs) Create(
	ctx context.Context, info persistence.Info, cfg persistence.Config,
) (persistence.Log, error) {
	l, err := s.LogStore.Create(ctx, info, cfg)
	return stagingLog{l, s.oracle}, err
}

func (l stagingLog) Stage(batches []byte) error {
	l.oracle.mu.Lock()
	l.oracle.staged[batch.Digest(batches)] = slices.Clone(batches)
	l.oracle.mu.Unlock()
	return l.Log.Stage(batches)
}

func appendHash(b []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(b)
	return h.Sum64()
}

func (o *tortureOracle) apply(x *torture, shard int32, sequence uint64, payload []byte) {
	m, err := journal.Parse(payload)
	if err != nil {
		x.errorf("message %d: %v", sequence, err)
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.messages++
	mark, ok := journal.MarkOf(m)
	for _, split := range mark.Splits {
		o.layout = o.layout.With(split.Shard)
	}
	if ok || journal.IsCarried(m) { // carried operations were applied at their own positions
		return
	}
	for i, e := range m.Entries {
		if o.layout.ShardOf(e.Key) != shard { // proposed by a node that had not yet read a split
			continue
		}
		l := o.logs[e.Key]
		if l == nil {
			l = &oracleLog{states: []journal.State{journal.NewState()}, accepted: map[uint64]bool{}}
			o.logs[e.Key] = l
		}
		next, verdict := journal.Decide(l.states[len(l.states)-1], journal.At(sequence, i), e.Op)
		l.states = append(l.states, next)
		op := oracleOp{position: journal.At(sequence, i), author: m.Author.Node, op: e.Op, verdict: verdict}
		op.op.Batches = nil
		l.ops = append(l.ops, op)
		if verdict != journal.Accepted {
			continue
		}
		switch e.Op.Kind {
		case journal.OpCommit:
			o.commits++
			e.Op.Batches = o.staged[e.Op.Digest]
			fallthrough
		case journal.OpAppend:
			err := eachBatch(e.Op.Batches, func(h batch.Header, b []byte) error {
				l.accepted[appendHash(b)] = true
				l.batches = append(l.batches, oracleBatch{h.BaseOffset, h.LastOffset(), b})
				return batch.CheckCRC(b)
			})
			if err != nil {
				x.errorf("append to %s: %v", e.Key, err)
			}
		case journal.OpTruncate:
			l.batches = slices.DeleteFunc(l.batches, func(b oracleBatch) bool { return b.last >= next.LogEnd })
		case journal.OpRestartAt:
			l.batches = nil
		}
	}
}

func (o *tortureOracle) shards() journal.Layout {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.layout
}

func (o *tortureOracle) latestState(key messages.PartitionKey) journal.State {
	return o.stateAt(key, 1<<62)
}

func (o *tortureOracle) stateAt(key messages.PartitionKey, position int64) journal.State {
	o.mu.Lock()
	defer o.mu.Unlock()
	l := o.logs[key]
	if l == nil {
		return journal.NewState()
	}
	i, found := slices.BinarySearchFunc(l.states, position, func(s journal.State, p int64) int {
		return int(s.Sequence - p)
	})
	if !found {
		i--
	}
	return l.states[i]
}

func (o *tortureOracle) bytes(key messages.PartitionKey, start, end int64) (out []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if l := o.logs[key]; l != nil {
		for _, b := range l.batches {
			if b.last >= start && b.base < end {
				out = append(out, b.bytes...)
			}
		}
	}
	return out
}

// checkAcknowledged checks that an acknowledged append is in the journal.
func (tor *torture) checkAcknowledged(key messages.PartitionKey, b []byte) {
	tor.oracle.mu.Lock()
	l := tor.oracle.logs[key]
	ok := l != nil && l.accepted[appendHash(b)]
	tor.oracle.mu.Unlock()
	tor.acked.Add(1)
	if !ok {
		tor.errorf("append to %s was acknowledged and isn't in the journal", key)
	}
}

// tortureTrace collects steps and log messages to print after a failure.
type tortureTrace struct {
	mu    sync.Mutex
	lines []string
	bad   map[messages.PartitionKey]string // names of the partitions that failed a check
}

// traceLinesMax limits the retained lines, and traceOpsMax the operations printed per partition.
const (
	traceLinesMax = 20000
	traceOpsMax   = 60
)

func (tor *torture) tracef(format string, args ...any) {
	line := fmt.Sprintf("%7.3fs ", time.Since(tor.clock.began).Seconds()*tortureSpeed) + fmt.Sprintf(format, args...)
	tor.trace.mu.Lock()
	defer tor.trace.mu.Unlock()
	if len(tor.trace.lines) >= traceLinesMax {
		tor.trace.lines = append(tor.trace.lines[:0], tor.trace.lines[traceLinesMax/2:]...)
	}
	tor.trace.lines = append(tor.trace.lines, line)
}

// markFailed includes a partition in the failure report.
func (tor *torture) markFailed(key messages.PartitionKey, name string) {
	tor.trace.mu.Lock()
	defer tor.trace.mu.Unlock()
	if tor.trace.bad == nil {
		tor.trace.bad = make(map[messages.PartitionKey]string)
	}
	tor.trace.bad[key] = name
}

// printTrace prints the history of the partitions that failed a check.
func (tor *torture) printTrace() {
	tor.trace.mu.Lock()
	defer tor.trace.mu.Unlock()
	shards := make(map[int32]bool)
	for key, name := range tor.trace.bad {
		shard := tor.shardOf(key)
		shards[shard] = true
		tor.t.Logf("%s is %s, in shard %d; its operations:\n%s", name, key, shard, tor.oracle.history(key))
		for _, n := range tor.nodes {
			if run := n.run.Load(); run != nil {
				tor.t.Logf("node %d: %s", n.id, run.describe(key))
			}
		}
	}
	var out strings.Builder
	for _, line := range tor.trace.lines {
		if tor.trace.relevant(line, shards) {
			out.WriteString(line)
			out.WriteByte('\n')
		}
	}
	tor.t.Logf("steps and logs, timed by the nodes' clock:\n%s", &out)
}

// relevant reports whether a line concerns a failed partition, its shard or a whole node. Set
// KAGAMI_TORTURE_LOG to print every line.
func (t *tortureTrace) relevant(line string, shards map[int32]bool) bool {
	if os.Getenv("KAGAMI_TORTURE_LOG") != "" {
		return true
	}
	if _, after, ok := strings.Cut(line, `"shard": `); ok {
		for shard := range shards {
			rest, ok := strings.CutPrefix(after, fmt.Sprint(shard))
			if ok && (rest == "" || rest[0] < '0' || rest[0] > '9') {
				return true
			}
		}
		return false
	}
	for key, name := range t.bad {
		if strings.Contains(line, name) || strings.Contains(line, key.TopicID.String()) {
			return true
		}
	}
	return strings.Contains(line, traceStep)
}

// traceStep is the prefix of trace lines about test steps and whole nodes, as opposed to single
// partitions.
const traceStep = "-- "

func (tor *torture) shardOf(key messages.PartitionKey) int32 {
	return tor.oracle.shards().ShardOf(key)
}

// describe formats the state of a replica and its shard on this node.
func (run *tortureRun) describe(key messages.PartitionKey) string {
	s := run.journal.ShardOf(key)
	_, record := s.Records()
	shard := fmt.Sprintf("shard applied %d, record %+v, covered %d, gaps %d",
		s.Applied(), record, s.Covered(), s.Stats().Gaps)
	if t := run.store.Image().TopicByID(key.TopicID); t != nil {
		if p, ok := t.Partition(key.Partition); ok {
			shard += fmt.Sprintf("; image %d has leader %d, epoch %d, replicas %v",
				run.store.Image().Offset(), p.Leader, p.LeaderEpoch, p.Replicas)
		}
	}
	o := run.journal.replica(key)
	if o == nil {
		return "no replica; " + shard
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return fmt.Sprintf("%+v, log %d-%d, %s, cause %v, %d kept from %s; %s",
		o.local.state, o.local.log.LogStart(), o.local.log.End(),
		o.catchUp.State(), o.catchUp.Cause(), len(o.catchUp.Buffered()), formatPosition(o.catchUp.BufferAfter()), shard)
}

func formatPosition(at int64) string {
	return fmt.Sprintf("%d.%d", journal.SequenceOf(at), at-journal.At(journal.SequenceOf(at), 0))
}

// history formats the most recent operations of a partition.
func (o *tortureOracle) history(key messages.PartitionKey) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	l := o.logs[key]
	if l == nil {
		return "none"
	}
	var out strings.Builder
	for i, op := range l.ops {
		if i < len(l.ops)-traceOpsMax {
			continue
		}
		fmt.Fprintf(&out, "%s node %d %s generation %s base %d end %d offset %d epoch %d of %d mode %d: %s\n",
			formatPosition(op.position), op.author,
			op.op.Kind, formatPosition(op.op.Generation), op.op.Base, op.op.End, op.op.Offset, op.op.Epoch, op.op.Node,
			op.op.Mode, op.verdict)
	}
	return out.String()
}

// oracleOp is a stored operation without its batches.
type oracleOp struct {
	position int64
	author   messages.NodeID
	op       journal.Operation
	verdict  journal.Refusal
}
