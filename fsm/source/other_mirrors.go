package source

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm/protection"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

// sharesSource reports whether the named mirror is another mirror of the same source.
func (l Local) sharesSource(mirror string) bool {
	other := l.Image.Mirror(mirror)
	return other != nil && mirror != l.Mirror && other.SharesSourceWith(l.Image.Mirror(l.Mirror))
}

// isCopyByOther reports whether the topic local is a copy of t that another mirror has made. The topic ID alone does
// not prove that, because all clusters of a chain share it.
func (l Local) isCopyByOther(local *metadata.Topic, t sources.Topic) bool {
	return l.sharesSource(local.Mirror) && local.IsCopyOf(t.ID)
}

// isCopyByReturn reports whether the mirror's return has created t from local.
func (l Local) isCopyByReturn(local *metadata.Topic, t sources.Topic) bool {
	return !t.ID.IsZero() && l.Image.Return(l.Mirror).Topic(local).TargetID == t.ID
}

// takenNames describes the selected topics of a listing whose names are in use here, with one finding for
// each owner and reason.
func (l Local) takenNames(listing *Listing, topics []string) (found []protection.Finding) {
	byText := map[string]protection.Finding{}
	for _, name := range topics {
		f := l.takenName(listing.Topics[name])
		f.Topics = append(byText[f.Text].Topics, name)
		byText[f.Text] = f
	}
	for _, text := range slices.Sorted(maps.Keys(byText)) {
		found = append(found, byText[text])
	}
	return found
}

// takenName returns the finding about one topic whose name is in use here. The caller sets the finding's Topics.
func (l Local) takenName(t sources.Topic) protection.Finding {
	local := l.Image.Topic(t.Name)
	f := protection.Finding{Kind: protection.KindConflict, Risk: true}
	var format string // takes the name of the other mirror
	switch back := l.Image.Return(l.Mirror); {
	case l.isCopyByReturn(local, t) && !back.Runs() && !back.HasReturned(local):
		f.Text = "writable only here, because the return that created a copy on the source was aborted; repeat " +
			"kagami reverse, or delete that copy on the source"
		return f
	case l.isCopyByReturn(local, t):
		f.Text = "created on the source by a return, and not mirrored from there until kagami reverse has run after " +
			"the switchover"
		return f
	case local.Mirror == "" || local.Mirror == l.Mirror:
		f.Text = "not mirrored, because a local topic has the same name; if applications use the local topic, " +
			"exclude it, and if it is a stale copy, start it by name"
		return f
	case !l.sharesSource(local.Mirror):
		format = "not mirrored, because mirror %s has a topic of the same name from another source; exclude each " +
			"such topic, or mirror this source into another cluster"
	case !local.IsCopyOf(t.ID):
		format = "not mirrored, because mirror %s has the copy of an earlier topic of the same name; exclude each " +
			"such topic, or delete that copy"
	case local.IsMirrored():
		f.Kind = protection.KindOtherMirror
		f.Risk = false
		format = "copied by mirror %[1]s, which has the same source; each topic fails over only with that mirror, by " +
			"kagami failover --mirror %[1]s"
	default:
		f.Kind = protection.KindOtherMirror
		format = "stopped in mirror %[1]s, which has the same source, so each topic is writable here and no longer " +
			"copied; exclude it from this mirror, or copy it again with kagami mirror start --mirror %[1]s " +
			"--topics TOPICS"
	}
	// The reader may not be allowed to describe the other mirror.
	f.Text = fmt.Sprintf(format, local.Mirror)
	f.GenericText = fmt.Sprintf(format, "(hidden)")
	return f
}
