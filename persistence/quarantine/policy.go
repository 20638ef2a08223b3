package quarantine

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"kagami/messages"
	"kagami/persistence"
)

const policiesFile = "policies.json"

// The source applies retention by its own clock. Records within a hundredth of their
// retention time, and within this many milliseconds, of expiring count as expired.
const clockSkewMillisMax = 60_000

// purgeRetentionMillis is the retention below which a setting is treated as a purge or a mistake.
const purgeRetentionMillis = 1000

// Policy is the cleanup settings of a topic. A limit of -1 means none.
type Policy struct {
	RetentionMillis int64 `json:"retentionMs"`
	RetentionBytes  int64 `json:"retentionBytes"`
	Compacts        bool  `json:"compacts"`
}

func (p Policy) keepsMoreThan(o Policy) bool {
	// As an unsigned number, -1 is the largest limit.
	return uint64(p.RetentionMillis) > uint64(o.RetentionMillis) || uint64(p.RetentionBytes) > uint64(o.RetentionBytes) || !p.Compacts && o.Compacts
}

// FirstKept returns the first offset below to that p would keep in log, or to if there is
// none. sourceEnd is the source's log end, which is above the local one if the copy lags.
func (p Policy) FirstKept(log persistence.Log, to, sourceEnd int64, now time.Time) (int64, error) {
	if p.RetentionBytes >= 0 {
		// Retention by size leaves at least retention.bytes behind.
		left, err := bytesFrom(log, to, sourceEnd)
		if err != nil || left >= p.RetentionBytes {
			return to, err
		}
	}
	if p.RetentionMillis < 0 {
		return log.LogStart(), nil
	}
	oldest := now.UnixMilli() - p.RetentionMillis + min(p.RetentionMillis/100, clockSkewMillisMax)
	first, found, err := log.OffsetForTimestamp(max(oldest, 0))
	if found || err != nil {
		return min(first.Offset, to), err
	}
	if newest, found, err := log.MaxTimestamp(); !found || newest.Timestamp < 0 { // records without timestamps cannot be shown to have expired
		return log.LogStart(), err
	}
	return to, nil
}

// bytesFrom returns the size of the source's log from an offset on. The part that is not
// mirrored yet is estimated from the average record size.
func bytesFrom(log persistence.Log, from, sourceEnd int64) (int64, error) {
	start, end := log.LogStart(), log.End()
	size := func(from int64) (bytes int64, err error) {
		err = log.WithExtents(from, end, func(extents []persistence.Extent) error {
			for _, e := range extents {
				bytes += e.Size
			}
			return nil
		})
		return bytes, err
	}
	local, err := size(from)
	if err != nil || sourceEnd <= end || start == end {
		return local, err
	}
	all, err := size(start)
	return local + int64(float64(all)/float64(end-start)*float64(sourceEnd-end)), err
}

// policyHistory exists because config sync often copies a shorter retention before the
// source acts on it. By the current settings alone, that removal would look ordinary.
type policyHistory struct {
	Key      messages.PartitionKey `json:"key"`
	Current  Policy                `json:"current"`
	Replaced []replacedPolicy      `json:"replaced,omitempty"`
}

type replacedPolicy struct {
	Policy
	At time.Time `json:"at"`
}

// ObservePolicy notes the current settings of a mirror topic. key is that of its partition
// 0. SavePolicies makes them durable.
func (s *Store) ObservePolicy(topic string, key messages.PartitionKey, p Policy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h, known := s.policies[topic]
	switch {
	case !known || h.Key != key:
		h = policyHistory{Key: key}
		// The source may not have acted yet on a purge that was requested before the start.
		if p.RetentionMillis >= 0 && p.RetentionMillis < purgeRetentionMillis {
			h.Replaced = []replacedPolicy{{Policy{RetentionMillis: -1, RetentionBytes: -1, Compacts: p.Compacts}, s.opts.Clock.Now()}}
		}
	case h.Current == p:
		return
	case h.Current.keepsMoreThan(p):
		h.Replaced = append(slices.Clone(h.Replaced), replacedPolicy{h.Current, s.opts.Clock.Now()})
		h.Replaced = slices.DeleteFunc(h.Replaced, func(r replacedPolicy) bool { return s.expired(r.At) })
	}
	h.Current = p
	s.policies[topic], s.policiesDirty = h, true
}

// Policies returns a topic's last observed settings, and the more generous ones that were
// replaced within the quarantine's retention time. Unknown settings keep everything.
func (s *Store) Policies(topic string) (current Policy, replaced []Policy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h, known := s.policies[topic]
	if !known {
		return Policy{RetentionMillis: -1, RetentionBytes: -1}, nil
	}
	for _, r := range h.Replaced {
		if !s.expired(r.At) && r.keepsMoreThan(h.Current) {
			replaced = append(replaced, r.Policy)
		}
	}
	return h.Current, replaced
}

// SavePolicies writes the observed settings to disk if they have changed.
func (s *Store) SavePolicies() error {
	s.saving.Lock()
	defer s.saving.Unlock()
	s.mu.Lock()
	if !s.policiesDirty {
		s.mu.Unlock()
		return nil
	}
	policies := maps.Clone(s.policies)
	s.policiesDirty = false
	s.mu.Unlock()
	err := s.makeDir(s.dir)
	if err == nil {
		err = s.writeJSON(filepath.Join(s.dir, policiesFile), policies)
	}
	if err == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.policiesDirty = true
	return fmt.Errorf("save cleanup settings of mirror topics: %w", err)
}
