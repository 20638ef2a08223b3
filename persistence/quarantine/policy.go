package quarantine

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"kagami/messages"
	"kagami/persistence"
)

const policiesFile = "policies.json"

// The source applies retention by its own clock, which may be ahead of ours. Records therefore
// count as expired slightly early: by 1% of retention.ms, but by at most clockSkewMillisMax.
const clockSkewMillisMax = 60_000

// A retention.ms below purgeRetentionMillis is taken as an attempt to empty the topic, or as a
// mistake, rather than as the topic's normal retention. If a topic has such a value when it is
// first seen, the records that the source deletes are still quarantined.
const purgeRetentionMillis = 1000

// estimateMargin inflates the estimated size of the records that are not mirrored yet, which may be
// larger than the average. Retention by size leaves barely more than retention.bytes on the source,
// so a slightly low estimate would quarantine whole segments that expired normally.
const estimateMargin = 1.1

// Policy is the cleanup settings of a topic. A limit of -1 means none.
type Policy struct {
	RetentionMillis int64 `json:"retentionMs"`
	RetentionBytes  int64 `json:"retentionBytes"`
	Compacts        bool  `json:"compacts"`
}

func (p Policy) keepsMoreThan(o Policy) bool {
	// Converting to uint64 makes -1, which means unlimited, larger than every other limit.
	keepsLonger := uint64(p.RetentionMillis) > uint64(o.RetentionMillis)
	keepsMoreBytes := uint64(p.RetentionBytes) > uint64(o.RetentionBytes)
	endsCompaction := !p.Compacts && o.Compacts
	return keepsLonger || keepsMoreBytes || endsCompaction
}

// FirstKept returns the first offset below newLogStart that retention under p would not have
// deleted yet, or newLogStart if there is none. sourceEnd is the source's log end, which is above
// the local log end while the mirror lags.
func (p Policy) FirstKept(log persistence.Log, newLogStart, sourceEnd int64, now time.Time) (int64, error) {
	if p.RetentionBytes >= 0 {
		// If the source's remaining log is still at least retention.bytes large, size-based retention
		// explains the whole deletion. No record then needs to be quarantined.
		left, err := estimateSourceBytesFrom(log, newLogStart, sourceEnd)
		if err != nil || left >= p.RetentionBytes {
			return newLogStart, err
		}
	}
	if p.RetentionMillis < 0 {
		return log.LogStart(), nil
	}
	oldest := now.UnixMilli() - p.RetentionMillis + min(p.RetentionMillis/100, clockSkewMillisMax)
	first, found, err := log.OffsetForTimestamp(max(oldest, 0))
	if found || err != nil {
		return min(first.Offset, newLogStart), err
	}
	if newest, found, err := log.MaxTimestamp(); !found || newest.Timestamp < 0 {
		// Without timestamps, no record can be shown to have expired, so quarantine them all.
		return log.LogStart(), err
	}
	return newLogStart, nil
}

// estimateSourceBytesFrom returns the size of the source's log from an offset on. The part that is not
// mirrored yet is estimated from the average record size.
func estimateSourceBytesFrom(log persistence.Log, from, sourceEnd int64) (int64, error) {
	start := log.LogStart()
	end := log.End()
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
	return local + int64(estimateMargin*float64(all)/float64(end-start)*float64(sourceEnd-end)), err
}

// policyHistory holds a topic's current cleanup settings, and recently replaced settings that
// retained more data. If someone shortens the retention on the source, config sync often copies the
// new value before the source deletes anything. By the new value alone, the deletion would look
// like ordinary retention. The earlier settings reveal it, so that the records are quarantined.
type policyHistory struct {
	Key      messages.PartitionKey `json:"key"`
	Mirror   string                `json:"mirror,omitempty"` // see [Store.ObserveMirror]
	Current  Policy                `json:"current"`
	Replaced []replacedPolicy      `json:"replaced,omitempty"`
	// Unobserved means that no settings are known yet. Current is then unlimited.
	Unobserved bool `json:"unobserved,omitempty"`
}

// historyLocked returns the history of a topic, or a new one if the topic is unknown or was recreated.
func (s *Store) historyLocked(topic string, key messages.PartitionKey) policyHistory {
	if h, known := s.policies[topic]; known && h.Key == key {
		return h
	}
	return policyHistory{Key: key, Current: Policy{RetentionMillis: -1, RetentionBytes: -1}, Unobserved: true}
}

type replacedPolicy struct {
	Policy
	At time.Time `json:"at"`
}

// ObservePolicy records the current cleanup settings of a mirror topic in memory; SavePolicies
// makes them durable. key is the key of the topic's partition 0, and reveals whether the topic was
// recreated.
func (s *Store) ObservePolicy(topic string, key messages.PartitionKey, p Policy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.historyLocked(topic, key)
	switch {
	case h.Unobserved:
		h.Unobserved = false
		// No earlier retention settings are known for this topic. A very short retention may have been
		// set just before mirroring started, to empty the topic. Assume that the retention was
		// unlimited until now, so that the records that the source deletes are quarantined.
		if p.RetentionMillis >= 0 && p.RetentionMillis < purgeRetentionMillis {
			h.Replaced = []replacedPolicy{{
				Policy{RetentionMillis: -1, RetentionBytes: -1, Compacts: p.Compacts}, s.opts.Clock.Now(),
			}}
		}
	case h.Current == p:
		return
	case h.Current.keepsMoreThan(p):
		h.Replaced = append(slices.Clone(h.Replaced), replacedPolicy{h.Current, s.opts.Clock.Now()})
		h.Replaced = slices.DeleteFunc(h.Replaced, func(r replacedPolicy) bool { return s.expired(r.At) })
	}
	h.Current = p
	s.policies[topic] = h
	s.policiesDirty = true
}

// Policies returns a topic's last observed cleanup settings. It also returns earlier settings that
// kept more data, if they were replaced within the quarantine's retention time. For an unknown
// topic, it returns unlimited retention.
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

// PoliciesSince returns a topic's current settings, and those that kept more and were replaced since a time. replacedAt
// is when the first of those was, or zero.
func (s *Store) PoliciesSince(topic string, since time.Time) (policies []Policy, replacedAt time.Time) {
	current, _ := s.Policies(topic)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.policies[topic].Replaced {
		if r.At.After(since) && r.keepsMoreThan(current) {
			policies = append(policies, r.Policy)
			replacedAt = cmp.Or(replacedAt, r.At)
		}
	}
	return append(policies, current), replacedAt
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
	err := s.makeDir("")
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
