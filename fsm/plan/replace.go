package plan

import (
	"slices"

	"kagami/internal/config"
)

// CannotBeAdopted reports whether the target's topic could not become a copy, whatever its records.
func (t *Topic) CannotBeAdopted() bool { return t.Tiered || len(t.There) > int(t.Partitions) }

func replaceAdvice(name string) string {
	return "add --replace " + name + " to quarantine and replace what the target has"
}

// replaceable returns the sorted topics whose refusals --replace would lift.
func (s *Survey) replaceable() []string {
	names := s.topicsThat(func(t *Topic) bool { return !t.Replace && (s.IsUnrelated(t) || t.CannotBeAdopted()) })
	if s.Reversal != nil {
		names = append(names, s.Reversal.Taken...)
	}
	slices.Sort(names)
	return names
}

// deletedTopics judges the topics that were deleted on the new source of a reversal.
func (j *judge) deletedTopics(r *Reversal) {
	j.addTopics(KindDeletedTopics, r.Deleted,
		"these topics have been deleted on "+r.Source+", so Kagami's copies move to the quarantine; "+
			"new topics with their names are mirrored, "+
			"but are at risk until --replace has removed the old ones from "+r.FormerSource)
	if j.NoQuarantine {
		j.addTopics(KindUnsavedCopy, r.Deleted, config.QuarantineRetentionMs+" is 0, so Kagami's copies of these "+
			"deleted topics would be lost; raise it, or delete them with kagami topic delete")
	}
}
