package protection

import (
	"slices"

	"kagami/messages"
)

// Return describes a mirror's return while it runs, and afterwards for as long as topics are read-only because of it.
type Return struct {
	Address   string               `json:"address"` // the bootstrap servers of its target
	ClusterID string               `json:"clusterId"`
	Phase     messages.TargetPhase `json:"phase"`
	Step      messages.ReturnStep  `json:"step"`
	// Topics is sorted, and can include topics of no mirror. Once the return has ended, it has those that have moved
	// and are not mirrored again.
	Topics []string `json:"topics"`
	// ToSource means that the target is the mirror's source, from which the topics can be mirrored again.
	ToSource bool `json:"toSource"`
	// Ready means that the target has caught up.
	Ready bool `json:"ready"`
	// Problem says what the return is waiting for. If Failed is set, it cannot finish and must be removed.
	Problem string `json:"problem,omitempty"`
	Failed  bool   `json:"failed,omitempty"`
}

// Runs reports whether r, which may be nil, has not ended.
func (r *Return) Runs() bool { return r != nil && !r.Phase.Ended() }

// selected returns r if it has a matching topic, and otherwise nil. It keeps the others, because they move together.
func (r *Return) selected(match func(topic string) bool) *Return {
	if r == nil || !slices.ContainsFunc(r.Topics, match) {
		return nil
	}
	return r
}
