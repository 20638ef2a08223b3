package mirror

import (
	"context"
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/persistence/metadata"
)

// Findings returns the risks and notes that the background tasks of a mirror have stored on this node.
// The names in them must not be modified.
func (ms *Manager) Findings(mirror string) []protection.Finding {
	if h := ms.findHandle(mirror); h != nil {
		return h.shared.Findings.List()
	}
	return nil
}

// Checked holds the current results of a mirror's checks. The names in its findings must not be modified.
type Checked struct {
	Topics  []protection.Finding // about topics that are not being copied
	Others  []protection.Finding
	Pending []protection.Check // may have repetitions
	// Earlier holds the stored risks. It is set only while checks are pending that may find those risks again.
	Earlier []protection.Finding
	Source  protection.SourceKind
	// FailbackMirror is that of [protection.Report].
	FailbackMirror string
}

// Checked returns the results for a mirror that this node coordinates.
func (ms *Manager) Checked(image *metadata.Image, mirror string) Checked {
	local, err := source.NewLocal(image, mirror)
	if err != nil {
		return Checked{Pending: protection.Checks()}
	}
	h := ms.findHandle(mirror)
	if h == nil {
		topics, _ := local.Findings(nil, nil)
		return Checked{Topics: topics, Pending: protection.Checks()}
	}
	c := h.checked(local)
	if len(c.Pending) > 0 {
		c.Earlier = earlierRisks(local, slices.Concat(c.Topics, c.Others))
	}
	return c
}

func (h *mirrorHandle) checked(local source.Local) Checked {
	view := h.view.Load()
	inspected := h.inspected.Load()
	topics, pending := local.Findings(h.rounds.listing.Load(), view.checked())
	c := Checked{
		Topics: inspected.Findings(local, topics), Pending: h.shared.Results.Pending(),
		Others: slices.Concat(h.shared.Findings.List(), inspected.OtherFindings(local),
			h.access.Findings(local.Image, local.Mirror), h.shared.Results.Findings()),
	}
	c.Others = append(c.Others, findDeadBootstrap(h.seeds.Load())...)
	if pending || !inspected.Covers(local) {
		c.Pending = append(c.Pending, protection.CheckTopics)
	}
	if view != nil {
		c.Source = view.kind
		c.FailbackMirror = view.failbackMirror
	}
	return c
}

// passPoll is how often CheckNow polls for the end of the checks that it has started.
const passPoll = 20 * time.Millisecond

// CheckNow runs the checks of a mirror if this node coordinates it, and waits for their results. It returns nil at once
// if the source cannot be read, because the report says that. The error is that of ctx.
func (ms *Manager) CheckNow(ctx context.Context, mirror string) error {
	h := ms.findHandle(mirror)
	if h == nil || !ms.config.Host.Coordinates(mirror) {
		return nil
	}
	if !h.rounds.Await(ctx, ms.config.Clock.Now()) {
		return ctx.Err()
	}
	if login := h.login.Load(); login != nil {
		login.run(ctx)
	}
	if _, err := ms.Client().AwaitRefresh(ctx, mirror); err != nil {
		return ctx.Err()
	}
	h.inspectNow.Store(true)
	next := h.shared.Results.Begun.Load() + 1
	ms.Resync(mirror)
	for h.shared.Results.Ended.Load() < next {
		if err := ms.config.Clock.Sleep(ctx, passPoll); err != nil {
			return err
		}
	}
	return nil
}
