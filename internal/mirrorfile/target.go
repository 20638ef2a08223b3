package mirrorfile

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/magiconair/properties"
	"go.yaml.in/yaml/v3"

	"kagami/fsm/plan"
	"kagami/messages"
)

// The keys of a mirror's target, besides keyConfig.
const (
	keyTarget            = "target"
	keyReplicationFactor = "replicationFactor"
	keyDedicated         = "dedicated"
	keyAcceptRisks       = "acceptRisks"
)

// declaredTarget is the declaration of a target.
type declaredTarget struct {
	settings value // a properties file
	request  messages.TargetRequest
}

func (p *parser) target(mirror string, n *yaml.Node) *declaredTarget {
	t := &declaredTarget{request: messages.TargetRequest{Mirror: mirror}}
	before := len(p.errs)
	fields := p.fields(n, "the target of mirror "+mirror, keyConfig, keyReplicationFactor, keyDedicated, keyAcceptRisks)
	if settings := fields[keyConfig]; settings != nil {
		t.settings = p.reference(settings)
	}
	if t.settings.file == "" && t.settings.env == "" && len(p.errs) == before {
		p.failf(n, "a target needs %s: {%s: PATH} or {%s: VARIABLE}, with the properties that --target-config takes",
			keyConfig, keyFile, keyEnv)
	}
	if n := fields[keyReplicationFactor]; n != nil &&
		(n.Decode(&t.request.ReplicationFactor) != nil || t.request.ReplicationFactor < 1) {
		p.failf(n, "%s must be a positive number", keyReplicationFactor)
	}
	if n := fields[keyDedicated]; n != nil && n.Decode(&t.request.Dedicated) != nil {
		p.failf(n, "%s must be true or false", keyDedicated)
	}
	if n := fields[keyAcceptRisks]; n != nil {
		if n.Decode(&t.request.AcceptRisks) != nil {
			p.failf(n, "%s must list the kinds of risks that the plan names, such as [%s]",
				keyAcceptRisks, plan.KindNoCordon)
		} else if err := plan.CheckRiskKinds(t.request.AcceptRisks); err != nil {
			p.failf(n, "%s: %s", keyAcceptRisks, err)
		}
	}
	return t
}

// ResolveTarget reads the settings of the mirror's target, and returns the request for [ApplyTarget]. It returns
// nil if the mirror declares no target.
func (m Mirror) ResolveTarget() (*messages.TargetRequest, error) {
	if m.target == nil {
		return nil, nil //nolint:nilnil // a target is optional
	}
	text, err := m.target.settings.read()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", m.target.settings.position, err)
	}
	loader := properties.Loader{Encoding: properties.ISO_8859_1, DisableExpansion: true}
	parsed, err := loader.LoadBytes([]byte(text))
	if err != nil { // it may quote a secret
		return nil, fmt.Errorf("%s: the target's %s is not a properties file", m.target.settings.position, keyConfig)
	}
	request := m.target.request
	request.Config = parsed.Map()
	return &request, nil
}

// TargetHandler carries out a request of kagami target. Its error wraps [messages.ErrResourceNotFound] if the mirror
// has no target.
type TargetHandler func(context.Context, messages.TargetRequest) (messages.TargetReport, error)

// TargetOutcome says what [ApplyTarget] has done.
type TargetOutcome string

// The outcomes of [ApplyTarget].
const (
	TargetAdded     TargetOutcome = "added"
	TargetUpdated   TargetOutcome = "updated" // it has got new settings
	TargetUnchanged TargetOutcome = "unchanged"
	// TargetEnded was removed or has taken over. Adding it again could undo an operator's decision during a disaster.
	TargetEnded TargetOutcome = "ended"
	// TargetReversed is the mirror's source at present. The declaration applies again after the next reversal.
	TargetReversed TargetOutcome = "reversed"
)

// ApplyTarget gives a mirror its declared target, unless it has had one that has ended. With dryRun, it changes
// nothing.
func ApplyTarget(
	ctx context.Context, handle TargetHandler, request messages.TargetRequest, dryRun bool,
) (TargetOutcome, error) {
	before, err := handle(ctx, messages.TargetRequest{Action: messages.TargetStatus, Mirror: request.Mirror})
	switch {
	case errors.Is(err, messages.ErrResourceNotFound):
	case err != nil:
		return "", err
	case !before.Feeds():
		return TargetEnded, nil
	}
	request.Action = messages.TargetAdd
	if dryRun {
		request.Action = messages.TargetPlan
	}
	report, err := handle(ctx, request)
	switch {
	case err != nil:
		return "", err
	case report.Reversal != nil:
		return TargetReversed, nil
	case len(report.Refusals) > 0:
		return "", fmt.Errorf("the target is refused: %s",
			strings.Join(slices.Concat(report.Refusals, report.RiskLines()), "; "))
	case len(report.Unaccepted(request.AcceptRisks)) > 0:
		return "", fmt.Errorf("the target has risks, which need %s: [%s]: %s",
			keyAcceptRisks, strings.Join(report.RiskKinds(), ", "), strings.Join(report.RiskLines(), "; "))
	case report.NewSettings:
		return TargetUpdated, nil
	case before.Feeds():
		return TargetUnchanged, nil
	}
	return TargetAdded, nil
}
