//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"

	"github.com/google/go-cmp/cmp"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
)

// crashOutcome is the final state of a scenario run.
type crashOutcome struct {
	Snapshots   []crashSnapshot
	Copied      []Batch  // batches that were mirrored before the last stop
	Tail        []string // records written locally after the mirrored batches, as values or control record types
	TailEpochs  []int32
	States      []string           // contents of __mirror_state, in order
	LeaderEpoch int32              // the destination's final leader epoch
	Stored      map[string][]int64 // offsets of the local records, by value
}

// crashSnapshot is the partition's description after a named step.
type crashSnapshot struct {
	Name string
	client.DescribedPartition
}

// summary formats the fields that must be equal with and without a crash.
func (s crashSnapshot) summary() string {
	return fmt.Sprintf("%s: %s, last mirror epoch %d, %d failures, %d open transactions, %d records truncated, "+
		"last truncation %d to %d, gap %d to %d", s.Name, s.State,
		s.LastMirrorEpoch, s.RetryAttempt, s.OpenTransactions, s.TruncatedRecords, s.TruncatedFrom, s.TruncatedTo,
		s.GapFrom, s.GapTo)
}

// readOutcome fills in r.outcome from the log files of the node, which must have shut down.
func (r *crashRun) readOutcome() error {
	var start int64
	r.source.Read(func(s *stub.State) { start = s.Topics[crashTopic].Partitions[0].LogStart })
	log, err := readLog(filepath.Join(r.node.DataDir(), crashTopic+"-0"))
	if err != nil {
		return err
	}
	end := &r.outcome
	end.Stored = map[string][]int64{}
	for rest := log; len(rest) > 0; {
		h, raw, next, err := batch.Next(rest)
		if err == nil {
			err = batch.CheckCRC(raw)
		}
		if err != nil {
			return fmt.Errorf("log at byte %d: %w", len(log)-len(rest), err)
		}
		rest = next
		switch {
		case h.BaseOffset < start: // Ignore batches that are below the log start offset but not yet deleted from disk.
		case h.BaseOffset < r.mirroredTo:
			one, err := splitBatches(raw)
			if err != nil {
				return err
			}
			end.Copied = append(end.Copied, one...)
		default:
			if err := end.addLocalBatch(h, raw); err != nil {
				return err
			}
		}
	}
	end.States, _, err = readMirrorStates(r.node.DataDir())
	return err
}

func (o *crashOutcome) addLocalBatch(h batch.Header, raw []byte) error {
	o.TailEpochs = append(o.TailEpochs, h.LeaderEpoch)
	if h.IsControl() {
		c, err := batch.ParseControl(raw)
		if err != nil {
			return err
		}
		o.Tail = append(o.Tail, strings.TrimSuffix(fmt.Sprintf("%s of %d", c.Type, h.ProducerID), " of -1"))
		return nil
	}
	for r, err := range batch.Records(raw) {
		if err != nil {
			return err
		}
		o.Tail = append(o.Tail, string(r.Value))
		o.Stored[string(r.Value)] = append(o.Stored[string(r.Value)], r.Offset)
	}
	return nil
}

// sourceBatches returns the batches that the source held when the topic was last stopped.
func (r *crashRun) sourceBatches() ([]Batch, error) {
	var b []byte
	r.source.Read(func(s *stub.State) { b = s.Topics[crashTopic].Partitions[0].Bytes() })
	all, err := splitBatches(b)
	return slices.DeleteFunc(all, func(b Batch) bool { return b.Base >= r.mirroredTo }), err
}

func readLog(dirName string) ([]byte, error) {
	names, err := filepath.Glob(filepath.Join(dirName, "*.log"))
	if err != nil {
		return nil, err
	}
	sort.Strings(names)
	var out []byte
	for _, name := range names {
		b, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		out = append(out, b...)
	}
	return out, nil
}

// readMirrorStates returns one string per record of __mirror_state in the data directory: the name
// of a state, "LME n" for last mirror epoch n, or "tombstone". live is the number of keys whose
// latest record is not a tombstone.
func readMirrorStates(data string) (list []string, live int, err error) {
	log, err := readLog(filepath.Join(data, messages.MirrorStateTopic+"-0"))
	if err != nil {
		return nil, 0, err
	}
	keys := map[string]bool{}
	for len(log) > 0 {
		_, raw, rest, err := batch.Next(log)
		if err != nil {
			// Return the records read so far, because a running node may still be writing this
			// batch.
			return list, 0, err
		}
		log = rest
		for r, err := range batch.Records(raw) {
			if err != nil {
				return list, 0, err
			}
			kind, _ := wire.MirrorStateType(r.Key)
			if kind == wire.RecordTypeAuditEvent { // these expire without a tombstone
				continue
			}
			keys[string(r.Key)] = r.Value != nil
			if kind == wire.RecordTypeRestorePoint { // these depend on the time
				continue
			}
			text, err := stateText(r)
			if err != nil {
				return list, 0, err
			}
			list = append(list, text)
		}
	}
	for _, on := range keys {
		if on {
			live++
		}
	}
	return list, live, nil
}

func stateText(r batch.Record) (string, error) {
	kind, err := wire.MirrorStateType(r.Key)
	switch {
	case err != nil:
		return "", err
	case r.Value == nil:
		return "tombstone", nil
	case kind == wire.RecordTypeLastMirrorEpochs:
		v := wire.NewPtrLastMirrorEpochsValue()
		if err := v.ReadFrom(r.Value); err != nil {
			return "", err
		}
		text := "LME"
		for _, t := range v.Topics {
			for _, p := range t.Partitions {
				text += fmt.Sprintf(" %d", p.LastMirrorEpoch)
			}
		}
		return text, nil
	default:
		v := wire.NewPtrMirrorPartitionStateValue()
		if err := v.ReadFrom(r.Value); err != nil {
			return "", err
		}
		text := messages.State(v.State).String()
		if cause, ok := r.Header("cause"); ok && v.State == int8(messages.StateFailed) {
			text += " (" + string(cause) + ")"
		}
		return text, nil
	}
}

// epochRecordsPerStop returns, for each failover in the output of readMirrorStates, how many
// records with a last mirror epoch it wrote. Tests use it to check that a failover that resumes
// after a crash does not write its record twice.
func epochRecordsPerStop(states []string) (counts []int) {
	stopping := false
	for _, s := range states {
		switch {
		case s == messages.StateStopping.String() && !stopping:
			stopping = true
			counts = append(counts, 0)
		case s == messages.StateStopped.String():
			stopping = false
		case strings.HasPrefix(s, "LME") && len(counts) > 0:
			counts[len(counts)-1]++
		}
	}
	return counts
}

// stopEpochGap is how many leader epochs a stop skips. One that a crash interrupts may skip them again.
const stopEpochGap = 1000

// compareWithBaseline returns an error if this run's outcome differs from what the scenario expects
// or from base, the outcome of a run without crashes. The leader epoch may differ within a margin,
// because a crash can add or avoid an epoch bump.
func (r *crashRun) compareWithBaseline(s *crashScenario, base crashOutcome) error {
	var errs []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	got := r.outcome
	check(len(base.Snapshots) == len(got.Snapshots), "%d snapshots, want %d", len(got.Snapshots), len(base.Snapshots))
	last := messages.NoEpoch
	for i := range min(len(base.Snapshots), len(got.Snapshots)) {
		check(base.Snapshots[i].summary() == got.Snapshots[i].summary(), "after %s\nbaseline: %s\ncrashed:  %s",
			base.Snapshots[i].Name, base.Snapshots[i].summary(), got.Snapshots[i].summary())
		last = got.Snapshots[i].LastMirrorEpoch
	}
	check(cmp.Equal(withoutRetries(base.States), withoutRetries(got.States)), "states (-baseline +crashed):\n%s",
		cmp.Diff(withoutRetries(base.States), withoutRetries(got.States)))
	check(cmp.Equal(s.epochRecords, epochRecordsPerStop(got.States)), "last mirror epoch records per stop: %v, want %v",
		epochRecordsPerStop(got.States), s.epochRecords)
	check(cmp.Equal(s.tail, got.Tail), "tail (-want +got):\n%s", cmp.Diff(s.tail, got.Tail))
	want, err := r.sourceBatches()
	check(err == nil && cmp.Equal(want, got.Copied), "copied batches differ (-source +node): %v\n%s",
		err, cmp.Diff(want, got.Copied))
	check(slices.IsSorted(got.TailEpochs), "epochs decrease: %v", got.TailEpochs)
	for _, e := range got.TailEpochs {
		check(e > last && e <= got.LeaderEpoch, "local batch has epoch %d, last mirror epoch %d, leader epoch %d",
			e, last, got.LeaderEpoch)
	}
	// A restart can both repeat the bump of a stop, and bump the epoch of the then writable partition.
	check(got.LeaderEpoch >= base.LeaderEpoch-1-s.epochSlack &&
		got.LeaderEpoch <= base.LeaderEpoch+(2+stopEpochGap)*int32(r.crashes)+s.epochSlack,
		"leader epoch %d after %d crashes, baseline %d", got.LeaderEpoch, r.crashes, base.LeaderEpoch)
	for _, a := range r.acked {
		if slices.Contains(s.tail, a.value) {
			check(slices.Equal(got.Stored[a.value], []int64{a.offset}), "%q is at %v, acknowledged at %d",
				a.value, got.Stored[a.value], a.offset)
		}
	}
	if len(errs) > 0 {
		errs = append(errs, fmt.Errorf("%d crashes, states %v", r.crashes, got.States),
			errors.New(r.node.process.Tail(80)))
	}
	return errors.Join(errs...)
}

// withoutRetries removes the states that depend on crash timing: repeated states, FAILED and
// EPOCH_FENCING. A restarted node may skip EPOCH_FENCING by bumping its leader epoch before a
// batch requires it.
func withoutRetries(states []string) []string {
	return slices.Compact(slices.DeleteFunc(slices.Clone(states), func(s string) bool {
		return s == messages.StateEpochFencing.String() || strings.HasPrefix(s, messages.StateFailed.String())
	}))
}
