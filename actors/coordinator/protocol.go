package coordinator

import (
	"errors"
	"slices"

	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
	"kagami/messages/wire"
)

// writesOf turns a WriteMirrorStates request into the core's writes, in order.
func writesOf(req *wire.WriteMirrorStatesRequest, lives mirrorstate.Lives) []fsm.Write {
	var out []fsm.Write
	for _, t := range req.Topics {
		created := messages.NoOffset
		if c, ok := lives(t.Name); ok {
			created = c
		}
		for _, p := range t.Partitions {
			w := fsm.NewWrite(req.MirrorName, messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex})
			w.State, w.LME, w.Hold = messages.State(p.State), p.LastMirrorEpoch, messages.Hold(p.Hold)
			w.LeaderEpoch, w.Number, w.Ticket, w.Created = p.LeaderEpoch, p.WriteNumber, p.Ticket, created
			w.Cause, w.Principal, w.RequestID = p.Cause, p.Principal, p.RequestID
			w.Notes = fsm.Notes{
				Error: p.ErrorText, CutRecords: p.CutRecords, CutBytes: p.CutBytes, CutFrom: p.CutFrom, CutTo: p.CutTo,
				GapFrom: p.GapFrom, GapTo: p.GapTo, GapAtMillis: p.GapAtMs,
			}
			w.Progress = parseProgress(p.Progress)
			out = append(out, w)
		}
	}
	return out
}

// writeAnswer answers a request; answers are in the order of writesOf.
func writeAnswer(req *wire.WriteMirrorStatesRequest, answers []mirrorstate.Answer) []byte {
	resp := wire.NewWriteMirrorStatesResponse()
	n := 0
	for _, t := range req.Topics {
		rt := wire.NewWriteMirrorStatesResponseTopicResult()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			a := answers[n]
			n++
			rp := wire.NewWriteMirrorStatesResponsePartitionResult()
			rp.PartitionIndex, rp.ErrorCode = p.PartitionIndex, coordinatorCode(a.Err)
			rp.PreviousState, rp.RetryAttempt = int8(a.Previous), a.Attempt
			if a.Err != nil {
				rp.ErrorMessage = a.Err.Error()
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil)
}

// writeRefusal answers every partition of a request with the same error.
func writeRefusal(req *wire.WriteMirrorStatesRequest, err error) []byte {
	n := 0
	for _, t := range req.Topics {
		n += len(t.Partitions)
	}
	return writeAnswer(req, slices.Repeat([]mirrorstate.Answer{{Err: err, Previous: messages.StateUnknown}}, n))
}

// readAnswer answers a read, or refuses every partition with err.
func readAnswer(req *wire.ReadMirrorStatesRequest, read func(tp messages.TopicPartition, epoch int32, number int64) messages.PartitionState, ticket int64, err error) []byte {
	resp := wire.NewReadMirrorStatesResponse()
	for _, t := range req.Topics {
		rt := wire.NewReadMirrorStatesResponseTopicStates()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			rp := wire.NewReadMirrorStatesResponsePartitionStateData()
			rp.PartitionIndex, rp.State, rp.ErrorCode = p.PartitionIndex, int8(messages.StateUnknown), coordinatorCode(err)
			if err == nil {
				fillState(&rp, read(messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex}, p.LeaderEpoch, p.WriteNumber))
				rp.Ticket = ticket
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil)
}

func fillState(p *wire.ReadMirrorStatesResponsePartitionStateData, s messages.PartitionState) {
	p.LastMirrorEpoch, p.State, p.PreviousState, p.RetryAttempt = s.LME, int8(s.State), int8(s.Previous), s.RetryAttempt
	p.Hold = string(s.Hold)
	p.ErrorText, p.CutRecords, p.CutBytes, p.CutFrom, p.CutTo = s.Error, s.CutRecords, s.CutBytes, s.CutFrom, s.CutTo
	p.GapFrom, p.GapTo, p.GapAtMs = s.GapFrom, s.GapTo, s.GapAtMillis
	p.LeaderEpoch, p.WriteNumber = s.LeaderEpoch, s.WriteNumber
	p.Progress = formatProgress(s.Progress)
}

// stateOf is the other way round. -1 and 16 count as UNKNOWN, and so does any
// code that isn't one.
func stateOf(p wire.ReadMirrorStatesResponsePartitionStateData) messages.PartitionState {
	s := messages.PartitionState{
		State: messages.State(p.State), Previous: messages.State(p.PreviousState), RetryAttempt: p.RetryAttempt, LME: p.LastMirrorEpoch,
		Hold: messages.Hold(p.Hold), Error: p.ErrorText, CutRecords: p.CutRecords, CutBytes: p.CutBytes, CutFrom: p.CutFrom, CutTo: p.CutTo,
		GapFrom: p.GapFrom, GapTo: p.GapTo, GapAtMillis: p.GapAtMs, LeaderEpoch: p.LeaderEpoch, WriteNumber: p.WriteNumber,
	}
	s.Progress = parseProgress(p.Progress)
	if !s.State.Storable() {
		s.State = messages.StateUnknown
	}
	return s
}

// Kafka's codes that pass between leaders, coordinators and the controller.
const (
	kafkaNone                 int16 = 0
	kafkaRequestTimedOut      int16 = 7
	kafkaCoordinatorLoading   int16 = 14
	kafkaCoordinatorMissing   int16 = 15
	kafkaNotCoordinator       int16 = 16
	kafkaInvalidRequest       int16 = 42
	kafkaStorage              int16 = 56
	kafkaFencedLeaderEpoch    int16 = 74
	kafkaUnknownServerFailure int16 = -1
)

// coordinatorCode is the only place here that makes Kafka codes.
func coordinatorCode(err error) int16 {
	switch {
	case err == nil:
		return kafkaNone
	case errors.Is(err, messages.ErrFencedLeaderEpoch):
		return kafkaFencedLeaderEpoch // a write of an older leader, or a late copy
	case errors.Is(err, messages.ErrInvalidMirrorStates):
		return wire.CodeInvalidClusterMirrorStates // outside the transition table
	case errors.Is(err, messages.ErrNotCoordinator), errors.Is(err, messages.ErrNotLeader):
		return kafkaNotCoordinator // another node's shard, or ours no more
	case errors.Is(err, messages.ErrCoordinatorLoading):
		return kafkaCoordinatorLoading // replay isn't done
	case errors.Is(err, messages.ErrTimedOut):
		return kafkaRequestTimedOut // too much is waiting, or the append took too long
	case errors.Is(err, messages.ErrStorage):
		return kafkaStorage // the disk failed
	case errors.Is(err, messages.ErrInvalidRequest):
		return kafkaInvalidRequest
	default:
		return kafkaUnknownServerFailure
	}
}
