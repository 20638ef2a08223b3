package feed

// An adopted partition already has a log on the target. The records that only the target has are first saved in the
// quarantine. The leader epochs of the target's log then become the first entries of the partition's lineage. From then
// on, the partition looks as if it had always been fed and its local log had been truncated. See
// docs/design/reversal.md.

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/sources"
	"kagami/messages/targets"
)

// adoptionsAtOnce limits the partitions of one [Adopt]. It is high, because each reads all groups of both clusters.
const adoptionsAtOnce = 2000

// Adoption compares the local log with a log that the target had before this mirror fed it.
type Adoption struct {
	Comparison
	Host targets.Replica
	// FedEpoch is the partition's entry in [messages.AdoptedTopic].FedEpochs, or NoEpoch.
	FedEpoch int32
	// knowsFedEpoch means that no record with a leader epoch above FedEpoch is a copy, even if FedEpoch is NoEpoch.
	knowsFedEpoch bool
	// leftOutBelow is the offset at which the source began to mirror this partition, because of a start position. It is
	// NoOffset if the source's history is unknown.
	leftOutBelow int64
	rewound      bool // see [messages.AdoptedTopic]
	copied       messages.CopiedEnd
	copiedFrom   int64 // the offset at which the part that copied describes begins
	guestEpochs  messages.EpochSpan
	past         groupsPast

	Divergence
	// Epochs holds the leader epochs of the host's log. It is empty if the host keeps none of its records.
	Epochs    []messages.EpochStart
	KeepBelow int64 // see [messages.TargetPartition]
	Err       error
}

// Divergence says how a host's own log differs from the source's.
type Divergence struct {
	Start, End int64 // the offset range of the host's log
	// At is the end of the last batch that is known to be a copy, or Start if Related is false.
	At      int64
	Related bool
	// Replaced is a clause that says why the host's whole log is replaced. It is empty if the host keeps the records
	// below At, or if its log is empty.
	Replaced string
	// SaveFrom is the offset from which the host's records are quarantined. It is At, or Start if the host would
	// otherwise lose older records that only it has.
	SaveFrom int64
	// Behind means that the host has lost records at the end of its log that were once mirrored from it.
	Behind bool
	limit  int64 // no record at or above this offset is a copy
	// onceCopied is the end of the batches that the source got and may have removed since, or 0. It is only set if the
	// host's log is replaced.
	onceCopied int64
	// onceFed is the same for the batches that an earlier feed has put there, and that the local log has deleted since.
	onceFed int64
	prefix  Prefix
}

// Summary returns the part of d that is stored in the metadata.
func (d Divergence) Summary() messages.Divergence {
	return messages.Divergence{
		TargetStart: d.Start,
		TargetEnd:   d.End,
		DivergedAt:  max(min(d.At, d.limit), d.onceCopied),
		SaveFrom:    d.SaveFrom,
		CopyFrom:    d.prefix.end,
	}
}

// CopiedEnd returns the offset at which the host's tail begins, which the source never got.
func (d Divergence) CopiedEnd() int64 { return max(d.At, d.onceCopied, d.onceFed) }

// CopiedFrom returns the offset from which the source got the host's records. a.Divergence must be set.
func (a *Adoption) CopiedFrom() int64 {
	if max(a.onceCopied, a.onceFed) > 0 && !a.past.moved { // a return, or a target that is added again
		return min(a.OlderEnd(), a.copiedFrom)
	}
	return a.OlderEnd()
}

// NewAdoption returns the comparison for one partition of t. t describes the topic as the target must have it. log is
// the source's log, or this cluster's copy of it.
func NewAdoption(t LocalTopic, adopted messages.AdoptedTopic, host targets.Replica, log Log, now time.Time) *Adoption {
	stored := messages.TargetPartition{
		Topic:        host.Topic,
		Partition:    host.Partition,
		ProducerMask: messages.ProducerMask(t.SourceID, host.TopicID),
	}
	a := &Adoption{
		Comparison:   newComparison(t.Configs, stored, log, now),
		Host:         host,
		FedEpoch:     adopted.FedEpochs.At(host.Partition),
		leftOutBelow: messages.NoOffset,
		rewound:      adopted.Rewound,
	}

	a.compacted = a.compacted || adopted.Compacted
	a.knowsFedEpoch = a.FedEpoch != messages.NoEpoch || adopted.ByReturn
	a.KeepBelow = adopted.KeepBelow.At(host.Partition)
	if adopted.HandedOver && !adopted.SourceLacks {
		a.leftOutBelow = t.StartOffsets.At(host.Partition)
	}

	if int(host.Partition) < len(adopted.CopiedEnds) {
		a.copied = adopted.CopiedEnds[host.Partition]
	}
	if int(host.Partition) < len(adopted.GuestEpochs) {
		a.guestEpochs = adopted.GuestEpochs[host.Partition]
	}
	a.copiedFrom = t.StartOffsets.At(host.Partition)
	a.past = pastOf(t, adopted)
	return a
}

// Diverge compares the logs and sets a.Divergence. groups holds this cluster's group offsets.
func (a *Adoption) Diverge(local LocalReader, host HostLog, groups []targets.Group) (err error) {
	if err := a.findPrefix(local, host, groups); err != nil {
		return err
	}
	if err := a.findOnceCopied(host); err != nil {
		return err
	}
	if err := a.findOnceFed(host); err != nil {
		return err
	}
	a.Behind, err = a.isBehind(local)
	return err
}

// findOnceCopied finds the end of the copied batches without the source's log, which may no longer have them.
func (a *Adoption) findOnceCopied(host HostLog) error {
	if a.Replaced == "" {
		return nil
	}
	found, err := host.search(min(host.End, a.copied.Offset), func(h batch.Header) (bool, error) {
		return h.LastOffset() < a.copied.Offset && h.LeaderEpoch <= a.copied.Epoch, nil
	})
	if found.last != nil {
		a.onceCopied = found.end
	}
	return err
}

// findOnceFed recognizes the copies of an earlier feed by their leader epochs, where the local log no longer has them.
func (a *Adoption) findOnceFed(host HostLog) error {
	first := a.guestEpochs[0]
	end := a.guestEpochs[1]
	if a.Replaced == "" || first == end {
		return nil
	}
	found, err := host.search(min(host.End, a.Log.Start), func(h batch.Header) (bool, error) {
		return h.BaseOffset < a.Log.Start && h.LeaderEpoch < end, nil
	})
	if found.last != nil && found.last.LeaderEpoch >= first {
		a.onceFed = found.end
	}
	return err
}

func (a *Adoption) findPrefix(local LocalReader, host HostLog, groups []targets.Group) error {
	limit, err := a.searchLimit(local, host)
	a.Divergence = Divergence{
		Start:    host.Start,
		End:      host.End,
		At:       host.Start,
		SaveFrom: host.Start,
		limit:    limit,
		prefix:   Prefix{generation: a.Log.Generation},
	}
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

	a.At = common.end
	a.Related = true
	lost, err := a.hasLost(local, host)
	lacksRewoundRecords := a.rewound && host.Start > a.Log.Start
	switch {
	case a.compacted: // either cleaner may have removed a record in favor of one that the other log lacks
		a.Replaced = "it is compacted"
	case lost, lacksRewoundRecords, a.isNeededBelow(host.Start, groups):
		a.Replaced = "the target has deleted records that are still needed"
	default:
		a.prefix.end = common.end
		a.prefix.last = common.last
	}

	if a.Replaced == "" || host.Start >= a.OlderEnd() {
		a.SaveFrom = a.At
	}
	return err
}

// With is like Diverge, and also sets a.Epochs and a.KeepBelow.
func (a *Adoption) With(local LocalReader, host HostLog, groups []targets.Group) (err error) {
	if err := a.Diverge(local, host, groups); err != nil || a.prefix.last == nil {
		return err
	}
	if host.Start < a.OlderEnd() {
		a.KeepBelow = max(a.KeepBelow, a.OlderEnd())
	}
	a.Epochs, err = host.epochs()
	return err
}

// isBehind computes [Divergence].Behind. It ignores the markers and the offset jump that the failover appended, because
// the host never had them.
func (a *Adoption) isBehind(local LocalReader) (bool, error) {
	next := max(a.End, a.Log.Start)
	hasOwnTail := a.At < a.End && a.End > a.Log.Start
	if !a.knowsFedEpoch || next >= a.Log.End || hasOwnTail {
		return false, nil
	}

	b, err := local(next)
	h, _ := batch.ParseHeader(b)
	wasMirrored := len(b) > 0 && h.LeaderEpoch <= a.FedEpoch
	mayBeFromFailover := h.IsControl() || h.BeginsJump()
	return wasMirrored && !mayBeFromFailover, err
}

// OlderEnd returns the offset below which the host may have records that the source has never had. a.Divergence must be
// set.
func (a *Adoption) OlderEnd() int64 {
	// The source once had the records from that offset on, and has deleted them.
	if a.leftOutBelow != messages.NoOffset {
		return min(a.End, a.Log.Start, a.leftOutBelow)
	}
	return min(a.End, a.Log.Start)
}

// searchLimit returns an offset at and above which no batch of the host is a copy. The search for the common prefix
// must stay below it. An application that repeats its work can write the same batch at the same offset to both
// clusters, and a search that found this batch would keep the differing batches before it.
func (a *Adoption) searchLimit(local LocalReader, host HostLog) (int64, error) {
	if a.Log.Start >= host.End { // a log that is being purged could lose an offset while it is searched
		return host.End, nil
	}

	ours := HostLog{
		Start: a.Log.Start,
		End:   a.Log.End,
		Read:  func(offset int64, _ int32) ([]byte, error) { return local(offset) },
	}
	if a.knowsFedEpoch {
		fed, err := ours.search(ours.End, func(h batch.Header) (bool, error) {
			return h.LeaderEpoch <= a.FedEpoch, nil
		})
		return min(fed.end, host.End), err
	}

	// The first record that was produced to the source, and not copied, is at the start of one of the source's leader
	// epochs.
	epochs, err := ours.epochs()
	for _, e := range epochs {
		beginsInBothLogs := max(host.Start, ours.Start) < e.Start && e.Start < host.End
		if err != nil || !beginsInBothLogs {
			continue
		}

		var theirs batch.Header
		var same bool
		if theirs, err = host.header(e.Start); err == nil {
			same, err = a.isIdentical(local, theirs)
		}
		wasCompactedAway := a.compacted && theirs.BaseOffset > e.Start
		if !same && !wasCompactedAway {
			return e.Start, err
		}
	}
	return min(ours.End, host.End), err
}

// isIdentical reports whether the local log has the host's batch. Unlike [Comparison.has], it returns false for a batch
// that the local log may have removed, because such a batch does not prove that the logs are related.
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
	differsByCompaction := a.compacted && ours.ProducerID >= 0 && sources.SameBeforeCompaction(ours, theirs)
	return ours == theirs || differsByCompaction, err
}

func (a *Adoption) isNeededBelow(start int64, groups []targets.Group) bool {
	return start > a.Log.Start && slices.ContainsFunc(groups, func(g targets.Group) bool {
		return slices.ContainsFunc(g.Offsets, func(o targets.GroupOffset) bool {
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
		same, err := host.search(host.End, func(h batch.Header) (bool, error) {
			return h.LeaderEpoch == first.LeaderEpoch, nil
		})
		if err == nil && same.last == nil {
			err = fmt.Errorf("the log has changed at offset %d", host.Start)
		}
		if err != nil {
			return nil, err
		}

		epochs = append(epochs, messages.EpochStart{Epoch: first.LeaderEpoch, Start: host.Start})
		host.Start = same.end
	}
	return epochs, nil
}

// Topics returns the sorted names of the partitions' topics.
func (a *Adopt) Topics() []string {
	names := map[string]bool{}
	for _, p := range a.Partitions {
		names[p.Host.Topic] = true
	}
	return slices.Sorted(maps.Keys(names))
}

// askToAdopt requests the adoption of a partition. It replaces compare until the adopted partition has a lineage.
func (s step) askToAdopt(log Log, host int32) (PartitionState, error) {
	// A log that is being copied again would make the target's records look like a tail.
	if log.Err != nil || (log.CompleteAt == 0 && !log.Final) {
		return PartitionWaiting, log.Err
	}

	if a := &s.requests.adopt; len(a.Partitions) < adoptionsAtOnce {
		next := NewAdoption(s.topic.LocalTopic, *s.topic.adopted, s.there.ReplicaOn(host), log, s.Now)
		if next.compacted {
			next.Stored.EarlierEpochs = s.stored().EarlierEpochs
		}
		a.Partitions = append(a.Partitions, next)
		a.KeepsOffsets = s.isReturn()
	}
	return PartitionAdopting, s.part.compareErr
}

func (p *pass) adopt(a *Adopt) {
	if len(a.Partitions) == 0 || !p.isFree(laneAdopt) {
		return
	}

	parts := make([]*partition, len(a.Partitions))
	epochs := make([]int32, len(a.Partitions))
	for i, found := range a.Partitions {
		there := p.View.Partitions[found.Host.TopicPartition]
		parts[i] = p.partition(there)
		epochs[i] = there.LeaderEpoch
	}

	p.start(laneAdopt, a, func(time.Time) {
		for i, found := range a.Partitions {
			part := parts[i]
			part.compareErr = cmp.Or(found.Err, a.Err)
			a.Fail(found.Host.Topic, found.Err)
			if part.compareErr == nil {
				part.adopted = found
				part.prefix = &found.prefix
				part.hostEnd = found.End
				part.comparedIn = epochs[i]
				part.leader = nil
				part.leaderEpoch = messages.NoEpoch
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

// isGivenBack reports whether an adopted topic is unlocked and left as it was, because the target is being removed
// before any adopted log has changed. That is allowed only if the topic's applications have not moved away from the
// target.
func (p *pass) isGivenBack(t topic) bool {
	if t.adopted == nil {
		return false
	}
	wasInUse := !t.adopted.HandedOver && !t.adopted.WasLocked && !t.stored.Taken
	isRemoved := !p.isReturn() && !p.Stored.Feeds() && t.stored.Stage == messages.TargetFed
	return wasInUse && isRemoved && !p.adoption.truncates
}
