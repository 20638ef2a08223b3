package failover

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kagami/client"
	"kagami/fsm/protection"
)

// Rehearsal is what [PreviewSwitchover] expects a switchover to do.
type Rehearsal struct {
	Mirror string   `json:"mirror"`
	DryRun bool     `json:"dryRun"` // always true, which tells its JSON from that of a [Report]
	Topics []string `json:"topics"` // the topics that would move; empty if all have been stopped
	// Target has the bootstrap servers of the cluster on which they would be writable. It is empty for this cluster.
	Target      string `json:"target,omitempty"`
	FenceSource bool   `json:"fenceSource"` // the source would be made to reject writes
	// Return means that the topics would move from this cluster, which would be made to reject writes.
	Return bool `json:"return,omitempty"`
	// WaitsFor describes the clients that are active on the source, and what has yet to be copied.
	WaitsFor []string `json:"waitsFor,omitempty"`
	// Denials lists the copied ACLs that would keep producers from writing to the topics.
	Denials []Denial `json:"denials,omitempty"`
}

// PreviewSwitchover runs the checks of [Switchover], and then watches the source for SwitchoverOptions.Quiet to name
// its active clients. Those are no error, so the applications can keep running. It changes nothing, and does not call
// Options.Confirm. Its errors include [ErrNoTopics], [ErrNotPermitted], [ErrWouldLose] and [ErrNotReady].
func PreviewSwitchover(ctx context.Context, dst *client.Client, o SwitchoverOptions) (*Rehearsal, error) {
	op, back, err := chooseDirection(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	if back != nil {
		return back.preview(ctx)
	}
	if _, err := op.checkDestination(false); err != nil {
		return nil, err
	}
	if op.unchanged != nil {
		return &Rehearsal{Mirror: op.Mirror, DryRun: true, Topics: []string{}, Target: o.To}, nil
	}
	s, err := op.beginSwitchover(ctx, o)
	if err != nil {
		return nil, err
	}
	defer s.src.Close()
	s.startSync(ctx)()
	m, err := s.readStatus(ctx)
	if err != nil {
		return nil, err
	}
	if m, err = s.checkPreconditions(ctx, m, o.Reverse != nil); err != nil {
		return nil, err
	}
	if err := s.checkSourceChanges(ctx, withoutDeleted(m), o.Reverse != nil); err != nil {
		return nil, err
	}
	r := &Rehearsal{Mirror: m.Name, DryRun: true, FenceSource: s.canWriteFence}
	r.Topics = append([]string{}, mirroredTopics(m)...)
	if len(r.Topics) == 0 {
		return r, nil
	}
	if m.Target.Fed() {
		r.Target = m.Target.Address
	}
	if r.WaitsFor, err = s.rehearseDrain(ctx, withoutDeleted(m)); err != nil {
		return nil, err
	}
	r.Denials = s.reviewACLs(ctx, newPreview(m, nil, true)).Denials
	return r, nil
}

// checkSourceChanges fails if a Kagami source would refuse the write fence or the reverse mirror.
func (s *switchover) checkSourceChanges(ctx context.Context, m client.MirrorStatus, reverse bool) error {
	if !s.canWriteFence {
		return nil
	}
	if err := s.validateWriteFence(ctx, topicNames(m)); err != nil || !reverse {
		return err
	}
	_, name, err := s.readReversed(ctx)
	if err == nil {
		err = client.Wrap(s.src).AuthorizeStart(ctx, cmp.Or(name, s.Mirror), topicNames(m), client.StartOptions{})
	}
	if err != nil {
		return fmt.Errorf("the reverse mirror could not start on the source: %w", err)
	}
	return nil
}

// rehearseDrain returns [Rehearsal].WaitsFor. It fails if the switchover would still wait once the clients have
// stopped.
func (s *switchover) rehearseDrain(ctx context.Context, m client.MirrorStatus) ([]string, error) {
	var watch activity
	if _, _, err := s.findBlockers(ctx, m, &watch); err != nil {
		return nil, err
	}
	s.logf("Watching the source's clients for %s.", s.quiet)
	if s.clock.Sleep(ctx, s.quiet) != nil {
		return nil, context.Cause(ctx)
	}
	m, err := s.readStatus(ctx)
	if err != nil {
		return nil, err
	}
	m = withoutDeleted(m)
	short, waived, err := s.checkISRs(ctx, m)
	if err != nil {
		return nil, err
	}
	obstacles := slices.Concat(standbyBlockers(m), short)
	if len(obstacles) == 0 {
		obstacles = findAtRisk(m, waived)
	}
	if len(obstacles) > 0 {
		return nil, newError(ErrNotReady, obstacles,
			"a switchover would not finish, even without clients:%s", bulletList(obstacles))
	}
	_, waits, err := s.findBlockers(ctx, m, &watch)
	if len(waits) == 0 && isBehind(m, waived) {
		waits = []string{m.Reason}
	}
	return waits, err
}

// findAtRisk describes the partitions for which [isBehind] holds, except those that are catching up.
func findAtRisk(m client.MirrorStatus, waived map[string]bool) (found []string) {
	for _, p := range m.Details {
		if p.Protection.Level == protection.AtRisk && !isExcused(p, waived) {
			found = append(found, fmt.Sprintf("%s-%d: %s", p.Topic, p.Partition, p.Protection.Reason))
		}
	}
	return found
}
