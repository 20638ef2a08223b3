package messages

// The types in this file are stored in the metadata log as JSON. See docs/design/protection.md#the-start-of-the-log.

// LossCause says why a standby lacks a range of offsets below its log end.
type LossCause int8

// The causes. The repair of each also repairs the later ones.
const (
	LossGivenUp  LossCause = iota + 1 // an operator has given up damaged batches on this cluster
	LossHere                          // this cluster's log starts later than the source's
	LossOnTarget                      // the log of one of the target's brokers starts later than this cluster's
)

// MissingRange names the offsets [From, To) of a partition, in which a standby has no records.
type MissingRange struct {
	Cause     LossCause `json:"cause"`
	Partition int32     `json:"partition"`
	From      int64     `json:"from"`
	To        int64     `json:"to"`
	// Broker and TargetID, which is the topic's ID on the target, are set for LossOnTarget.
	Broker   int32   `json:"broker,omitempty"`
	TargetID TopicID `json:"targetId,omitzero"`
}

// LogStartCheck is the result of comparing the start of a topic's logs with the source's.
type LogStartCheck struct {
	// Missing is one range in which the source has records that the standby should have, or the zero value. Its offsets
	// are those at the time at which it was found.
	Missing MissingRange `json:"missing,omitzero"`
	// ExpiredBelow has, by partition, the end of the records that had expired under an earlier, shorter retention of
	// the source when the standby removed them.
	ExpiredBelow map[int32]int64 `json:"expiredBelow,omitempty"`
}

// IsZero reports whether there is nothing to store.
func (c LogStartCheck) IsZero() bool { return c.Missing.Cause == 0 && len(c.ExpiredBelow) == 0 }
