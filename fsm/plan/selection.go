package plan

import (
	"kagami/internal/config"
	"kagami/messages"
)

// Selection describes the topics of this cluster that the operation leaves out, or treats differently.
type Selection struct {
	// FailedOver has the mirror's topics that a new target does not get, and Empty means that there are no others.
	FailedOver []string
	Empty      bool

	// The remaining fields apply to a return.

	Ineligible []string // why the controller would reject selected topics
	Joining    []string // the topics that belong to no mirror, and are selected
	Unselected []string // the topics that belong to no mirror, and are not selected
	Staying    []string // the mirror's topics that are writable here, and are not selected
	// Recreated has those of Unselected that the mirror would select on its source, which is the target. Absent has
	// such topics of the target that this cluster lacks.
	Recreated, Absent []string
	Excluded          []string // the planned topics that the mirror excludes
	MirrorsBack       bool     // the target has the source's address or ID
	// Resumed and Forgotten have the topics that an aborted return to AbortedTarget may have left locked. This
	// return includes only the former.
	Resumed, Forgotten []string
	AbortedTarget      string
}

func (j *judge) selection() {
	s := j.Selection
	if s.Empty {
		j.addf(KindNoTopics, "all topics of the mirror have failed over, so there is nothing to feed")
	} else {
		j.addTopics(KindLeftOut, s.FailedOver,
			"the mirror's topics that have failed over already are not copied to the target")
	}
	for _, reason := range s.Ineligible {
		j.addf(KindNotReady, "%s", reason)
	}

	j.addTopics(KindJoiningTopics, s.Joining, "these topics belong to no mirror, and join the return")
	j.addTopics(KindLeftOut, s.Recreated, "these topics were created on this cluster, and applications would find "+
		"other topics under their names on the target; to return them, name them in --topics and --replace")
	j.addTopics(KindLeftOut, s.Absent, "the target keeps these topics, which this cluster has deleted or never "+
		"copied; it may have their only copy, so delete them there only if applications must not find them")
	j.addTopics(KindLeftOut, s.Unselected,
		"these topics belong to no mirror, and stay on this cluster unless --topics has their names")
	j.addTopics(KindLeftOut, s.Staying, "these topics of the mirror stay on this cluster unless --topics selects them")
	j.addTopics(KindCopiedAgain, s.Resumed, "the records that the aborted return copied to these topics are "+
		"copied again; do not restore them if the quarantine has some")
	j.addTopics(KindLeftLocked, s.Forgotten, "the aborted return may have left these topics locked on "+s.AbortedTarget+
		", and this one does not include them; first save their original configs from kagami target status")
	j.addTopics(KindNotReady, s.Excluded, "these topics match "+config.MirrorTopicsExclude+", so they would have no "+
		"standby after the return; remove that entry with kagami mirror alter, or leave them out of --topics")

	if s.MirrorsBack && j.SourceID != "" && j.SourceID != j.Cluster.ID {
		j.addf(KindLeftOut, "the target is not the cluster that the mirror was created for, "+
			"so mirroring from it will be held. %s", messages.AcceptSourceAdvice(j.Mirror, j.Cluster.ID))
	}
}

// Reversal describes a mirror whose target is to become its source.
type Reversal struct {
	Source, FormerSource string // bootstrap servers
	Rehearsal            bool   // see [messages.ReversalReport]
	// Moved, Promoted and Remaining divide the topics that are neither retired nor excluded. They have been handed
	// over, are promoted but still mirrored, or reject writes on the new source.
	Moved, Promoted, Remaining []string
	HasPromoted                bool                      // one of all these was promoted
	GuestPresent               bool                      // the guest has not left the new source
	Stopping                   []messages.TopicPartition // the partitions of Moved whose stop has not finished

	// FoundID is the cluster ID at Source, or empty if it has not responded.
	FoundID string
	// Deleted has the moved topics that have been deleted on the new source, which may have used their names again.
	Deleted []string
	// Missing has the other topics that it lacks or hides, and Shrunk those with fewer partitions there.
	Missing, Shrunk []string
	// Taken has the further topics of the new source that the mirror selects, and whose names the new target uses.
	Taken []string
}

// IsPremature reports whether the source is still in use, so that there is no adoption to plan.
func (r *Reversal) IsPremature() bool {
	return !r.Rehearsal && len(r.Remaining) > 0
}

func (j *judge) reversal() {
	r := j.Reversal
	switch {
	case r == nil:
		return
	case r.Rehearsal:
	case len(r.Remaining) > 0:
		j.addf(KindNotReady, "these topics do not accept writes on the target: %s; "+
			"move them as kagami status says, or retire them", messages.ShortList(r.Remaining))
	case len(r.Promoted) > 0: // the reversal stops them, and removes the guest
	case len(r.Moved) == 0:
		j.addf(KindNoTopics, "all topics of the mirror are retired or excluded")
	case r.GuestPresent:
		j.addf(KindNotReady, "the guest has not left %s yet; repeat the command in a moment, "+
			"or see kagami target status", r.Source)
	}

	if j.NoQuarantine && r.HasPromoted {
		j.addf(KindUnsavedCopy, "%s is 0, so the records that only this cluster has of the promoted topics "+
			"would be lost; raise it", config.QuarantineRetentionMs)
	}
	for _, tp := range r.Stopping { // it would miss the stop, and keep its log
		j.addf(KindNotReady, "%s has not finished its stop on this cluster; see kagami status", tp)
	}

	if r.FoundID != "" && r.FoundID != j.SourceID {
		j.addf(KindWrongCluster, "the new source %s has the cluster ID %s, and the target had %s; "+
			"give other settings with --mirror-config", r.Source, r.FoundID, j.SourceID)
	}
	j.deletedTopics(r)
	for _, name := range r.Missing {
		j.addf(KindSourceLacksTopic, "%s lacks topic %s, or the mirror's user there may not describe it and its "+
			"configs; grant that, or leave it out with --exclude", r.Source, name)
	}
	for _, name := range r.Shrunk {
		j.addf(KindSourceLacksTopic, "topic %s has fewer partitions on %s than here; "+
			"add them there, or leave it out with --exclude", name, r.Source)
	}
	for _, name := range r.Taken {
		j.addf(KindUnrelated, "the mirror would also select topic %s, whose name is taken on the target; "+
			"leave it out with --exclude, or %s", name, replaceAdvice(name))
	}
}
