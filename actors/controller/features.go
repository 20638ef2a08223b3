package controller

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

// updateFeatures handles UpdateFeatures. If one update is invalid, none is applied.
func (p *clusterPlanner) updateFeatures(c messages.UpdateFeatures) {
	before := len(p.records)
	failed := false
	for _, u := range c.Updates {
		err := p.updateFeature(u)
		failed = failed || err != nil
		p.addResult(u.Name, err)
	}
	if failed || c.ValidateOnly {
		p.records = p.records[:before]
	}
}

func (p *clusterPlanner) updateFeature(u messages.FeatureUpdate) error {
	f, known := messages.FeatureByName(u.Name)
	if !known {
		return fmt.Errorf("%w: this cluster has no feature %q", messages.ErrInvalidUpdateVersion, u.Name)
	}
	level := p.img.FeatureLevel(f)
	switch {
	case u.Level < f.Min || u.Level > f.Max:
		return fmt.Errorf("%w: %s can be %d to %d, not %d",
			messages.ErrInvalidUpdateVersion, f.Name, f.Min, f.Max, u.Level)
	case u.Level == level:
		return nil
	case f.Fixed:
		return fmt.Errorf("%w: %s is fixed at %d in this build", messages.ErrInvalidUpdateVersion, f.Name, level)
	case u.Level > level && u.Type != messages.FeatureUpgrade:
		return fmt.Errorf("%w: %s is %d: %d is an upgrade", messages.ErrInvalidUpdateVersion, f.Name, level, u.Level)
	case u.Level < level && u.Type == messages.FeatureUpgrade:
		return fmt.Errorf("%w: %s is %d: %d is a downgrade, which must be requested explicitly",
			messages.ErrInvalidUpdateVersion, f.Name, level, u.Level)
	}
	r := wire.NewPtrFeatureLevelRecord()
	r.Name = f.Name
	r.FeatureLevel = u.Level
	p.addRecords(r)
	return nil
}
