package scripted

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
	"kagami/test/virtual"
)

// createDivergedTopic gives the node a failed-over topic with four mirrored records, a
// MIRROR_PID_RESET control record and one locally written record. It then recreates the mirror for
// a new source that has different records in that topic. prepare configures that source.
func (fix *fixture) createDivergedTopic(prepare func(*stub.State)) (topic string) {
	fix.t.Helper()
	fix.src.Update(func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() })
	id := messages.NewTopicID()
	topic = fix.createSourceTopic("t", 1, func(tp *stub.Topic) {
		tp.ID = id
		tp.Partitions[0].Fill(4)
	})
	fix.mirrorAndAwait(topic)
	fix.stop(topic)
	fix.write(topic, "mine", 5)
	require.NoError(fix.t, fix.adm.DeleteClusterMirror(fix.ctx, fix.mirror))
	fix.src = startSource(fix.t, stub.Options{ClusterID: "peer-of-" + fix.mirror})
	fix.src.Update(func(s *stub.State) {
		p := s.NewTopic(topic, id, 1).Partitions[0]
		for range 9 {
			p.Put(stub.Build(stub.Spec{
				Base: p.End(), Epoch: p.Epoch, Records: []stub.Record{{Value: []byte("the peer's")}},
			}))
		}
		prepare(s)
	})
	fix.createMirror()
	return topic
}

const oneWay = "the source does not support KIP-1279; to fail back into it, use kagami reverse"

// The source's log is unrelated to the local one, and the source does not report where the two
// diverge (the last mirror epoch). A start must then be rejected unless --force allows it to
// replace the local log.
func TestStartWithoutLastMirrorEpochNeedsForce(t *testing.T) {
	t.Parallel()
	mirror := func(w *fixture, f func(*wire.DescribeClusterMirrorsResponseDescribedMirror)) func(*stub.State) {
		return func(s *stub.State) {
			s.Versions = stub.VersionsWithMirrors()
			m := stub.Mirror(w.mirror, messages.StateStopped, nil)
			f(&m)
			s.Mirrors[0] = append(s.Mirrors[0], m)
		}
	}
	for _, row := range []struct {
		name   string
		peer   func(w *fixture) func(*stub.State)
		oneWay bool
	}{
		{"mirror not listed", func(*fixture) func(*stub.State) {
			return func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() }
		}, false},
		{"unknown mirror error", func(w *fixture) func(*stub.State) {
			return mirror(w, func(m *wire.DescribeClusterMirrorsResponseDescribedMirror) {
				m.ErrorCode = wire.CodeUnknownClusterMirror
			})
		}, false},
		{"no permission to see the mirror", func(w *fixture) func(*stub.State) {
			return mirror(w, func(m *wire.DescribeClusterMirrorsResponseDescribedMirror) {
				m.ErrorCode = wire.CodeClusterMirrorAuthorizationFailed
			})
		}, false},
		{"partition not listed", func(w *fixture) func(*stub.State) {
			return mirror(w, func(*wire.DescribeClusterMirrorsResponseDescribedMirror) {})
		}, false},
		{"no mirror API", func(*fixture) func(*stub.State) { return func(*stub.State) {} }, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newFixture(t)
				topic := w.createDivergedTopic(row.peer(w))
				require.ErrorContains(t, w.tryStart(topic), "would remove 5 records")
				w.forceStart(topic)
				w.awaitEqual(topic)
				p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
					return p.State == "MIRRORING" && p.Lag == 0
				})
				require.Equal(t, []int64{6, 0, 6}, []int64{p.TruncatedRecords, p.TruncatedFrom, p.TruncatedTo})
				require.NotZero(t, w.produce(topic, plainBatch("x")).ErrorCode)
				want := 0
				if row.oneWay {
					want = 1
				}
				warnings := 0
				for line := range strings.Lines(w.node.log.String()) {
					if strings.Contains(line, `"mirror": "`+w.mirror+`"`) && strings.Contains(line, oneWay) {
						warnings++
					}
				}
				require.Equal(t, want, warnings, "number of one-way warnings")
			})
		})
	}
}

// After an unclean election, the source lacks records that were already mirrored. The partition
// stays FAILED until --recover --force truncates it to the records that both logs share. The
// source's new log may be longer than the copy, shorter or empty.
func TestUncleanSourceElectionNeedsForcedRecovery(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name       string
		lost, more int
		truncated  int64
	}{
		{"ahead", 7, 20, 7}, {"behind", 7, 2, 7}, {"nothing new", 7, 0, 7}, {"empty", 25, 0, 25},
		{"empty then new records", 25, 3, 25},
	} {
		t.Run(row.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newFixture(t)
				w.src = startSource(t, stub.Options{Brokers: 2, ClusterID: "source-of-" + w.mirror})
				topic := w.createSourceTopic("t", 2, func(tp *stub.Topic) {
					tp.Configs["unclean.leader.election.enable"] = "true"
					tp.Partitions[0].Epoch = 1
					tp.Partitions[0].Fill(25)
					tp.Partitions[1].Fill(5)
				})
				w.mirrorAndAwait(topic)
				w.updateSource(topic, 0, func(p *stub.Partition) {
					p.Truncate(int64(25 - row.lost))
					p.Leader = 1
					p.Epoch = 2
					for range row.more {
						p.Put(stub.Build(stub.Spec{
							Base: p.End(), Epoch: 2, Records: []stub.Record{{Value: []byte("after the election")}},
						}))
					}
				})
				w.recoverFromDivergence(topic, 25)
				w.awaitEqual(topic)
				p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
					return p.State == "MIRRORING" && p.TruncatedRecords > 0
				})
				require.Equal(t, []int64{row.truncated, 25 - row.truncated}, []int64{
					p.TruncatedRecords, p.TruncatedFrom,
				})
				w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(3) })
				w.updateSource(topic, 1, func(p *stub.Partition) { p.Fill(3) })
				w.awaitEqual(topic)
				require.Zero(t, w.describe(topic, 1).TruncatedRecords)
				w.stop(topic)
				require.Equal(t, int32(2), w.describe(topic, 0).LastMirrorEpoch)
			})
		})
	}
}
