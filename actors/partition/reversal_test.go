package partition

import (
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// handedBackReplica is an empty log whose records are in the quarantine.
type handedBackReplica struct{ *idleReplica }

func (handedBackReplica) Quarantined(_ int64, match func(messages.QuarantineEntry) bool) (messages.QuarantineEntry, iter.Seq2[[]byte, error]) {
	if entry := (messages.QuarantineEntry{ID: "e", Reason: messages.RemovalHandback, EndOffset: 100}); match(entry) {
		return entry, nil
	}
	return messages.QuarantineEntry{}, nil
}

func TestLogLacksHandedBackRecordsUntilItHasCaughtUp(t *testing.T) {
	h := &Handle{replica: handedBackReplica{&idleReplica{}}, lag: fetch.NewLag()}
	require.True(t, h.LacksReplacedRecords(metadata.TopicStart{AfterHandback: true}))
	require.False(t, h.LacksReplacedRecords(metadata.TopicStart{}), "the entry is from before a later start")
	h.lag.Update(time.Now(), func(p *messages.Progress) { p.CoveredAt, p.CompleteAt = 1, 1 })
	require.False(t, h.LacksReplacedRecords(metadata.TopicStart{AfterHandback: true}))
}
