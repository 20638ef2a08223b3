//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

// crashScenario is a sequence of operations that must have the same outcome with and without
// crashes.
type crashScenario struct {
	name                string
	props               map[string]string // node properties
	blockAt             string            // fault points (named places in the server's code) at which to pause the node
	blockAtAfterRestart string            // if set, replaces blockAt after a crash
	// If true, the output of `kagami audit` is compared with the live state after each step.
	audit bool
	run   func(w *crashRun) error

	// These fields describe the expected outcome. tail lists the locally written records that
	// follow the mirrored ones in the log. epochRecords says, for each failover, how often it
	// stores a last mirror epoch. stateSequence lists states that the partition must pass through
	// consecutively.
	tail          []string
	epochRecords  []int
	stateSequence []string
	// epochSlack is how much the final leader epoch may differ from that of the crash-free run.
	// Each crash allows a further difference of one.
	epochSlack int32
}

// crashRun is one execution of a scenario, with a stub Kafka cluster as the source and a node that
// crashes and restarts as the destination.
type crashRun struct {
	*crashNode
	source  *stub.Cluster
	id      messages.TopicID
	outcome crashOutcome
	// mirroredTo is the source's log end offset at the last failover. On the destination, the
	// records from this offset on were written locally.
	mirroredTo int64
	audit      bool
}

// runScenario runs a scenario once. envs holds the extra environment variables, such as a fault
// point, for each successive process of the node.
func runScenario(t *testing.T, s *crashScenario, envs ...[]string) (w *crashRun, err error) {
	t.Helper()
	ctx, cancel := crashContext(t)
	defer cancel()
	w = &crashRun{id: messages.NewTopicID(), audit: s.audit}
	if w.source, err = stub.Start(stub.Options{ClusterID: "the-source"}); err != nil {
		return nil, err
	}
	w.source.Update(func(st *stub.State) { st.NewTopic(crashTopic, w.id, 1) })
	w.crashNode, err = newCrashNode(ctx, crashNodeOptions{
		dir: t.TempDir(), blockAt: s.blockAt, blockAtAfterRestart: s.blockAtAfterRestart, props: s.props, envs: envs,
	})
	if err != nil {
		return nil, errors.Join(err, w.source.Close())
	}
	if err = s.run(w); err == nil {
		w.outcome.LeaderEpoch, err = w.leaderEpoch()
	}
	if err = errors.Join(err, w.close(), w.source.Close()); err == nil {
		err = w.readOutcome()
	}
	if err != nil && w.node.process != nil {
		err = fmt.Errorf("%w\n--- kagami:\n%s", err, w.node.process.Tail(60))
	}
	return w, err
}

func (r *crashRun) runSteps(all ...crashStep) error {
	for _, s := range all {
		if err := s.do(); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		if r.audit {
			if err := r.checkAudit(); err != nil {
				return fmt.Errorf("after %s: %w", s.name, err)
			}
		}
	}
	return nil
}

type crashStep struct {
	name string
	do   func() error
}

// recordSnapshot saves the partition's description for comparison with the crash-free run. It
// returns err unchanged.
func (r *crashRun) recordSnapshot(name string, p client.DescribedPartition, err error) error {
	r.outcome.Snapshots = append(r.outcome.Snapshots, crashSnapshot{name, p})
	return err
}

// updateSource modifies the source partition.
func (r *crashRun) updateSource(f func(p *stub.Partition)) {
	r.source.Update(func(s *stub.State) { f(s.Topics[crashTopic].Partitions[0]) })
}

func (r *crashRun) sourceEnd() (end int64) {
	r.source.Read(func(s *stub.State) { end = s.Topics[crashTopic].Partitions[0].End() })
	return end
}

// awaitCopied waits until the node has caught up with the source.
func (r *crashRun) awaitCopied() (client.DescribedPartition, error) {
	return r.awaitEndOffset(r.sourceEnd())
}

// awaitTruncated waits until the node has caught up and reports the given number of truncated
// records and the given gap end. gapTo is the end of the offset range that the source deleted
// before it was mirrored, or -1 if there is none.
func (r *crashRun) awaitTruncated(records, gapTo int64) (client.DescribedPartition, error) {
	if p, err := r.awaitCopied(); err != nil {
		return p, err
	}
	return r.awaitPartition(func(p client.DescribedPartition) error {
		if p.TruncatedRecords != records || p.GapTo != gapTo {
			return fmt.Errorf("%d records were truncated and the gap ends at %d, want %d and %d",
				p.TruncatedRecords, p.GapTo, records, gapTo)
		}
		return nil
	})
}

// mirrorInitialRecords starts mirroring four source records and waits for them.
func (r *crashRun) mirrorInitialRecords() error {
	r.updateSource(func(p *stub.Partition) { p.Fill(4) })
	err := r.createMirror(r.source.Address())
	if err == nil {
		err = r.forceStart()
	}
	if err == nil {
		_, err = r.awaitCopied()
	}
	return err
}

// forceStart starts mirroring with --force, which allows the node to truncate the records that the
// scenario wrote locally. The node must remember the --force across a crash.
func (r *crashRun) forceStart() error { return r.startTopic(r.id, 1, true) }

// setLastMirrorEpoch makes the source report that it once mirrored the topic up to the given leader
// epoch, as it would before a failback.
func (r *crashRun) setLastMirrorEpoch(lastMirrorEpoch int32) {
	r.source.Update(func(s *stub.State) {
		s.Versions = stub.VersionsWithMirrors()
		s.Mirrors[0] = append(s.Mirrors[0], stub.Mirror(crashMirror, messages.StateStopped,
			map[messages.TopicPartition]int32{{Topic: crashTopic}: lastMirrorEpoch}))
	})
}

// failover stops mirroring the topic and writes to it.
func (r *crashRun) failover(name string) error {
	p, err := r.stopTopic()
	return r.writeAfterStop(name, p, err)
}

// writeAfterStop saves p, the partition's status after a failover, and then writes to both
// clusters. The source gets a record that the node must not fetch. The node gets records from two
// producers, one of which starts with a nonzero sequence number. If err is not nil, writeAfterStop
// returns it without writing.
func (r *crashRun) writeAfterStop(name string, p client.DescribedPartition, err error) error {
	if err := r.recordSnapshot(name, p, err); err != nil {
		return err
	}
	r.mirroredTo = r.sourceEnd()
	r.updateSource(func(p *stub.Partition) { p.Fill(1) })
	if err := errors.Join(r.produce("kept 1", 5, 9), r.produce("kept 2", 5, 10),
		r.produce("kept other", 6, 0)); err != nil {
		return err
	}
	time.Sleep(strayFetchWait)
	_, err = r.awaitState("STOPPED")
	return err
}

// stoppedTail lists the records that the log must end with after crashRun.failover: the failover's
// control record and the three values that are produced afterwards.
var stoppedTail = []string{"MIRROR_PID_RESET", "kept 1", "kept 2", "kept other"}

// allowUncleanElections configures the mirror topic to truncate automatically when the source
// loses records, instead of waiting for an operator.
func (r *crashRun) allowUncleanElections() error {
	return r.retry("alter topic config", func(ctx context.Context) error {
		set := []kadm.AlterConfig{{Name: "mirror.support.unclean.leader.election", Value: new("true")}}
		res, err := kadm.NewClient(r.cl).AlterTopicConfigs(ctx, set, crashTopic)
		if err != nil {
			return err
		}
		return res[0].Err
	})
}
