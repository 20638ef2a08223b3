package metadata

import (
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// Quota holds the limits of one quota entity.
type Quota struct {
	Entity messages.QuotaEntity
	Limits map[string]float64 // keyed by quota name, such as messages.QuotaProduceRate
}

// Quotas returns all quotas, sorted by entity.
func (i *Image) Quotas() []Quota { return i.quotas }

// QuotaOf returns the limits of one entity, or nil for none.
func (i *Image) QuotaOf(e messages.QuotaEntity) map[string]float64 {
	if at, ok := slices.BinarySearchFunc(i.quotas, e, compareQuota); ok {
		return i.quotas[at].Limits
	}
	return nil
}

func compareQuota(q Quota, e messages.QuotaEntity) int { return q.Entity.Compare(e) }

// ClientMetrics returns the configs of each client metrics subscription, by name.
func (i *Image) ClientMetrics() map[string]map[string]string { return i.metrics }

// QuotaRecord returns the record that sets a limit; a nil limit removes it.
func QuotaRecord(e messages.QuotaEntity, key string, limit *float64) *wire.ClientQuotaRecord {
	r := wire.NewPtrClientQuotaRecord()
	for _, typ := range messages.QuotaTypes() {
		part := e.Part(typ)
		if !part.Set {
			continue
		}
		d := wire.NewClientQuotaRecordEntityData()
		d.EntityType = typ
		if !part.Default {
			d.EntityName = &part.Name
		}
		r.Entity = append(r.Entity, d)
	}
	r.Limited = key
	r.Remove = limit == nil
	if limit != nil {
		r.Value = *limit
	}
	return r
}

func (b *builder) setQuota(r *wire.ClientQuotaRecord) error {
	var e messages.QuotaEntity
	for _, d := range r.Entity {
		part := e.Part(d.EntityType)
		if part == nil || part.Set {
			return fmt.Errorf("%w: quota of entity type %q", ErrBadRecord, d.EntityType)
		}
		*part = messages.QuotaPart{Set: true, Default: d.EntityName == nil}
		if d.EntityName != nil {
			part.Name = *d.EntityName
		}
	}
	b.delta.Quotas = true
	if b.quotas == nil {
		b.quotas = make(map[messages.QuotaEntity]*Quota)
	}
	q, changed := b.quotas[e]
	if q == nil {
		q = &Quota{Entity: e, Limits: make(map[string]float64)}
	}
	if !changed {
		maps.Copy(q.Limits, b.old.QuotaOf(e))
	}
	if r.Remove {
		delete(q.Limits, r.Limited)
	} else {
		q.Limits[r.Limited] = r.Value
	}
	if len(q.Limits) == 0 {
		q = nil
	}
	b.quotas[e] = q
	return nil
}
