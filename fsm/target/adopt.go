package target

// An adopted partition has a log of its own. Once the records that only it has are in the quarantine, its own leader epochs become
// the first entries of its lineage. From then on it looks like one that has always been fed, and whose local log was truncated.
// See docs/design/reversal.md.

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/fetch"
	kafka "kagami/fetch/target"
	"kagami/messages"
	"kagami/messages/batch"
)

// adoptionsAtOnce limits the partitions of one [Adopt].
const adoptionsAtOnce = 256

// Adoption compares a log that the target had before with the local one.
type Adoption struct {
	Comparison
	Host kafka.Replica
	// FedEpoch is the partition's entry in [messages.AdoptedTopic].FedEpochs, or NoEpoch.
	FedEpoch int32
	// knowsFedEpoch means that no record after FedEpoch is a copy, even if that is NoEpoch.
	knowsFedEpoch bool
	// leftOutBelow is where a start position has let the source's log begin, or NoOffset if the source's history is unknown.
	leftOutBelow int64
	rewound      bool // see [messages.AdoptedTopic]

	Divergence
	// Epochs has the host's leader epochs, unless it keeps nothing.
	Epochs    []messages.EpochStart
	KeepBelow int64 // see [messages.TargetPartition]
	Err       error
}

// Divergence says how a host's own log differs from the source's.
type Divergence struct {
	Start, End int64 // of the host's log
	// At is the end of the last batch that is known to be a copy, or Start if Related is false.
	At      int64
	Related bool
	// Replaced says why the host keeps nothing, as a clause. It is empty if the host keeps the records below At, or has none.
	Replaced string
	// SaveFrom is At, or Start if the host would otherwise lose older records that only it has.
	SaveFrom int64
	// Behind means that the host has lost the end of what was once mirrored from it.
	Behind bool
	limit  int64 // no record from there on is a copy
	prefix Prefix
}

// Summary returns what is stored of d.
func (d Divergence) Summary() messages.Divergence {
	return messages.Divergence{TargetStart: d.Start, TargetEnd: d.End, DivergedAt: min(d.At, d.limit), SaveFrom: d.SaveFrom, CopyFrom: d.prefix.end}
}

// NewAdoption returns the comparison of a partition of t, which is as the target must have it. log is the source's, or its copy here.
func NewAdoption(t LocalTopic, adopted messages.AdoptedTopic, host kafka.Replica, log Log, now time.Time) *Adoption {
	stored := messages.TargetPartition{Topic: host.Topic, Partition: host.Partition, ProducerMask: messages.ProducerMask(t.SourceID, host.TopicID)}
	a := &Adoption{Comparison: newComparison(t.Configs, stored, log, now), Host: host, FedEpoch: adopted.FedEpochs.At(host.Partition), leftOutBelow: messages.NoOffset, rewound: adopted.Rewound}
	a.compacted, a.knowsFedEpoch = a.compacted || adopted.Compacted, a.FedEpoch != messages.NoEpoch || adopted.HandedBack
	if adopted.HandedOver {
		a.leftOutBelow = t.StartOffsets.At(host.Partition)
	}
	return a
}

// Diverge sets a.Divergence. groups has this cluster's offsets.
func (a *Adoption) Diverge(local LocalReader, host HostLog, groups []kafka.Group) (err error) {
	if err = a.findPrefix(local, host, groups); err == nil {
		a.Behind, err = a.isBehind(local)
	}
	return err
}

func (a *Adoption) findPrefix(local LocalReader, host HostLog, groups []kafka.Group) error {
	limit, err := a.searchLimit(local, host)
	a.Divergence = Divergence{Start: host.Start, End: host.End, At: host.Start, SaveFrom: host.Start, limit: limit, prefix: Prefix{generation: a.Log.Generation}}
	if err != nil || host.Start == host.End {
		return err
	}
	shared := HostLog{Start: max(host.Start, a.Log.Start), Read: host.Read}
	common, err := shared.search(limit, func(h batch.Header) (bool, error) {
		same, err := a.isIdentical(local, h)
		return same && h.BaseOffset < limit, err
	})
	if err != nil || common.last == nil {
		a.Replaced = "no batch in common is left"
		return err
	}
	a.At, a.Related = common.end, true
	lost, err := a.hasLost(local, host)
	switch {
	case a.compacted: // either cleaner may have removed a record in favor of one that the other log lacks
		a.Replaced = "it is compacted"
	case lost || a.rewound && host.Start > a.Log.Start || a.isNeededBelow(host.Start, groups):
		a.Replaced = "the target has deleted records that are still needed"
	default:
		a.prefix.end, a.prefix.last = common.end, common.last
	}
	if a.Replaced == "" || host.Start >= a.OlderEnd() {
		a.SaveFrom = a.At
	}
	return err
}

// With is like Diverge, and also sets the other results.
func (a *Adoption) With(local LocalReader, host HostLog, groups []kafka.Group) (err error) {
	if err := a.Diverge(local, host, groups); err != nil || a.prefix.last == nil {
		return err
	}
	if host.Start < a.OlderEnd() {
		a.KeepBelow = a.OlderEnd()
	}
	a.Epochs, err = host.epochs()
	return err
}

// BehindRisk precedes the names of the topics with [Divergence].Behind.
const BehindRisk = "the target lacks records that were mirrored from it. That is harmless after a power failure or an unclean election. " +
	"If it was restored from a backup, it will issue their producer IDs again and drop those producers' first batches as duplicates, " +
	"so save what you need and delete these topics there first"

// isBehind ignores the markers of the failover, which the host never had.
func (a *Adoption) isBehind(local LocalReader) (bool, error) {
	next := max(a.End, a.Log.Start)
	if !a.knowsFedEpoch || next >= a.Log.End || a.At < a.End && a.End > a.Log.Start {
		return false, nil
	}
	b, err := local(next)
	h, _ := batch.ParseHeader(b)
	return len(b) > 0 && h.LeaderEpoch <= a.FedEpoch && !h.IsControl() && !h.BeginsJump(), err
}

// OlderEnd returns the offset below which the host may have records that the source has never had. It needs a.Divergence.
func (a *Adoption) OlderEnd() int64 {
	if a.leftOutBelow != messages.NoOffset { // the source has had the later ones, and has deleted them
		return min(a.End, a.Log.Start, a.leftOutBelow)
	}
	return min(a.End, a.Log.Start)
}

// searchLimit returns an offset from which no batch of the host is a copy. An application that repeats its work can write the same batch
// at the same offset to both clusters, and a search that found it would keep the different ones before it.
func (a *Adoption) searchLimit(local LocalReader, host HostLog) (int64, error) {
	if a.Log.Start >= host.End { // a log that is being purged could lose an offset while it is searched
		return host.End, nil
	}
	ours := HostLog{Start: a.Log.Start, End: a.Log.End, Read: func(offset int64, _ int32) ([]byte, error) { return local(offset) }}
	if a.knowsFedEpoch {
		fed, err := ours.search(ours.End, func(h batch.Header) (bool, error) { return h.LeaderEpoch <= a.FedEpoch, nil })
		return min(fed.end, host.End), err
	}
	// The source's own records begin with one of its leader epochs.
	epochs, err := ours.epochs()
	for _, e := range epochs {
		if err != nil || e.Start <= max(host.Start, ours.Start) || e.Start >= host.End {
			continue
		}
		var theirs batch.Header
		var same bool
		if theirs, err = host.header(e.Start); err == nil {
			same, err = a.isIdentical(local, theirs)
		}
		if !same && (!a.compacted || theirs.BaseOffset <= e.Start) {
			return e.Start, err
		}
	}
	return min(ours.End, host.End), err
}

// isIdentical is stricter than [Comparison.has], because a batch that the local log lacks proves nothing.
func (a *Adoption) isIdentical(local LocalReader, theirs batch.Header) (bool, error) {
	if theirs.LastOffset() < a.Log.Start || theirs.LastOffset() >= a.Log.End {
		return false, nil
	}
	b, err := local(max(theirs.BaseOffset, a.Log.Start))
	if err != nil || len(b) == 0 {
		return false, err
	}
	ours, err := batch.ParseHeader(b)
	ours.LeaderEpoch = theirs.LeaderEpoch
	return ours == theirs || a.compacted && ours.ProducerID >= 0 && fetch.SameBeforeCompaction(ours, theirs), err
}

func (a *Adoption) isNeededBelow(start int64, groups []kafka.Group) bool {
	return start > a.Log.Start && slices.ContainsFunc(groups, func(g kafka.Group) bool {
		return slices.ContainsFunc(g.Offsets, func(o kafka.GroupOffset) bool {
			return o.TopicPartition == a.Host.TopicPartition && a.Log.Start <= o.Offset && o.Offset < start
		})
	})
}

// epochs returns the leader epochs of a log's batches.
func (host HostLog) epochs() (epochs []messages.EpochStart, _ error) {
	for host.Start < host.End {
		first, err := host.header(host.Start)
		if err != nil {
			return nil, err
		}
		same, err := host.search(host.End, func(h batch.Header) (bool, error) { return h.LeaderEpoch == first.LeaderEpoch, nil })
		if err == nil && same.last == nil {
			err = fmt.Errorf("the log has changed at offset %d", host.Start)
		}
		if err != nil {
			return nil, err
		}
		epochs, host.Start = append(epochs, messages.EpochStart{Epoch: first.LeaderEpoch, Start: host.Start}), same.end
	}
	return epochs, nil
}

// Lowered returns those offsets of the target's groups that refer to records which only the target has, moved back to the first of them.
func (a *Adopt) Lowered(groups []kafka.Group) (lowered []kafka.Group) {
	partitions := map[messages.TopicPartition]*Adoption{}
	for _, p := range a.Partitions {
		if p.Err == nil {
			partitions[p.Host.TopicPartition] = p
		}
	}
	for _, g := range groups {
		var offsets []kafka.GroupOffset
		for _, o := range g.Offsets {
			if p := partitions[o.TopicPartition]; p != nil && o.Offset > p.Summary().DivergedAt {
				o.Offset, o.TopicID = p.Summary().DivergedAt, p.Host.TopicID
				offsets = append(offsets, o)
			}
		}
		if len(offsets) > 0 && !g.Active {
			slices.SortFunc(offsets, func(a, b kafka.GroupOffset) int { return a.Compare(b.TopicPartition) })
			lowered = append(lowered, kafka.Group{Name: g.Name, Share: g.Share, Offsets: offsets})
		}
	}
	return lowered
}

// Topics returns the sorted names of the partitions' topics.
func (a *Adopt) Topics() []string {
	names := map[string]bool{}
	for _, p := range a.Partitions {
		names[p.Host.Topic] = true
	}
	return slices.Sorted(maps.Keys(names))
}

// askToAdopt takes the place of a comparison until an adopted partition has a lineage.
func (s step) askToAdopt(log Log, host int32) (PartitionState, error) {
	if log.CompleteAt == 0 || log.Err != nil || s.topic.ConfigsPending || s.topic.OffsetsPending { // the target may have the only other copy
		return PartitionWaiting, errors.New("it keeps its earlier records until this cluster has a complete copy from the mirror's source")
	}
	if a := &s.requests.adopt; len(a.Partitions) < adoptionsAtOnce {
		next := NewAdoption(s.topic.LocalTopic, *s.topic.adopted, s.now.ReplicaOn(host), log, s.Now)
		if next.compacted {
			next.Stored.EarlierEpochs = s.stored().EarlierEpochs
		}
		a.Partitions, a.KeepsOffsets = append(a.Partitions, next), s.handback
	}
	return PartitionAdopting, s.part.compareErr
}

func (p *pass) adopt(a *Adopt) {
	if len(a.Partitions) == 0 || !p.isFree(laneAdopt) {
		return
	}
	parts, epochs := make([]*partition, len(a.Partitions)), make([]int32, len(a.Partitions))
	for i, found := range a.Partitions {
		now := p.View.Partitions[found.Host.TopicPartition]
		parts[i], epochs[i] = p.partition(now), now.LeaderEpoch
	}
	p.start(laneAdopt, a, func(time.Time) {
		for i, found := range a.Partitions {
			part := parts[i]
			part.compareErr = cmp.Or(found.Err, a.Err)
			a.Fail(found.Host.Topic, found.Err)
			if part.compareErr == nil {
				part.adopted, part.prefix, part.hostEnd = found, &found.prefix, found.End
				part.comparedIn, part.leader, part.leaderEpoch = epochs[i], nil, messages.NoEpoch
			}
		}
	})
}

// kept returns the configs that an adopted topic keeps in place of the source's.
func (t topic) kept() map[string]string {
	if t.adopted == nil {
		return nil
	}
	return t.adopted.Kept
}

// countLineages counts the partitions of a topic in which the guest has begun a leader epoch.
func (p *pass) countLineages(t topic) (n int32) {
	for tp := range t.partitions {
		if len(p.Stored.Partitions[tp].Lineage) > 0 {
			n++
		}
	}
	return n
}

// isBeingAdopted reports whether a topic may still have records that are neither here nor in the quarantine.
func (p *pass) isBeingAdopted(t topic) bool {
	return t.adopted != nil && t.isFollowed() && p.countLineages(t) < t.there.Partitions
}

// isReturned reports whether the target is being removed, and gets a topic back as it was. Its applications must not have moved away.
func (p *pass) isReturned(t topic) bool {
	return t.adopted != nil && !t.adopted.HandedOver && !t.adopted.WasLocked && !p.handback && !p.Stored.Feeds() && t.stored.Stage == messages.TargetFed && p.countLineages(t) == 0
}
