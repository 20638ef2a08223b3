package metadata

import (
	"cmp"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// QuarantinedTopic notes that the records of a topic go to the quarantine when the topic is removed. The note
// outlasts the topic, so that a node which learns of the removal later keeps the records too. A topic that still
// exists with such a note waits for its deletion on the mirror's target.
type QuarantinedTopic struct {
	Name      string
	ID        messages.TopicID
	CreatedAt int64
	AtMillis  int64  // time of the request
	Principal string // as in [messages.QuarantineTopics]
}

// QuarantinedTopics returns all notes. The caller must not modify the result.
func (i *Image) QuarantinedTopics() []QuarantinedTopic { return i.quarantined }

// Quarantined returns the note about the topic of a partition, if there is one.
func (i *Image) Quarantined(key messages.PartitionKey) (QuarantinedTopic, bool) {
	if at, found := findQuarantined(i.quarantined, key.TopicID, key.CreatedAt); found {
		return i.quarantined[at], true
	}
	return QuarantinedTopic{}, false
}

// HasQuarantined reports whether there is a note about a topic with the given name.
func (i *Image) HasQuarantined(name string) bool {
	return slices.ContainsFunc(i.quarantined, func(q QuarantinedTopic) bool { return q.Name == name })
}

func findQuarantined(notes []QuarantinedTopic, id messages.TopicID, createdAt int64) (at int, found bool) {
	return slices.BinarySearchFunc(notes, createdAt, func(q QuarantinedTopic, createdAt int64) int {
		return cmp.Or(cmp.Compare(q.CreatedAt, createdAt), slices.Compare(q.ID[:], id[:]))
	})
}

// Record returns the record that stores q.
func (q QuarantinedTopic) Record() *wire.QuarantinedTopicRecord {
	return &wire.QuarantinedTopicRecord{
		Name:      q.Name,
		TopicID:   q.ID,
		CreatedAt: q.CreatedAt,
		AtMs:      q.AtMillis,
		Principal: q.Principal,
	}
}

// RemovalRecord returns the record that removes q.
func (q QuarantinedTopic) RemovalRecord() *wire.QuarantinedTopicRecord {
	return &wire.QuarantinedTopicRecord{TopicID: q.ID, CreatedAt: q.CreatedAt}
}

func (b *builder) setQuarantined(r *wire.QuarantinedTopicRecord) {
	if !b.copiedQuarantined {
		b.img.quarantined = slices.Clone(b.img.quarantined)
		b.copiedQuarantined = true
	}
	at, found := findQuarantined(b.img.quarantined, r.TopicID, r.CreatedAt)
	if found {
		b.img.quarantined = nilIfEmpty(slices.Delete(b.img.quarantined, at, at+1))
	}
	if r.AtMs != 0 {
		q := QuarantinedTopic{
			Name:      r.Name,
			ID:        r.TopicID,
			CreatedAt: r.CreatedAt,
			AtMillis:  r.AtMs,
			Principal: r.Principal,
		}
		b.img.quarantined = slices.Insert(b.img.quarantined, at, q)
	}
}
