package client

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
)

func TestRecordInTwoEntriesIsExportedOnce(t *testing.T) {
	entry := func(partition int32, start int64, values string) QuarantineEntry {
		return QuarantineEntry{QuarantineEntry: messages.QuarantineEntry{
			Topic: "t", Partition: partition, StartOffset: start, EndOffset: start + int64(len(values)), Detail: values,
		}}
	}
	entries := []QuarantineEntry{entry(0, 5, "aab"), entry(0, 6, "xy"), entry(0, 5, "aabb"), entry(1, 5, "a")}
	var filter repeatFilter
	var exported []byte
	for i, e := range entries {
		filter.begin(e, entries[i+1:])
		for n, value := range []byte(e.Detail) {
			if !filter.isRepeat(&kgo.Record{Offset: e.StartOffset + int64(n), Value: []byte{value}}) {
				exported = append(exported, value)
			}
		}
	}
	require.Equal(t, "aab"+"xy"+"b"+"a", string(exported))
}
