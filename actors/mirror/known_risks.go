package mirror

// This file stores the risks that the checks have found. A disaster can take the source and the mirror's coordinator at
// once, and the failover must still name the topics and users that were missing.

import (
	"context"
	"fmt"
	"reflect"
	"slices"

	"go.uber.org/zap"

	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/messages"
)

// knownRisksBytesMax keeps the command well within the bus's message size limit.
const knownRisksBytesMax = 96 << 10

// storeRisks replaces the stored risks after a sync, if they have changed and all checks have run.
func (s *syncer) storeRisks(ctx context.Context, h *mirrorHandle) {
	local, err := source.NewLocal(s.Host.Image(), s.Mirror)
	if err != nil || ctx.Err() != nil || !s.Host.Coordinates(s.Mirror) {
		return
	}
	c := h.checked(local)
	risks := knownRisks(slices.Concat(c.Topics, c.Others))
	if len(c.Pending) > 0 || reflect.DeepEqual(risks, local.Image.Mirror(s.Mirror).State.Risks.List()) {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, outageWriteTimeout, messages.ErrTimedOut)
	defer cancel()
	if err := s.Host.Submit(ctx, s.Who,
		messages.UpdateMirrorState{Mirror: s.Mirror, Risks: &messages.KnownRisks{Items: risks}}).Failure(); err != nil {
		s.Log.Debug("cannot store the mirror's risks; the next sync tries again", zap.Error(err))
	}
}

// knownRisks leaves out the risks that the metadata shows anyway, and the names that exceed knownRisksBytesMax.
func knownRisks(findings []protection.Finding) (risks []messages.KnownRisk) {
	room := knownRisksBytesMax
	fit := func(names []string) (kept []string) {
		for _, name := range slices.Sorted(slices.Values(names)) {
			room -= len(name) + 1
			if room >= 0 {
				kept = append(kept, name)
			}
		}
		return kept
	}
	for _, f := range findings {
		isShownByMetadata := f.Kind == protection.KindStopped || f.Event != ""
		if !f.Risk || isShownByMetadata || room < 0 {
			continue
		}
		room -= len(f.Text) + len(f.GenericText)
		r := messages.KnownRisk{
			Kind:        string(f.Kind),
			Text:        f.Text,
			GenericText: f.GenericText,
			Topics:      fit(f.Topics),
			Groups:      fit(f.Groups),
		}
		if more := len(f.Topics) + len(f.Groups) - len(r.Topics) - len(r.Groups); more > 0 {
			r.Text += fmt.Sprintf("; this concerns %d more", more)
		}
		risks = append(risks, r)
	}
	return risks
}

// earlierRisks returns the stored risks of the kinds that current lacks, without the topics that have since been
// stopped or excluded.
func earlierRisks(local source.Local, current []protection.Finding) (found []protection.Finding) {
	const remark = " (as of the last check)"
	isWanted := func(name string) bool {
		t := local.Image.Topic(name)
		if t == nil {
			return !local.Excludes(name)
		}
		return local.Wants(name) && (t.Mirror != local.Mirror || t.Desired != messages.DesiredStopped)
	}
	for _, r := range local.Image.Mirror(local.Mirror).State.Risks.List() {
		f := protection.Finding{Kind: protection.Kind(r.Kind), Risk: true, Groups: r.Groups, Text: r.Text + remark}
		if r.GenericText != "" {
			f.GenericText = r.GenericText + remark
		}
		f.Topics = slices.DeleteFunc(slices.Clone(r.Topics), func(name string) bool { return !isWanted(name) })
		superseded := slices.ContainsFunc(current, func(c protection.Finding) bool {
			return c.Kind == f.Kind && c.Risk
		})
		if !superseded && (len(f.Topics) > 0 || len(r.Topics) == 0) {
			found = append(found, f)
		}
	}
	return found
}
