package views

import (
	"strings"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// writers counts a mirror's topics by the cluster that accepts their writes. It follows the metadata, which also
// decides whether this cluster accepts a write.
type writers struct {
	mirrored int // on the source, or on its own source
	chained  int // those of the mirrored topics that the source itself only mirrors
	here     int
	reversed int // those of the topics here that the source mirrors back

	moving, moved         int // to the target. A topic that is moving accepts writes nowhere.
	movingBack, movedBack int // the same for the cluster of the latest return
	returned              int // on the source again, without being mirrored
	elsewhere             int

	// These were unlocked on the target without this cluster, and count as mirrored and as here too.
	promoted, split int
}

func (f *facts) countWriters() (w writers) {
	chain, _ := f.find(protection.KindChain)
	reversed, _ := f.find(protection.KindReversed)
	for _, t := range f.topics {
		promoted := f.target.Topic(t).Stage == messages.TargetPromoted
		switch {
		case t.IsMirrored():
			w.mirrored++
			if chain.Names(t.Name) {
				w.chained++
			}
			if promoted {
				w.promoted++
			}
		case t.IsWriteFenced():
			f.countFenced(&w, t)
		default:
			w.here++
			if reversed.Names(t.Name) {
				w.reversed++
			}
			if promoted && !t.Stop.Retired {
				w.split++
			}
		}
	}
	return w
}

// countFenced adds a stopped topic that rejects writes on this cluster.
func (f *facts) countFenced(w *writers, t *metadata.Topic) {
	fence := t.Configs[config.MirrorWriteFence] // ends with the ID of the cluster that has taken over
	switch {
	case f.target != nil && f.target.HasHandedOver(t):
		w.moved++
	case f.target != nil && f.target.Moves(t):
		w.moving++
	case f.back != nil && f.back.HasHandedOver(t):
		w.movedBack++
	case f.back != nil && f.back.Moves(t):
		w.movingBack++
	case strings.HasSuffix(fence, " cluster "+f.sourceID), !t.Move.IsZero() && t.Move.ClusterID == f.sourceID:
		w.returned++
	default:
		w.elsewhere++
	}
}
