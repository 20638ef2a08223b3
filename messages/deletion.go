package messages

// SourceDeletion says that the source has deleted a mirrored topic, and what that means for the mirror's protection. It
// is stored once two brokers of the source, or its only one, have confirmed the deletion. The zero value means that no
// deletion is known. See docs/design/protection.md.
type SourceDeletion struct {
	// At is when the deletion was confirmed, in Unix milliseconds.
	At int64 `json:"atMs"`
	// Among is how many of the mirror's topics the source had just before, including this one.
	Among int `json:"among"`
	// Behind means that the copy was further behind the source than usual, so it may lack many records.
	Behind bool `json:"behind,omitempty"`
	// Mass means that the source lost most of the mirror's topics at about the same time.
	Mass bool `json:"mass,omitempty"`
}

// IsSettled reports whether the topic is left out of the figures of its mirror, because the loss of the source would
// cost it nothing more. After a mass deletion, the applications have to go back to before it, so those topics count.
func (d SourceDeletion) IsSettled() bool { return d.At != 0 && !d.Mass }

// IsOrdinary reports whether the deletion is no risk.
func (d SourceDeletion) IsOrdinary() bool { return d.IsSettled() && !d.Behind }
