package mirrorfile

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
)

const (
	// The watcher polls, because Kubernetes updates a mounted file by replacing a link above it.
	pollInterval = time.Second
	applyTimeout = 30 * time.Second
	// targetRetry is the pause after a target could not be applied. Its plan sends many requests to the target.
	targetRetry = 10 * time.Second
)

// Watcher applies a file when it starts, and again when the file or a file that it refers to
// changes. It never reapplies a mirror whose declaration is unchanged. Nodes that briefly see
// different versions of the file therefore do not keep overwriting each other. Set all exported fields.
type Watcher struct {
	Path string
	// Submit hands a command to the controller.
	Submit func(context.Context, messages.Command) messages.Outcome
	// A target is changed only while IsController returns true, so that the nodes do not race. The others check its
	// plan.
	HandleTarget TargetHandler
	IsController func() bool
	Clock        clock.Clock
	Log          *zap.Logger

	read     declarations             // at the previous poll
	applied  declarations             // by this watcher, successfully
	targets  map[string]watchedTarget // by mirror
	mu       sync.Mutex               // guards the following against Fails and DeclaresTarget
	mirrors  []Mirror                 // when the file was last valid
	problems map[string]string        // at the previous poll, by mirror, or under "" for the whole file
}

// declarations holds the resolved configs of mirrors, by name.
type declarations map[string]map[string]*string

// watchedTarget is the declaration of a target at the previous poll.
type watchedTarget struct {
	request *messages.TargetRequest
	triedAt time.Time // zero until the first attempt to apply it
	dryRun  bool      // the last attempt
	err     error     // of the last attempt
}

// Run watches until ctx ends. It logs each problem once, and keeps trying.
func (w *Watcher) Run(ctx context.Context) {
	for {
		w.poll(ctx)
		if w.Clock.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}

func (w *Watcher) poll(ctx context.Context) {
	read := declarations{}
	applied := declarations{}
	problems := map[string]string{}
	report := func(mirror string, err error) {
		problems[mirror] = err.Error()
		if problems[mirror] != w.problems[mirror] && ctx.Err() == nil {
			w.Log.Error("cannot apply the mirrors file; the stored settings remain in effect",
				zap.String(messages.FieldMirror, mirror), zap.Error(err))
		}
	}
	mirrors, err := Load(w.Path)
	if err != nil {
		report("", err)
		applied = w.applied
	}
	for _, m := range mirrors {
		applied[m.Name] = w.applied[m.Name]
		configs, err := m.Resolve()
		if err != nil {
			report(m.Name, err)
			continue
		}
		// Wait for two equal readings, because a file that is half written can be valid.
		read[m.Name] = configs
		if !reflect.DeepEqual(configs, w.read[m.Name]) || reflect.DeepEqual(configs, w.applied[m.Name]) {
			continue
		}
		if err := w.apply(ctx, m.Name, configs); err != nil {
			report(m.Name, err)
			configs = nil // after a timeout, either version may be in effect
		}
		applied[m.Name] = configs
	}
	for _, m := range mirrors {
		if err := w.pollTarget(ctx, m, applied[m.Name] != nil); err != nil && problems[m.Name] == "" {
			report(m.Name, err)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.read = read
	w.applied = applied
	w.problems = problems
	if err == nil {
		w.mirrors = mirrors
	}
}

// DeclaresTarget reports whether the file gives a mirror a target. It may be called concurrently with Run.
func (w *Watcher) DeclaresTarget(mirror string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.mirrors, func(m Mirror) bool { return m.Name == mirror && m.target != nil })
}

// Fails reports whether the latest attempt to read the file, or to apply its declaration of a mirror, has failed.
// It may be called concurrently with Run.
func (w *Watcher) Fails(mirror string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.problems[""] != "" || w.problems[mirror] != ""
}

func (w *Watcher) apply(ctx context.Context, name string, configs map[string]*string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, applyTimeout, messages.ErrTimedOut)
	defer cancel()
	out := w.Submit(ctx, messages.ApplyMirror{Name: name, Configs: configs, CreateOnce: true})
	if err := out.Failure(); err != nil {
		return err
	}
	result := out.Items[0].Applied
	log := w.Log.With(zap.String(messages.FieldMirror, name))
	var keys []string
	for _, c := range result.Changes {
		keys = append(keys, c.Name)
	}
	log.Info("applied the mirrors file", zap.Bool("created", result.Created), zap.Strings("changed", keys))
	if len(result.Notes) > 0 {
		log.Warn("the mirror differs from the mirrors file", zap.Strings("reasons", result.Notes))
	}
	return nil
}

// pollTarget applies a mirror's target once it has been read twice. exists says that the mirror itself has been
// applied.
func (w *Watcher) pollTarget(ctx context.Context, m Mirror, exists bool) error {
	request, err := m.ResolveTarget()
	t := w.targets[m.Name]
	if w.targets == nil {
		w.targets = map[string]watchedTarget{}
	}
	dryRun := request != nil && !w.IsController()
	isDone := t.err == nil && (dryRun || !t.dryRun)
	switch {
	case !reflect.DeepEqual(request, t.request):
		w.targets[m.Name] = watchedTarget{request: request}
		return err
	case request == nil || !exists:
		return err
	case !t.triedAt.IsZero() && (isDone || w.Clock.Now().Sub(t.triedAt) < targetRetry):
		return t.err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, applyTimeout, messages.ErrTimedOut)
	defer cancel()
	outcome, err := ApplyTarget(ctx, w.HandleTarget, *request, dryRun)
	// It has no topics yet, or was deleted.
	if errors.Is(err, messages.ErrUnknownTopicOrPartition) || errors.Is(err, messages.ErrUnknownMirror) {
		return nil
	}
	w.targets[m.Name] = watchedTarget{request: request, triedAt: w.Clock.Now(), dryRun: dryRun, err: err}
	if err == nil && !dryRun {
		w.Log.Info("applied the target in the mirrors file", zap.String(messages.FieldMirror, m.Name),
			zap.String("outcome", string(outcome)))
	}
	return err
}
