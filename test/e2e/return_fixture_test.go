//go:build integration

package e2e

// This file has the helpers of the return tests. They hand topics back to the fixture's source
// cluster, so fix.source and fix.a are the target.

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// tryCommand runs a kagami command on a mirror. command may have several words.
func (fix *fixture) tryCommand(mirror, command string, args ...string) (kafka.Result, error) {
	common := []string{"--bootstrap-server", fix.bootstrap(), "--mirror", mirror, "--timeout", testkit.Timeout.String()}
	return Run(fix.ctx, "kagami", slices.Concat(strings.Fields(command), common, args)...)
}

// runJSON is like tryCommand, and requires an exit code. It returns the fields that the output shares with a report,
// which include all of a plan.
func (fix *fixture) runJSON(code int, mirror, command string, args ...string) (report messages.TargetReport) {
	fix.t.Helper()
	res, err := fix.tryCommand(mirror, command+" --json", args...)
	require.NoError(fix.t, err)
	require.Equal(fix.t, code, res.Code, "%s %v: %s%s", command, args, res.Stdout, res.Stderr)
	require.NoError(fix.t, json.Unmarshal([]byte(res.Stdout), &report), "%s %v: %s", command, args, res.Stderr)
	return report
}

// awaitReturn waits until the mirror's return satisfies done.
func (fix *fixture) awaitReturn(mirror string, done func(messages.TargetReport) bool) (r messages.TargetReport) {
	fix.t.Helper()
	testkit.Await(fix.t, "the return", func() (err error) {
		r, err = fix.adm.Target(fix.ctx, messages.TargetRequest{
			Action: messages.TargetStatus, Mirror: mirror, Return: true,
		})
		if err == nil && !done(r) {
			err = fmt.Errorf("%s %s, problem %q, partitions %+v", r.Phase, r.Step(), r.Problem, r.Partitions)
		}
		return err
	})
	return r
}

func (fix *fixture) returnStatus(mirror string) messages.TargetReport {
	fix.t.Helper()
	return fix.awaitReturn(mirror, func(messages.TargetReport) bool { return true })
}

func hasEnded(r messages.TargetReport) bool { return r.Phase.Ended() }

// startReturn runs `kagami reverse`, and waits until the target has caught up.
func (fix *fixture) startReturn(mirror string, args ...string) messages.TargetReport {
	fix.t.Helper()
	// Without the option, the plan would wait for the writer of a tail to stay silent.
	fix.runJSON(0, mirror, "reverse --yes --lock-out-writers", args...)
	return fix.awaitReturn(mirror, func(r messages.TargetReport) bool { return r.Ready })
}

// switchBack runs `kagami switchover` on the mirror's return.
func (fix *fixture) switchBack(mirror string, args ...string) messages.TargetReport {
	fix.t.Helper()
	fix.runJSON(0, mirror, "switchover --yes --quiet-period 0s --to "+fix.returnStatus(mirror).Address, args...)
	return fix.awaitReturn(mirror, hasEnded)
}

// switchOverAtOnce moves the topics of a return without waiting for their clients, as if those had just started.
func (fix *fixture) switchOverAtOnce(mirror string) {
	fix.t.Helper()
	_, err := fix.adm.Target(fix.ctx, messages.TargetRequest{Action: messages.TargetSwitchover, Mirror: mirror})
	require.NoError(fix.t, err)
	fix.awaitReturn(mirror, hasEnded)
}

// finishReturn is like switchBack, and then has the topics mirrored again.
func (fix *fixture) finishReturn(mirror string, args ...string) messages.TargetReport {
	fix.t.Helper()
	report := fix.switchBack(mirror, args...)
	fix.runJSON(0, mirror, "reverse --yes")
	return report
}

// abortReturn runs `kagami target remove` on the mirror's return.
func (fix *fixture) abortReturn(mirror string, args ...string) messages.TargetReport {
	fix.t.Helper()
	fix.runJSON(0, mirror, "target remove --yes", args...)
	return fix.awaitReturn(mirror, hasEnded)
}

// targetConfig returns the option --target-config for a file with the security settings that Kagami
// needs to join the target as a broker, followed by the given key=value lines.
func (fix *fixture) targetConfig(lines ...string) string {
	fix.t.Helper()
	if s := fix.source.Security(); s != nil {
		lines = append([]string{
			"guest.principals=User:" + s.Broker.Name, "guest.ssl.keystore.type=PEM",
			"guest.ssl.keystore.location=" + s.KeyStoreFile,
			fmt.Sprintf("guest.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "+
				"user_%s=%q user_%s=%q;",
				s.Broker.Name, s.Broker.Password, s.Other.Name, s.Other.Password),
		}, lines...)
	}
	return "--target-config=" + fix.writeMirrorConfig(lines...)
}

// failOver stops mirroring the topics once both clusters have the same records.
func (fix *fixture) failOver(mirror string, topics ...string) {
	fix.t.Helper()
	testkit.Await(fix.t, "mirrored records", func() error { return AwaitEnds(fix.ctx, fix.a, fix.b, topics...) })
	fix.runMirrorsTool("--stop", "--mirror", mirror, "--topics", strings.Join(topics, ","))
	fix.awaitState(mirror, "STOPPED", topics...)
}

// logSnapshot is the content of a partition.
type logSnapshot struct {
	Ends
	stable  int64
	batches []byte
	records [2][]string // by isolation level
}

// snapshotLogs reads the topics from one cluster.
func (fix *fixture) snapshotLogs(side *Side, topics ...string) map[messages.TopicPartition]logSnapshot {
	fix.t.Helper()
	logs := map[messages.TopicPartition]logSnapshot{}
	for _, topic := range topics {
		testkit.Await(fix.t, "content of "+topic, func() error {
			stable, err := side.Admin.ListCommittedOffsets(fix.ctx, topic)
			if err != nil || stable.Error() != nil {
				return fmt.Errorf("list stable offsets: %w, %w", err, stable.Error())
			}
			ends, err := side.TopicEnds(fix.ctx, topic)
			for p, e := range ends {
				tp := messages.TopicPartition{Topic: topic, Partition: p}
				if logs[tp], err = fix.readRange(side, tp, e, stable[topic][p].Offset); err != nil {
					break
				}
			}
			return err
		})
	}
	return logs
}

// readRange fetches a range of a partition with both isolation levels.
func (fix *fixture) readRange(side *Side, tp messages.TopicPartition, ends Ends, stable int64) (logSnapshot, error) {
	log := logSnapshot{Ends: ends, stable: stable}
	detail, err := side.Topic(fix.ctx, tp.Topic)
	if err != nil {
		return log, err
	}
	for isolation, end := range []int64{ends.End, stable} {
		opts := kgo.ProcessFetchPartitionOpts{
			Offset:         ends.Start,
			IsolationLevel: []kgo.IsolationLevel{kgo.ReadUncommitted(), kgo.ReadCommitted()}[isolation],
		}
		for opts.Offset < end {
			resp, err := side.fetchIsolated(fix.ctx, detail, tp.Partition, detail.Partitions[tp.Partition].Leader,
				opts.Offset, int8(isolation))
			if err != nil {
				return log, err
			}
			if isolation == 0 {
				log.batches = append(log.batches,
					bytes.Join(rawBatches(resp.RecordBatches, Ends{opts.Offset, end}), nil)...)
			}
			fetched, next := kgo.ProcessFetchPartition(opts, resp, kgo.DefaultDecompressor(), nil)
			if fetched.Err != nil || next <= opts.Offset {
				return log, fmt.Errorf("%s: read %s at %d of %d: %w", side.Name, tp, opts.Offset, end, fetched.Err)
			}
			for _, r := range fetched.Records {
				if r.Offset < end {
					log.records[isolation] = append(log.records[isolation], fmt.Sprintf("%d %d %s=%s %t %v",
						r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Value, r.Value == nil, r.Headers))
				}
			}
			opts.Offset = next
		}
	}
	return log, nil
}

// rawBatches returns the complete batches that overlap a range of offsets.
func rawBatches(log []byte, within Ends) (out [][]byte) {
	batches, _ := splitBatches(log) // After an error, batches are missing, which fails the caller's comparison.
	for _, b := range batches {
		if b.Last >= within.Start && b.Base < within.End {
			out = append(out, log[:b.Size])
		}
		log = log[b.Size:]
	}
	return out
}

const posCRC = 17

func producerOf(batch []byte) int64 { return int64(binary.BigEndian.Uint64(batch[posProducerID:])) }

// compareCopy returns an error unless a batch on the target equals Kagami's, except for the leader
// epoch, a remapped producer ID and the CRC.
func compareCopy(original, copied []byte) error {
	want := bytes.Clone(original)
	copy(want[posEpoch:posEpoch+4], copied[posEpoch:])
	if id := producerOf(copied); id >= 0 && (id^producerOf(original))&^messages.ProducerMaskBits == 0 {
		binary.BigEndian.PutUint64(want[posProducerID:], uint64(id))
		binary.BigEndian.PutUint32(want[posCRC:],
			crc32.Checksum(want[posAttributes:], crc32.MakeTable(crc32.Castagnoli)))
	}
	if !bytes.Equal(want, copied) {
		return fmt.Errorf("the batch with header %x was copied as %x", original[:headerSize], copied[:headerSize])
	}
	return nil
}

// requireReturned requires that the segment files of every replica on the target, and reads with
// both isolation levels, match a snapshot of Kagami. Only the topics in grown may have later records.
func (fix *fixture) requireReturned(logs map[messages.TopicPartition]logSnapshot, grown ...string) {
	fix.t.Helper()
	for tp, want := range logs {
		var got logSnapshot
		var detail kadm.TopicDetail
		var ends map[int32]Ends
		testkit.Await(fix.t, "content of "+tp.String(), func() (err error) { // A broker's metadata may be behind.
			if detail, err = fix.a.Topic(fix.ctx, tp.Topic); err != nil {
				return err
			}
			if p := detail.Partitions[tp.Partition]; len(p.ISR) != len(p.Replicas) ||
				int(slices.Max(append(p.Replicas, 0))) > len(fix.source.IDs()) {
				return fmt.Errorf("the replicas are %v and the ISR is %v", p.Replicas, p.ISR)
			}
			if ends, err = fix.a.TopicEnds(fix.ctx, tp.Topic); err == nil {
				got, err = fix.readRange(fix.a, tp, want.Ends, want.stable)
			}
			return err
		})
		require.Equal(fix.t, want.records, got.records, "records of %s", tp)
		require.Equal(fix.t, want.Start, ends[tp.Partition].Start, "log start of %s", tp)
		compared := Ends{want.Start, 1 << 62}
		if slices.Contains(grown, tp.Topic) {
			compared.End = want.End
		} else {
			require.Equal(fix.t, want.End, ends[tp.Partition].End, "log end of %s", tp)
		}
		originals := rawBatches(want.batches, compared)
		for _, id := range detail.Partitions[tp.Partition].Replicas {
			files, err := readLog(filepath.Join(fix.source.LogDir(int(id)), tp.String()))
			require.NoError(fix.t, err)
			copies := rawBatches(files, compared)
			require.Equal(fix.t, len(originals), len(copies), "batches of %s on broker %d", tp, id)
			for i := range copies {
				require.NoError(fix.t, compareCopy(originals[i], copies[i]), "%s on broker %d", tp, id)
			}
			require.True(fix.t, bytes.Equal(got.batches, bytes.Join(copies, nil)),
				"%s differs between broker %d and the leader", tp, id)
		}
	}
}

// targetSettings describes what a return changes on the target and must restore: the topics' IDs,
// config overrides and assignments, and the registered brokers.
func (fix *fixture) targetSettings(topics ...string) (lines []string, _ error) {
	details, err := fix.a.Admin.ListTopics(fix.ctx, topics...)
	if err != nil {
		return nil, err
	}
	details.EachPartition(func(p kadm.PartitionDetail) {
		lines = append(lines, fmt.Sprintf("%s %s partition %d on %v, %d in sync",
			p.Topic, details[p.Topic].ID, p.Partition, p.Replicas, len(p.ISR)))
	})
	configs, err := fix.a.Admin.DescribeTopicConfigs(fix.ctx, topics...)
	for _, topic := range configs {
		for _, c := range topic.Configs {
			if c.Source.String() == "DYNAMIC_TOPIC_CONFIG" {
				lines = append(lines, fmt.Sprintf("%s %s=%s", topic.Name, c.Key, c.MaybeValue()))
			}
		}
	}
	if err != nil {
		return nil, err
	}
	brokers, err := fix.registeredBrokers()
	return append(slices.Sorted(slices.Values(lines)), fmt.Sprint("brokers ", brokers)), err
}

// registeredBrokers returns the IDs of the target's brokers. Since Kafka 4.0, that includes fenced ones.
func (fix *fixture) registeredBrokers() ([]int32, error) {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeFencedBrokers = true
	resp, err := req.RequestWith(fix.ctx, fix.a.cl)
	if err != nil {
		return nil, err
	}
	ids := map[int32]bool{}
	for _, b := range resp.Brokers {
		ids[b.NodeID] = true
	}
	return slices.Sorted(maps.Keys(ids)), nil
}

// rememberTargetSettings returns a function that waits until the target has its current settings again.
func (fix *fixture) rememberTargetSettings(topics ...string) (awaitRestored func()) {
	fix.t.Helper()
	want, err := fix.targetSettings(topics...)
	require.NoError(fix.t, err)
	return func() {
		fix.t.Helper()
		testkit.Await(fix.t, "the target's original settings", func() error {
			got, err := fix.targetSettings(topics...)
			if err == nil && !slices.Equal(want, got) {
				err = fmt.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
			return err
		})
	}
}
