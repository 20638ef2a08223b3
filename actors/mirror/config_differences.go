package mirror

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// StandbyConfigs returns a function that computes the effective configs which a mirror's topic would have after a
// failover. It returns nil while those are unknown.
type StandbyConfigs func(image *metadata.Image, mirror string) func(*metadata.Topic) config.Values

// behaviorConfigs lists the topic configs that decide which writes a topic accepts, and how safely and how long it
// keeps them.
var behaviorConfigs = append(config.Deferred(),
	config.CleanupPolicy, config.RetentionMs, config.RetentionBytes, config.SegmentMs, config.SegmentBytes,
	config.DeleteRetentionMs, config.MinCompactionLagMs, config.MaxCompactionLagMs,
	config.MaxMessageBytes, config.MaxDecompressedBytes, config.CompressionType,
	config.MinInsyncReplicas, config.FlushMessages, "unclean.leader.election.enable", config.RemoteStorageEnable,
)

// differenceNotesMax limits the notes about differing configs. Topics with the same differences share a note.
const differenceNotesMax = 50

// noteDifferences replaces the notes about the configs that are not copied, and that differ on the standby.
func (s *syncer) noteDifferences(read map[string]fetch.TopicConfigs) {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if s.standbyConfigs == nil || mi == nil {
		return
	}
	s.Findings.Set(string(protection.KindSourceLocked), findLocked(image.TopicsOfMirror(s.Mirror), read)...)
	onStandby := s.standbyConfigs(image, s.Mirror)
	where := "here"
	remedy := "on the topics here"
	if image.Target(s.Mirror).Feeds() {
		where = "on the target"
		remedy = "on this cluster's copy of the topics, from which the target gets it"
	}
	excluded := slices.DeleteFunc(slices.Clone(behaviorConfigs), func(key string) bool {
		return !config.CopyExcluded(mi.Configs, key)
	})
	topics := map[string][]string{} // by their differences
	for _, t := range image.TopicsOfMirror(s.Mirror) {
		source, wasRead := read[t.Name]
		if onStandby == nil || !wasRead || !t.IsMirrored() {
			continue
		}
		if found := strings.Join(uncopiedDifferences(t, excluded, source, onStandby(t)), ", "); found != "" {
			topics[found] = append(topics[found], t.Name)
		}
	}
	var notes []protection.Finding
	for _, differences := range slices.Sorted(maps.Keys(topics)) {
		text := "configs that are not copied would differ " + where + " after a failover"
		notes = append(notes, protection.Finding{
			Kind: protection.KindConfigsDiffer, Topics: topics[differences], Text: text + ": " + differences,
			GenericText: text,
			Fix:         "If the applications depend on the source's value, set it " + remedy + ".",
		})
	}
	s.Findings.Set(string(protection.KindConfigsDiffer), notes[:min(len(notes), differenceNotesMax)]...)
}

// findLocked returns a risk if mirrored topics have the lock of a target on the source.
func findLocked(topics []*metadata.Topic, read map[string]fetch.TopicConfigs) []protection.Finding {
	var locked []string
	lock := messages.TargetLock()[messages.LockSize]
	for _, t := range topics {
		if t.IsMirrored() && read[t.Name].Overrides[messages.LockSize] == lock {
			locked = append(locked, t.Name)
		}
	}
	if len(locked) == 0 {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindSourceLocked, Risk: true, Topics: locked,
		Text: "the source has the lock of a target, so it rejects writes and may be incomplete; " +
			"see docs/how-to/return.md#abort",
	}}
}

// uncopiedDifferences describes the configs of t that differ on the standby, except those that a sync is about to make
// equal. excluded has the configs that the mirror does not copy.
func uncopiedDifferences(
	t *metadata.Topic, excluded []string, source fetch.TopicConfigs, standby config.Values,
) (found []string) {
	copied := sourceConfigs(source)
	for _, key := range behaviorConfigs {
		theirs := cmp.Or(copied[key], source.Defaults[key])
		ours := standby.String(key)
		if theirs == "" || ours == theirs || slices.Equal(sortedList(ours), sortedList(theirs)) {
			continue
		}
		isSynced := (copied[key] != "" || slices.Contains(t.Sync.Copied, key)) && !slices.Contains(excluded, key)
		isSetByStop := slices.Contains(config.Deferred(), key) && t.Configs[key] == ""
		if follows := (isSynced || isSetByStop) && checkCopiedConfig(key, theirs) == nil; !follows {
			found = append(found, fmt.Sprintf("%s=%.50s instead of %.50s", key, ours, theirs))
		}
	}
	return found
}

func sortedList(value string) []string {
	return slices.Sorted(slices.Values(messages.ParseList(value)))
}
