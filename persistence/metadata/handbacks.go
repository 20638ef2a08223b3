package metadata

import (
	"encoding/json"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

// convertHandback applies a record in which earlier builds stored a return, with the same JSON names for the fields
// that still matter. It lacks what a feed needs, so a return that had not ended counts as removed by force. Its write
// fence was the config mirror.write.fence, which stays.
func (b *builder) convertHandback(r *wire.HandbackRecord) error {
	converted := &wire.TargetRecord{MirrorName: r.MirrorName, Return: true, Partition: r.Partition}
	if r.Handback == nil {
		return b.setTarget(converted)
	}
	var old struct {
		messages.Target
		Released bool
	}
	if err := json.Unmarshal([]byte(*r.Handback), &old); err != nil {
		return fmt.Errorf("%w: handback of mirror %s: %w", ErrBadRecord, r.MirrorName, err)
	}
	t := old.Target
	t.Return = &messages.Return{}
	if t.Phase != messages.TargetFinished {
		t.Abandoned = t.Abandoned || t.Phase != "ABORTED"
		t.Phase = messages.TargetRemoved
	}
	for i := range t.Topics {
		if old.Released {
			t.Topics[i].Stage = messages.TargetReleasing
		}
	}
	converted.Target = encodeJSON(t)
	return b.setTarget(converted)
}
