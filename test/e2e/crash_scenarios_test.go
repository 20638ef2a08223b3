//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
)

// scenarioLifecycle covers a mirror's full lifecycle: failover, failback with truncation, epoch
// fencing, failure, pause, failover with open transactions, a failed start, and deletion.
var scenarioLifecycle = crashScenario{
	name:         "life",
	tail:         append([]string{"ABORT of 5", "ABORT of 6"}, append(stoppedTail, "MIRROR_PID_RESET", "kept last")...),
	epochRecords: []int{1, 1, 0},
	// The final leader epoch may be one higher or lower than in another run, because the fetcher
	// and the metadata refresh sometimes both request an epoch bump.
	epochSlack: 1,
	run: func(w *crashRun) error {
		err := w.runSteps(
			crashStep{"mirror", w.mirrorInitialRecords},
			crashStep{"pause before a failover", w.pauseTopic},
			crashStep{
				"failover out of a pause", func() error {
					p, err := w.stopTopic()
					return w.recordSnapshot("first stop", p, err)
				},
			},
			crashStep{
				"first writes", func() error {
					return errors.Join(w.produce("lost 1", 5, 0), w.produce("lost 2", 5, 1))
				},
			},
			crashStep{"failback", w.failback},
			crashStep{"fencing", func() error {
				w.updateSource(func(p *stub.Partition) { p.Epoch = 30; p.Fill(2) })
				_, err := w.awaitCopied()
				return err
			}},
			crashStep{"failure", w.failAndRecover},
			crashStep{"pause", w.pauseAndResume},
			crashStep{"second failover", w.failOverWithOpenTransactions},
			crashStep{"failover out of a failed start", w.stopAfterFailedEpochLookup},
			crashStep{"audit", w.checkAudit},
		)
		if err == nil {
			err = w.deleteMirror()
		}
		return err
	},
}

// scenarioAudit is scenarioLifecycle with an audit after every step.
var scenarioAudit = crashScenario{
	name: "audit after each step", audit: true, tail: scenarioLifecycle.tail,
	epochRecords: scenarioLifecycle.epochRecords, epochSlack: scenarioLifecycle.epochSlack, run: scenarioLifecycle.run,
}

// failback restarts mirroring after a failover and waits until the node has truncated its local
// writes. The source has new records and reports that both logs agree up to leader epoch 0.
func (r *crashRun) failback() error {
	r.setLastMirrorEpoch(0)
	r.updateSource(func(p *stub.Partition) { p.Epoch = 1; p.Fill(2) })
	if err := r.forceStart(); err != nil {
		return err
	}
	// The failback truncates three records: two local writes and the MIRROR_PID_RESET.
	p, err := r.awaitTruncated(3, -1)
	if err == nil {
		err = r.checkReadOnly()
	}
	return r.recordSnapshot("failback", p, err)
}

// failAndRecover makes the source partition temporarily leaderless and recovers from the resulting
// failure.
func (r *crashRun) failAndRecover() error {
	const notLeader = 6
	r.updateSource(func(p *stub.Partition) {
		p.Leader = -1
		p.Code = notLeader
		p.NoHint = true
		p.Fill(1)
	})
	if _, err := r.awaitState("FAILED"); err != nil {
		return err
	}
	r.updateSource(func(p *stub.Partition) {
		p.Leader = 0
		p.Code = 0
	})
	// The partition may already have left FAILED through a retry or a restart.
	err := r.retryTopicRequest("recover", func(ctx context.Context, m string, t []string) (client.TopicResults, error) {
		res, err := r.adm.RecoverMirrorTopics(ctx, m, t)
		if errors.Is(res.Err(), messages.ErrInvalidMirrorStates) {
			return nil, err
		}
		return res, err
	})
	if err != nil {
		return err
	}
	_, err = r.awaitCopied()
	return err
}

func (r *crashRun) pauseAndResume() error {
	if err := r.pauseTopic(); err != nil {
		return err
	}
	r.updateSource(func(p *stub.Partition) { p.Fill(1) })
	if err := r.resumeTopic(); err != nil {
		return err
	}
	_, err := r.awaitCopied()
	return err
}

// failOverWithOpenTransactions mirrors two open transactions, then fails the topic over and writes to
// it.
func (r *crashRun) failOverWithOpenTransactions() error {
	r.updateSource(func(p *stub.Partition) {
		for pid := range int64(2) {
			p.Put(stub.Build(stub.Spec{
				Base: p.End(), Epoch: p.Epoch, Producer: true, ProducerID: 5 + pid, BaseSequence: 3,
				Transactional: true,
				Records:       []stub.Record{{Value: []byte("open")}},
			}))
		}
	})
	if _, err := r.awaitCopied(); err != nil {
		return err
	}
	return r.failover("second stop")
}

// stopAfterFailedEpochLookup restarts mirroring while the source fails DescribeClusterMirrors
// requests, waits until the partition is FAILED, and then fails it over.
func (r *crashRun) stopAfterFailedEpochLookup() error {
	const unknownServerError = -1
	r.source.Update(func(s *stub.State) { s.Mirrors[0][0].ErrorCode = unknownServerError })
	if err := r.forceStart(); err != nil {
		return err
	}
	if _, err := r.awaitState("FAILED"); err != nil {
		return err
	}
	p, err := r.stopTopic()
	return r.recordSnapshot("third stop", p, err)
}

// deleteMirror deletes the mirror and checks that the topic remains writable.
func (r *crashRun) deleteMirror() error {
	err := r.retry("delete mirror", func(ctx context.Context) error {
		return r.adm.DeleteClusterMirror(ctx, crashMirror)
	}, messages.ErrUnknownMirror)
	if err != nil {
		return err
	}
	if err := r.produce("kept last", 5, 11); err != nil {
		return err
	}
	return r.retry("wait for tombstones", func(context.Context) error {
		_, live, err := readMirrorStates(r.node.DataDir())
		if err == nil && live > 0 {
			err = fmt.Errorf("%d keys of the mirror are left", live)
		}
		return err
	})
}

// scenarioFencing requests a failover while the partition is in EPOCH_FENCING, waiting for its
// leader epoch to be bumped.
var scenarioFencing = crashScenario{
	name: "stop out of EPOCH_FENCING", blockAt: "partition.RaiseEpoch.begun,mirror.bump.before",
	tail: stoppedTail, epochRecords: []int{1},
	stateSequence: []string{"MIRRORING", "EPOCH_FENCING", "STOPPING", "LME 0", "STOPPED"},
	// The final leader epoch may vary by 30 between runs. The scenario appends a batch with epoch
	// 30, and it depends on timing whether the destination bumps its own epoch past 30 before the
	// stop.
	epochSlack: 30,
	run: func(w *crashRun) error {
		if err := w.mirrorInitialRecords(); err != nil {
			return err
		}
		begin := func() error {
			w.updateSource(func(p *stub.Partition) {
				w.mirroredTo = p.End()
				// Only the batch gets the new epoch. If the source announced it, the node could bump its
				// own epoch before it fetches the batch, and would skip EPOCH_FENCING.
				p.Put(stub.Build(stub.Spec{Base: p.End(), Epoch: 30, Records: []stub.Record{{Value: []byte("ahead")}}}))
			})
			return nil
		}
		err := w.whileBlocked(begin, func() error {
			// Accept FAILED too, because the final outcome is the same. If the node crashed just
			// before storing EPOCH_FENCING, the test's block hits the first metadata refresh after
			// the restart instead, and the partition fails.
			if _, err := w.awaitState("EPOCH_FENCING", "FAILED"); err != nil {
				return err
			}
			return w.requestStopAndConfirm()
		})
		if err != nil {
			return err
		}
		p, err := w.awaitState("STOPPED")
		if err = w.recordSnapshot("stop", p, err); err != nil {
			return err
		}
		err = errors.Join(w.produce("kept 1", 5, 9), w.produce("kept 2", 5, 10), w.produce("kept other", 6, 0))
		time.Sleep(strayFetchWait)
		return errors.Join(err, w.checkAudit())
	},
}

// scenarioPausing requests a failover while the partition is in PAUSING and is being removed from
// its fetcher.
var scenarioPausing = crashScenario{
	name: "stop out of PAUSING", blockAt: "partition.Unfetch.begun",
	tail: stoppedTail, epochRecords: []int{1},
	stateSequence: []string{"MIRRORING", "PAUSING", "STOPPING", "LME 0", "STOPPED"},
	run: func(w *crashRun) error {
		if err := w.mirrorInitialRecords(); err != nil {
			return err
		}
		err := w.whileBlocked(w.requestPause, func() error {
			if _, err := w.awaitState("PAUSING"); err != nil {
				return err
			}
			return w.requestStopAndConfirm()
		})
		if err != nil {
			return err
		}
		p, err := w.awaitState("STOPPED")
		return errors.Join(w.writeAfterStop("stop", p, err), w.checkAudit())
	},
}

// stopInTruncation fails the topic over and then calls startAndStop, which must restart mirroring
// and fail the topic over while it is in LOG_TRUNCATION. The partition must keep the last mirror epoch
// of the first stop.
func stopInTruncation(w *crashRun, startAndStop func() error) error {
	if err := w.mirrorInitialRecords(); err != nil {
		return err
	}
	p, err := w.stopTopic()
	if err = w.recordSnapshot("first stop", p, err); err != nil {
		return err
	}
	if err := errors.Join(w.produce("ours 1", 5, 0), w.produce("ours 2", 5, 1)); err != nil {
		return err
	}
	w.setLastMirrorEpoch(0)
	w.mirroredTo = w.sourceEnd()
	w.updateSource(func(p *stub.Partition) { p.Epoch = 1; p.Fill(2) })
	if err := startAndStop(); err != nil {
		return err
	}
	p, err = w.awaitState("STOPPED")
	if err = w.recordSnapshot("stop out of LOG_TRUNCATION", p, err); err != nil {
		return err
	}
	err = errors.Join(w.produce("kept 1", 5, 9), w.produce("kept 2", 5, 10), w.produce("kept other", 6, 0))
	time.Sleep(strayFetchWait)
	return errors.Join(err, w.checkAudit())
}

// scenarioEpochLookup requests a failover while the node's request for the source's last mirror
// epoch hangs.
var scenarioEpochLookup = crashScenario{
	name:         "stop out of LOG_TRUNCATION",
	tail:         append([]string{"MIRROR_PID_RESET", "ours 1", "ours 2"}, stoppedTail...),
	epochRecords: []int{1, 0}, stateSequence: []string{"STOPPED", "LOG_TRUNCATION", "STOPPING", "STOPPED"},
	run: func(w *crashRun) error {
		return stopInTruncation(w, func() error {
			w.source.Intercept(wire.KeyDescribeClusterMirrors, func(*stub.Request) stub.Reply {
				// Hang only once the partition is in LOG_TRUNCATION. The node sends the same
				// request earlier to validate the start, and that request must succeed.
				states, _, _ := readMirrorStates(w.node.DataDir())
				return stub.Reply{Hang: len(states) > 0 && states[len(states)-1] == "LOG_TRUNCATION"}
			})
			if err := w.forceStart(); err != nil {
				return err
			}
			if _, err := w.awaitState("LOG_TRUNCATION"); err != nil {
				return err
			}
			return w.requestStop()
		})
	},
}

// scenarioMidTruncation requests a failover after the node has durably recorded a pending log
// truncation, but before it has truncated the log.
var scenarioMidTruncation = crashScenario{
	name: "stop during a truncation", blockAt: "journal.data.Truncate.checkpointed",
	blockAtAfterRestart: "partition.Align.after",
	tail:                stoppedTail, epochRecords: []int{1, 0},
	stateSequence: []string{"STOPPED", "LOG_TRUNCATION", "STOPPING", "STOPPED"},
	run: func(w *crashRun) error {
		return stopInTruncation(w, func() error { return w.whileBlocked(w.forceStart, w.requestStopAndConfirm) })
	},
}

// scenarioTruncations covers the source events that remove mirrored records: an unclean
// election, a log start offset change, and retention that overtakes a paused mirror.
var scenarioTruncations = crashScenario{
	name: "truncations while mirroring", tail: stoppedTail, epochRecords: []int{1},
	run: func(w *crashRun) error {
		return w.runSteps(
			crashStep{"mirror", w.mirrorInitialRecords},
			crashStep{"follow unclean elections", w.allowUncleanElections},
			crashStep{"divergence", func() error {
				w.updateSource(func(p *stub.Partition) { p.Truncate(2); p.Epoch = 1; p.Fill(4) })
				p, err := w.awaitTruncated(2, -1)
				return w.recordSnapshot("divergence", p, err)
			}},
			crashStep{"trim", func() error {
				w.updateSource(func(p *stub.Partition) { p.Trim(3) })
				return w.awaitLogStart(3)
			}},
			crashStep{"pause", w.pauseTopic},
			crashStep{"retention", func() error {
				w.updateSource(func(p *stub.Partition) { p.Fill(6); p.Trim(p.End() - 2) })
				if err := w.resumeTopic(); err != nil {
					return err
				}
				p, err := w.awaitTruncated(2, w.sourceEnd()-2)
				if err == nil {
					err = w.awaitLogStart(w.sourceEnd() - 2)
				}
				return w.recordSnapshot("retention", p, err)
			}},
			crashStep{"failover", func() error { return w.failover("stop") }},
			crashStep{"audit", w.checkAudit},
		)
	},
}

// scenarioOtherCluster temporarily changes the source's cluster id, once in MIRRORING and once
// in PAUSED.
var scenarioOtherCluster = crashScenario{
	name: "another source cluster", tail: stoppedTail, epochRecords: []int{1},
	run: func(w *crashRun) error {
		return w.runSteps(
			crashStep{"mirror", w.mirrorInitialRecords},
			crashStep{"wrong cluster while MIRRORING", w.switchClusterID},
			crashStep{"back", func() error {
				p, err := w.awaitCopied()
				return w.recordSnapshot("mirroring again", p, err)
			}},
			crashStep{"pause", w.pauseTopic},
			crashStep{"wrong cluster while PAUSED", w.switchClusterID},
			crashStep{"back", func() error {
				p, err := w.awaitState("PAUSED")
				return w.recordSnapshot("paused again", p, err)
			}},
			crashStep{"resume", w.resumeTopic},
			crashStep{"copy", func() error { _, err := w.awaitCopied(); return err }},
			crashStep{"failover", func() error { return w.failover("stop") }},
			crashStep{"audit", w.checkAudit},
		)
	},
}

// switchClusterID changes the source's cluster id and checks that the partition fails and
// fetches nothing. It then restores the id and appends a record.
func (r *crashRun) switchClusterID() error {
	r.source.Update(func(s *stub.State) { s.ClusterID = "another" })
	was, err := r.awaitState("FAILED")
	if err != nil {
		return err
	}
	end := r.sourceEnd()
	r.updateSource(func(p *stub.Partition) { p.Fill(2) })
	time.Sleep(strayFetchWait)
	now, err := r.awaitState("FAILED")
	if err == nil && now.DestinationOffset != was.DestinationOffset {
		err = fmt.Errorf("%d records were fetched from another cluster", now.DestinationOffset-was.DestinationOffset)
	}
	r.source.Update(func(s *stub.State) {
		s.ClusterID = "the-source"
		p := s.Topics[crashTopic].Partitions[0]
		p.Truncate(end)
		p.Fill(1)
	})
	return err
}

// scenarioFiles exercises every file operation in package persistence through tiny segments,
// frequent flushes, many producers and truncation across segments.
var scenarioFiles = crashScenario{
	name: "files",
	props: map[string]string{
		"log.segment.bytes": "300", "log.flush.interval.ms": "20", "log.segment.delete.delay.ms": "0",
		"metadata.log.max.record.bytes.between.snapshots": "1000",
	},
	tail: stoppedTail, epochRecords: []int{1, 1},
	run: func(w *crashRun) error {
		fill := func(n int) func() error {
			return func() error {
				for i := range n {
					w.updateSource(func(p *stub.Partition) {
						p.Put(stub.Build(stub.Spec{
							Base: p.End(), Epoch: p.Epoch, Producer: true, ProducerID: int64(100 + i),
							Records: []stub.Record{{Value: []byte("value")}},
						}))
					})
					if _, err := w.awaitCopied(); err != nil {
						return err
					}
				}
				return nil
			}
		}
		return w.runSteps(
			crashStep{"mirror", w.mirrorInitialRecords},
			crashStep{"more", fill(8)},
			crashStep{
				"first stop", func() error { p, err := w.stopTopic(); return w.recordSnapshot("first stop", p, err) },
			},
			crashStep{"writes", func() (err error) {
				for i := range int32(2) {
					err = errors.Join(err, w.produce(fmt.Sprintf("lost %d", i), 5, i))
				}
				return err
			}},
			crashStep{"failback", w.failback},
			crashStep{"more", fill(4)},
			crashStep{"follow unclean elections", w.allowUncleanElections},
			crashStep{"divergence", func() error {
				w.updateSource(func(p *stub.Partition) { p.Truncate(6); p.Epoch = 2; p.Fill(16) })
				p, err := w.awaitTruncated(3+12, -1)
				return w.recordSnapshot("divergence", p, err)
			}},
			crashStep{"trim", func() error {
				w.updateSource(func(p *stub.Partition) { p.Trim(8) })
				return w.awaitLogStart(8)
			}},
			crashStep{"failover", func() error { return w.failover("stop") }},
			crashStep{"audit", w.checkAudit},
		)
	},
}
