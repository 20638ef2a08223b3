package source

import (
	"fmt"
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

// Local is this cluster's side of one mirror, as of one metadata image.
type Local struct {
	Mirror   string
	Image    *metadata.Image
	selector messages.TopicSelector
	// ephemeral is mirror.topics.ephemeral. It is nil in a preview.
	ephemeral *messages.Patterns
	// includes means that the mirror has include patterns. discovers means that it has or had them. A stop can remove
	// the patterns, and the topics that the mirror then skips must still be reported.
	includes, discovers bool
}

// NewLocal fails if the image lacks the mirror.
func NewLocal(image *metadata.Image, mirror string) (Local, error) {
	mi := image.Mirror(mirror)
	if mi == nil {
		return Local{}, fmt.Errorf("%w: %s", messages.ErrUnknownMirror, mirror)
	}
	l, err := newLocal(image, mirror, mi.Patterns())
	if err == nil {
		l.ephemeral, err = messages.CompilePatterns(config.MirrorValues(mi.Configs).List(config.MirrorTopicsEphemeral))
	}
	return l, err
}

func newLocal(image *metadata.Image, mirror string, patterns messages.TopicPatterns) (Local, error) {
	selector, err := patterns.Compile()
	if err != nil {
		return Local{}, err
	}
	includes := len(selector.Include.Items()) > 0
	return Local{
		Mirror:    mirror,
		Image:     image,
		selector:  selector,
		includes:  includes,
		discovers: includes || len(patterns.History) > 0,
	}, nil
}

// NewPreview returns the Local of a mirror that selects topics with selector instead of its stored patterns.
func NewPreview(image *metadata.Image, mirror string, selector messages.TopicSelector) Local {
	return Local{Mirror: mirror, Image: image, selector: selector, includes: true, discovers: true}
}

// Included returns the mirror's include patterns.
func (l Local) Included() *messages.Patterns { return l.selector.Include }

// Excludes reports whether an operator has excluded or retired a topic. The pattern of a stop does not count.
func (l Local) Excludes(name string) bool { return l.selector.Exclude.Match(name) }

// Wants reports whether the mirror copies a topic, or selects it.
func (l Local) Wants(name string) bool {
	return l.follows(l.Image.Topic(name)) || l.selector.Discovers(name)
}

func (l Local) topics() []*metadata.Topic { return l.Image.TopicsOfMirror(l.Mirror) }

// follows reports whether t is an active or paused topic of the mirror. t may be nil.
func (l Local) follows(t *metadata.Topic) bool {
	return t != nil && t.Mirror == l.Mirror && t.Desired != messages.DesiredStopped
}

// isEphemeral reports whether the local topic t is removed once the source has deleted the original.
func (l Local) isEphemeral(t *metadata.Topic) bool {
	return t.Desired == messages.DesiredActive && l.ephemeral.Match(t.Name) && l.isFromPresentSource(t)
}

// isFromPresentSource reports whether the absence of t on the source proves a deletion. It does not for a topic that
// was last started before the mirror's source was replaced, or for one that a promotion has moved.
func (l Local) isFromPresentSource(t *metadata.Topic) bool {
	return t.MirroredSince() >= l.Image.Mirror(l.Mirror).State.SourceSince &&
		l.Image.Target(l.Mirror).Topic(t).Stage != messages.TargetPromoted
}

// isRecreated reports whether t is a new source topic with the name of one of the mirror's topics, and that name is
// still expected to be mirrored. A topic that has failed over is not expected to be, because applications use it on
// this cluster.
func (l Local) isRecreated(t sources.Topic) bool {
	local := l.Image.Topic(t.Name)
	isInMirror := local != nil && local.Mirror == l.Mirror
	if !isInMirror || t.Err != nil || local.IsCopyOf(t.ID) {
		return false
	}
	return l.follows(local) || (local.Stop.Retired && l.selector.Discovers(t.Name))
}

// Listing is the newest list of all of the source's topics. It is immutable.
type Listing struct {
	ClusterID string
	At        time.Time
	Topics    map[string]sources.Topic
	// New has the topics that the mirror has selected ever since they appeared on the source, and that it has not
	// created yet. The window accounts for their records.
	New map[string]bool
}

// newTopics returns [Listing.New] for the list that follows previous, which may be nil.
func (l Local) newTopics(previous *Listing, topics map[string]sources.Topic) map[string]bool {
	if previous == nil {
		return nil
	}
	found := map[string]bool{}
	for name := range topics {
		_, listed := previous.Topics[name]
		if (!listed || previous.New[name]) && l.Lacks(name) {
			found[name] = true
		}
	}
	return found
}

// standing says why a source topic is not being copied. The zero value means that it is, or need not be.
type standing int8

const (
	startable       standing = iota + 1 // it is selected and does not exist here
	conflicting                         // a local topic outside the mirror has its name
	copiedByOther                       // another mirror of the same source copies it
	recreated                           // see [Local.isRecreated]
	skipped                             // the pattern of an earlier stop matches it
	shadowed                            // like skipped, but a client has created a topic with its name here
	defaultExcluded                     // only the default exclude pattern matches it
)

// classify returns the standing of a source topic. All plans and findings use this one rule.
func (l Local) classify(t sources.Topic) standing {
	local := l.Image.Topic(t.Name)
	switch {
	case t.Internal || t.Err != nil || len(t.Partitions) == 0:
	case l.isRecreated(t):
		return recreated
	case l.follows(local):
	case l.selector.Discovers(t.Name):
		switch {
		case local == nil:
			return startable
		case local.IsMirrored() && l.isCopyByOther(local, t):
			return copiedByOther
		case local.Mirror != l.Mirror, !local.IsCopyOf(t.ID):
			return conflicting // never started automatically, because clients may be using the local topic
		}
	case local != nil:
		isOwn := local.Mirror == "" && local.Returning == "" && !local.IsWriteFenced()
		if isOwn && !l.mayBeOwnCopy(t) && l.selector.SkipsAfterStop(t.Name) {
			return shadowed
		}
	case l.selector.SkipsAfterStop(t.Name):
		return skipped
	case l.selector.ExcludesOnlyByDefault(t.Name):
		return defaultExcluded
	}
	return 0
}

// selected returns the sorted names of the listed topics that have a standing, by standing. listing may be nil.
func (l Local) selected(listing *Listing) map[standing][]string {
	if listing == nil || !l.discovers {
		return nil
	}
	out := map[standing][]string{}
	for name, t := range listing.Topics {
		if s := l.classify(t); s != 0 {
			out[s] = append(out[s], name)
		}
	}
	for _, names := range out {
		slices.Sort(names)
	}
	return out
}

// mayBeOwnCopy reports whether a conflicting source topic may be a mirror of the local one, as after a
// partial failback. Such a topic is protected in the other direction.
func (l Local) mayBeOwnCopy(t sources.Topic) bool { return t.ID == l.Image.Topic(t.Name).ID }
