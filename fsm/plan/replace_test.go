package plan

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestConsentLiftsTheRefusalsThatAskForIt(t *testing.T) {
	for name, topic := range map[string]*Topic{
		"unrelated":       {There: make([]Partition, 1), Log: Log{Compared: true, Own: 7}},
		"more partitions": {There: make([]Partition, 2), Log: Log{Own: 7}},
		"tiered":          {There: make([]Partition, 1), Log: Log{Own: 7}, Tiered: true},
	} {
		topic.Name = "orders"
		topic.Partitions = 1
		s := healthy(Add)
		s.Topics = []*Topic{topic}
		verdict, _ := Report(s)
		require.Contains(t, verdict.Refusals[0], "--replace orders", name)
		require.Equal(t, []string{"orders"}, verdict.Replaceable, name)

		topic.Replace = true
		verdict, notes := Report(s)
		require.Zero(t, verdict, name)
		require.Contains(t, notes[0], "up to 7 records", name)

		s.NoQuarantine = true
		verdict, _ = Report(s)
		require.Len(t, verdict.Losses, 1, name)
	}
}
