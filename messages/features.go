package messages

// Feature describes a cluster-wide versioned feature (KIP-584).
type Feature struct {
	Name     string
	Min, Max int16 // supported levels; level 0 disables the feature
	Default  int16 // level if none has been set
	Fixed    bool  // the level cannot be changed
}

// MirrorVersionFeature turns mirroring on.
const MirrorVersionFeature = "mirror.version"

// Features returns the supported features, sorted by name.
//
// metadata.version only advertises the Kafka release whose requests Kagami understands.
// group.version 1 enables the consumer protocol (KIP-848). transaction.version 2 makes clients use
// a new producer epoch for each transaction (KIP-890). The coordinator ignores that level, and
// chooses its behavior by each request's API version.
func Features() []Feature {
	const (
		kafka44      = 33
		consumers    = 1
		transactions = 2
		mirrors      = 1
		shares       = 1
	)
	return []Feature{
		{Name: "group.version", Max: consumers, Default: consumers, Fixed: true},
		{Name: "metadata.version", Min: kafka44, Max: kafka44, Default: kafka44, Fixed: true},
		{Name: MirrorVersionFeature, Max: mirrors},
		{Name: "share.version", Max: shares, Default: shares, Fixed: true},
		{Name: "transaction.version", Max: transactions, Default: transactions},
	}
}

// FeatureByName returns the feature of that name; ok is false for an unknown one.
func FeatureByName(name string) (f Feature, ok bool) {
	for _, f := range Features() {
		if f.Name == name {
			return f, true
		}
	}
	return Feature{}, false
}

// UpgradeType is the UpgradeType field of Kafka's UpdateFeatures request.
type UpgradeType int8

// These values say in which direction a feature level may change.
const (
	FeatureUpgrade         UpgradeType = 1 // allows only a higher level
	FeatureSafeDowngrade   UpgradeType = 2 // allows a downgrade that loses no metadata
	FeatureUnsafeDowngrade UpgradeType = 3
)

// UpdateFeatures changes feature levels atomically. The outcome has one item per update.
type UpdateFeatures struct {
	Updates      []FeatureUpdate
	ValidateOnly bool
}

// FeatureUpdate sets the level of one feature. Level 0 disables it.
type FeatureUpdate struct {
	Name  string
	Level int16
	Type  UpgradeType
}

func (UpdateFeatures) command() {}
