package feed

// The guest of a target leads a partition many times, and the local log can be truncated meanwhile. The
// partition's lineage says which of the guest's leader epochs each offset has. An epoch and an offset thus always
// identify the same record, which lets Kafka's own truncation repair a broker even without the guest.

import (
	"slices"

	"kagami/messages"
)

// EpochAt returns the leader epoch of an offset in a lineage that is not empty.
func EpochAt(lineage []messages.EpochStart, offset int64) (epoch int32) {
	for i, e := range lineage {
		if i == 0 || e.Start <= offset {
			epoch = e.Epoch
		}
	}
	return epoch
}

// ExtendLineage returns a lineage in which the offsets from cut on have a new epoch. It leaves out the entries
// that end below the local log start.
func ExtendLineage(lineage []messages.EpochStart, epoch int32, cut, localStart int64) (out []messages.EpochStart) {
	for _, e := range lineage {
		out = append(out, messages.EpochStart{Epoch: e.Epoch, Start: min(e.Start, cut)})
	}
	out = append(out, messages.EpochStart{Epoch: epoch, Start: cut})
	for len(out) > 1 && out[1].Start < localStart {
		out = out[1:]
	}
	return out
}

// IsOwnEpoch reports whether a batch with the given leader epoch was appended by one of the target's own brokers.
func IsOwnEpoch(lineage []messages.EpochStart, epoch int32) bool {
	if len(lineage) > 0 && epoch < lineage[0].Epoch { // ExtendLineage has dropped this old epoch
		return false
	}
	return !slices.ContainsFunc(lineage, func(e messages.EpochStart) bool { return e.Epoch == epoch })
}

// IsReplaced reports whether an offset belongs to a later epoch of the lineage than the given one.
func IsReplaced(lineage []messages.EpochStart, epoch int32, offset int64) bool {
	return slices.ContainsFunc(lineage, func(e messages.EpochStart) bool {
		return e.Epoch > epoch && e.Start <= offset
	})
}

// Position is what a Fetch request from one of the target's brokers reveals about that broker's log.
type Position struct {
	Offset    int64 // the broker's log end offset
	LastEpoch int32 // the latest leader epoch in its log, or NoEpoch if the log is empty
}

// Diverges reports whether the log of one of the target's brokers has batches outside the lineage, which must not be
// empty. If so, it returns the diverging epoch and its end offset (KIP-595). The broker may have to truncate
// several times.
func Diverges(lineage []messages.EpochStart, host Position, localStart int64) (epoch int32, end int64, diverges bool) {
	if host.LastEpoch == messages.NoEpoch {
		// An empty log that begins above the local one would skip records. Kafka ignores a negative diverging epoch.
		return 0, localStart, host.Offset > localStart
	}

	next := slices.IndexFunc(lineage, func(e messages.EpochStart) bool { return e.Epoch > host.LastEpoch })
	switch {
	case next < 0:
		return 0, 0, false
	case next == 0:
		return host.LastEpoch, lineage[0].Start, host.Offset > lineage[0].Start
	}
	epoch = lineage[next-1].Epoch
	end = lineage[next].Start
	return epoch, end, epoch != host.LastEpoch || host.Offset > end
}
