package messages

// KnownRisks holds the risks that the last complete run of a mirror's checks has found. It is immutable.
type KnownRisks struct{ Items []KnownRisk }

// KnownRisk has the fields of a protection.Finding that are stored.
type KnownRisk struct {
	Kind, Text, GenericText string
	Topics, Groups          []string // sorted
}

// List returns nil if k is nil.
func (k *KnownRisks) List() []KnownRisk {
	if k == nil {
		return nil
	}
	return k.Items
}
