package journal

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// The Mark follows the carried messages of its trim, so the next trim can end between the sequence that it names and
// itself.
func TestMarkOutlivesItsTrimIfAnEarlierTrimEndedJustBeforeIt(t *testing.T) {
	key := messages.PartitionKey{TopicID: messages.TopicID{1}, CreatedAt: 3}
	first := &Carried{}
	second := &Carried{}
	reader := &Carried{}
	first.Complete(key, 19, 23)
	second.AddMark(Mark{Sequence: 22, Below: 2}.Message(Author{}))
	second.Complete(key, 24, 38)
	for _, m := range append(first.Messages(Author{}), second.Messages(Author{})...) {
		for _, e := range m.Entries {
			reader.Add(0, e)
		}
	}
	_, complete := reader.Between(key, 9, 38)
	require.True(t, complete)
}
