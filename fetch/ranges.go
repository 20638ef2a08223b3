package fetch

// This file has the valid ranges of the numbers that the source reports. Every response is checked where it
// is decoded, so that no other package sees a value that could keep the copy from accepting writes.

import (
	"cmp"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

const (
	// throttleMax is the longest that one response can delay the next Fetch. A source that enforces a
	// longer delay throttles that request as well.
	throttleMax = 30 * time.Second
	// clusterIDBytesMax limits the source's cluster id, which a stop writes to every partition. Kafka's
	// ids have 22 bytes.
	clusterIDBytesMax = 1024
)

// checkEpoch returns a *messages.HoldError unless a leader epoch from the source is valid or NoEpoch.
// what names the value.
func checkEpoch(what string, epoch int32) error {
	return checkRange(what, int64(epoch), int64(messages.SourceEpochMax))
}

// checkOffset returns a *messages.HoldError unless an offset from the source is valid or NoOffset.
func checkOffset(what string, offset int64) error {
	return checkRange(what, offset, messages.SourceOffsetMax)
}

func checkRange(what string, value, highest int64) error {
	if value >= -1 && value <= highest {
		return nil
	}
	return &messages.HoldError{
		Hold: messages.HoldSourceInvalid,
		Detail: fmt.Sprintf("the remote cluster reports the %s %d, but only values from -1 to %d are valid",
			what, value, highest),
	}
}

// epochOrNone returns NoEpoch in place of an invalid epoch, for values that mirroring can do without.
func epochOrNone(epoch int32) int32 {
	if checkEpoch("leader epoch", epoch) != nil {
		return messages.NoEpoch
	}
	return epoch
}

// checkFetchedPartition checks one partition of a Fetch response, except for its batches (see [Scan]).
func checkFetchedPartition(p *kmsg.FetchResponseTopicPartition) error {
	err := checkEpoch("leader epoch", p.CurrentLeader.LeaderEpoch)
	if p.ErrorCode != 0 {
		return err // The other fields have no meaning.
	}
	return cmp.Or(err,
		checkOffset("high watermark", p.HighWatermark), checkOffset("log start offset", p.LogStartOffset),
		checkEpoch("diverging epoch", p.DivergingEpoch.Epoch),
		checkOffset("epoch end offset", p.DivergingEpoch.EndOffset))
}
