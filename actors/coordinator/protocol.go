package coordinator

import (
	"errors"
	"slices"

	"kagami/actors"
	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
	"kagami/messages/wire"
)

// decodeWrites converts a WriteMirrorStates request into one fsm.Write per partition, in request
// order.
func decodeWrites(req *wire.WriteMirrorStatesRequest, lookup mirrorstate.TopicLookup) []fsm.Write {
	var out []fsm.Write
	for _, t := range req.Topics {
		created, _ := lookup(t.Name)
		for _, p := range t.Partitions {
			w := fsm.NewWrite(req.MirrorName, messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex})
			w.State = messages.State(p.State)
			w.LastMirrorEpoch = p.LastMirrorEpoch
			w.Hold = messages.Hold(p.Hold)
			w.Unreachable = p.Unreachable
			w.Forced = messages.ForcedRecovery{Hold: messages.Hold(p.ForcedHold), Principal: p.ForcedBy}
			w.LeaderEpoch = p.LeaderEpoch
			w.Number = p.WriteNumber
			w.Ticket = p.Ticket
			w.Created = created
			w.Cause = p.Cause
			w.Principal = p.Principal
			w.RequestID = p.RequestID
			w.Diagnostics = fsm.Diagnostics{
				Error: p.ErrorText, TruncatedRecords: p.CutRecords, TruncatedBytes: p.CutBytes,
				TruncatedFrom: p.CutFrom, TruncatedTo: p.CutTo,
				GapFrom: p.GapFrom, GapTo: p.GapTo, GapAtMillis: p.GapAtMs,
			}
			w.Progress = parseProgress(p.Progress)
			out = append(out, w)
		}
	}
	return out
}

// encodeWriteResponse encodes a WriteMirrorStates response from one result per partition, in
// request order.
func encodeWriteResponse(req *wire.WriteMirrorStatesRequest, responses []mirrorstate.Result) []byte {
	resp := wire.NewWriteMirrorStatesResponse()
	n := 0
	for _, t := range req.Topics {
		rt := wire.NewWriteMirrorStatesResponseTopicResult()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			a := responses[n]
			n++
			rp := wire.NewWriteMirrorStatesResponsePartitionResult()
			rp.PartitionIndex = p.PartitionIndex
			rp.ErrorCode = errorCode(a.Err)
			rp.PreviousState = int8(a.Previous)
			rp.RetryAttempt = a.Attempt
			if a.Err != nil {
				rp.ErrorMessage = a.Err.Error()
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil)
}

// encodeWriteError encodes a response in which every partition fails with err.
func encodeWriteError(req *wire.WriteMirrorStatesRequest, err error) []byte {
	n := 0
	for _, t := range req.Topics {
		n += len(t.Partitions)
	}
	return encodeWriteResponse(req, slices.Repeat([]mirrorstate.Result{{Err: err, Previous: messages.StateUnknown}}, n))
}

// encodeReadResponse encodes a ReadMirrorStates response. If err is set, every partition fails with it.
func encodeReadResponse(
	req *wire.ReadMirrorStatesRequest, read func(
		tp messages.TopicPartition, epoch int32, number int64,
	) messages.PartitionState, ticket int64, err error,
) []byte {
	resp := wire.NewReadMirrorStatesResponse()
	for _, t := range req.Topics {
		rt := wire.NewReadMirrorStatesResponseTopicStates()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			rp := wire.NewReadMirrorStatesResponsePartitionStateData()
			rp.PartitionIndex = p.PartitionIndex
			rp.State = int8(messages.StateUnknown)
			rp.ErrorCode = errorCode(err)
			if err == nil {
				fillState(&rp, read(messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex},
					p.LeaderEpoch, p.WriteNumber))
				rp.Ticket = ticket
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil)
}

func fillState(p *wire.ReadMirrorStatesResponsePartitionStateData, s messages.PartitionState) {
	p.LastMirrorEpoch = s.LastMirrorEpoch
	p.State = int8(s.State)
	p.PreviousState = int8(s.Previous)
	p.RetryAttempt = s.RetryAttempt
	p.Hold = string(s.Hold)
	p.Unreachable = s.Unreachable
	p.ForcedHold = string(s.Forced.Hold)
	p.ForcedBy = s.Forced.Principal
	p.ErrorText = s.Error
	p.CutRecords = s.TruncatedRecords
	p.CutBytes = s.TruncatedBytes
	p.CutFrom = s.TruncatedFrom
	p.CutTo = s.TruncatedTo
	p.GapFrom = s.GapFrom
	p.GapTo = s.GapTo
	p.GapAtMs = s.GapAtMillis
	p.LeaderEpoch = s.LeaderEpoch
	p.WriteNumber = s.WriteNumber
	p.Progress = formatProgress(s.Progress)
}

// partitionStateOf extracts a partition's state from a ReadMirrorStates response. A state code
// that the coordinator would never store becomes UNKNOWN.
func partitionStateOf(p wire.ReadMirrorStatesResponsePartitionStateData) messages.PartitionState {
	s := messages.PartitionState{
		State: messages.State(p.State), Previous: messages.State(p.PreviousState), RetryAttempt: p.RetryAttempt,
		LastMirrorEpoch: p.LastMirrorEpoch,
		Hold:            messages.Hold(p.Hold), Error: p.ErrorText, TruncatedRecords: p.CutRecords,
		TruncatedBytes: p.CutBytes,
		TruncatedFrom:  p.CutFrom, TruncatedTo: p.CutTo,
		GapFrom: p.GapFrom, GapTo: p.GapTo, GapAtMillis: p.GapAtMs, LeaderEpoch: p.LeaderEpoch,
		WriteNumber: p.WriteNumber,
		Unreachable: p.Unreachable,
		Forced:      messages.ForcedRecovery{Hold: messages.Hold(p.ForcedHold), Principal: p.ForcedBy},
	}
	s.Progress = parseProgress(p.Progress)
	if !s.State.Storable() {
		s.State = messages.StateUnknown
	}
	return s
}

// Kafka error codes that the coordinator and its client treat specially.
const (
	kafkaNone              int16 = 0
	kafkaInvalidRequest    int16 = 42
	kafkaFencedLeaderEpoch int16 = 74
)

// errorCode maps an error to its Kafka error code.
func errorCode(err error) int16 {
	if errors.Is(err, messages.ErrNotLeader) { // of the __mirror_state partition
		err = errors.Join(err, messages.ErrNotCoordinator)
	}
	return actors.ErrorCode(err)
}
