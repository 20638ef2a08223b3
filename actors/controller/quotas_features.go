package controller

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// alterQuotas handles AlterClientQuotas. Each entry is applied atomically.
func (p *plan) alterQuotas(c messages.AlterClientQuotas) {
	seen := make(map[messages.QuotaEntity]bool)
	for _, entry := range c.Entries {
		before := len(p.records)
		err := p.alterQuota(entry)
		if err == nil && seen[entry.Entity] {
			err = fmt.Errorf("%w: an entity is named twice", messages.ErrInvalidRequest)
		}
		seen[entry.Entity] = true
		for _, v := range entry.Values {
			p.takeOver(messages.QuotaSetting(entry.Entity, v.Key))
		}
		if err != nil || c.ValidateOnly {
			p.records = p.records[:before]
		}
		p.addResult("", err)
	}
}

func (p *plan) alterQuota(entry messages.QuotaEntry) error {
	e := entry.Entity
	switch {
	case e == messages.QuotaEntity{}:
		return fmt.Errorf("%w: a quota needs a user, a client id or an address", messages.ErrInvalidRequest)
	case e.IP.Set && (e.User.Set || e.ClientID.Set):
		return fmt.Errorf("%w: an IP quota cannot also name a user or a client id", messages.ErrInvalidRequest)
	}
	existing := p.img.QuotaOf(e)
	seen := make(map[string]bool)
	for _, v := range entry.Values {
		if seen[v.Key] {
			return fmt.Errorf("%w: quota %s is named twice", messages.ErrInvalidRequest, v.Key)
		}
		seen[v.Key] = true
		limit := 1.0 // a removal has no value, so validate its key with a placeholder
		if v.Value != nil {
			limit = *v.Value
		}
		if err := messages.CheckQuota(e, v.Key, limit); err != nil {
			return err
		}
		old, had := existing[v.Key]
		removes := v.Value == nil && had
		changes := v.Value != nil && (!had || old != *v.Value)
		if removes || changes {
			p.addRecords(metadata.QuotaRecord(e, v.Key, v.Value))
		}
	}
	return nil
}

// updateFeatures handles UpdateFeatures. If one update is invalid, none is applied.
func (p *plan) updateFeatures(c messages.UpdateFeatures) {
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

func (p *plan) updateFeature(u messages.FeatureUpdate) error {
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
