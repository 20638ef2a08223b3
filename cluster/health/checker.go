package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"kagami/cluster/bus"
	"kagami/cluster/membership"
	"kagami/internal/clock"
)

// checkFile is the file in the data directory that a Checker overwrites. Its content means nothing.
const checkFile = "health-check"

// brokenChecksMax is the number of checks in a row that JetStream must fail before the process gives up. They
// take up to 30 s at the default interval.
const brokenChecksMax = 24

// A disk that stalls again and again would pass a check between its stalls. A write that takes stallIntervals
// is therefore a stall, and a second one within stallMemoryIntervals fails all checks for that long.
const (
	stallIntervals       = 2
	stallMemoryIntervals = 10
)

// Checker repeatedly checks that this node can work: it writes to the disk, calls the embedded JetStream and
// looks at the journal's heartbeats. Package membership compares the results of all nodes. Only Result is safe
// for concurrent use.
type Checker struct {
	Dir      string // the data directory
	Interval time.Duration
	Clock    clock.Clock
	// JetStream is [bus.Server.CheckJetStream], and may block for ever. It is nil in a single-node cluster, like
	// the remaining fields.
	JetStream func() error
	// Journal returns an error unless this node applies every shard of the journal. It must not block.
	Journal func() error
	// Dispensable reports whether other nodes have taken over everything that this node served.
	Dispensable func() bool
	// GiveUp is called when only a new process can make the node work again.
	GiveUp func(error)

	pending chan error // the result of the call of JetStream that is in progress, or nil
	calls   sync.WaitGroup
	broken  int          // see brokenChecksMax
	stalls  [2]time.Time // when the two latest stalls ended, the latest last

	mu           sync.Mutex
	result       membership.Checks
	failingSince time.Time // start of the first check since the last one that found no sickness, or zero
	writingSince time.Time // start of the write that is in progress, or zero
}

// Result returns the outcome of the checks so far. It does not block.
func (c *Checker) Result() membership.Checks {
	c.mu.Lock()
	defer c.mu.Unlock()
	result := c.result
	now := c.Clock.Now()
	if !c.failingSince.IsZero() {
		result.FailingFor = now.Sub(c.failingSince)
	}
	if !c.writingSince.IsZero() && now.Sub(c.writingSince) >= c.Interval {
		result.Fault = membership.Fault{Cause: membership.CauseDisk, Text: "its disk completes no writes"}
	}
	return result
}

// Run checks the node until ctx ends. It does not return while the disk or JetStream hangs.
func (c *Checker) Run(ctx context.Context) {
	for again := true; again; again = c.Clock.Sleep(ctx, c.Interval) == nil {
		c.check(ctx)
	}
	c.calls.Wait() // the server must not be closed during a call
}

func (c *Checker) check(ctx context.Context) {
	diskErr := c.write()
	var serverErr, journalErr error
	if c.JetStream != nil {
		serverErr = c.callJetStream(ctx)
		journalErr = c.Journal()
		c.countBroken(serverErr, diskErr)
	}
	switch {
	case diskErr != nil:
		c.report(membership.Fault{Cause: membership.CauseDisk, Text: "its disk fails writes: " + diskErr.Error()})
	case c.stallsRepeatedly():
		c.report(membership.Fault{Cause: membership.CauseDisk, Text: "its disk stalls repeatedly"})
	case serverErr != nil:
		c.report(membership.Fault{Cause: membership.CauseJournal, Text: "its " + serverErr.Error()})
	case errors.Is(journalErr, errStarting):
		c.report(membership.Fault{Cause: membership.CauseStarting, Text: journalErr.Error()}, membership.StageLocal)
	case journalErr != nil:
		c.report(membership.Fault{Cause: membership.CauseJournal, Text: journalErr.Error()}, membership.StageLocal)
	default:
		c.report(membership.Fault{}, membership.StageLocal, membership.StageJournal)
	}
}

// write calls writeCheckFile, and lets Result see how long that takes.
func (c *Checker) write() error {
	c.mu.Lock()
	c.writingSince = c.Clock.Now()
	c.failingSince = cmp.Or(c.failingSince, c.writingSince)
	c.mu.Unlock()
	err := writeCheckFile(c.Dir)
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := c.Clock.Now(); now.Sub(c.writingSince) >= stallIntervals*c.Interval {
		c.stalls = [2]time.Time{c.stalls[1], now}
	}
	c.writingSince = time.Time{}
	return err
}

func (c *Checker) stallsRepeatedly() bool {
	memory := stallMemoryIntervals * c.Interval
	return c.stalls[1].Sub(c.stalls[0]) < memory && c.Clock.Now().Sub(c.stalls[1]) < memory
}

// report records the current fault, and the stages that the check has passed.
func (c *Checker) report(fault membership.Fault, passed ...int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.result.Fault = fault
	for _, stage := range passed {
		c.result.Passed[stage]++
	}
	if !isSickness(fault) {
		c.failingSince = time.Time{}
	}
}

// writeCheckFile writes a byte and syncs it. A full disk passes, because the reserves deal with that. The error
// omits the path, because the readiness endpoint needs no authentication.
func writeCheckFile(dir string) error {
	f, err := os.OpenFile(filepath.Join(dir, checkFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		_, err = f.Write([]byte{'\n'})
		err = cmp.Or(err, f.Sync(), f.Close())
	}
	if errors.Is(err, syscall.ENOSPC) {
		return nil
	}
	if failed, ok := errors.AsType[*fs.PathError](err); ok {
		return failed.Err
	}
	return err
}

// callJetStream waits briefly for c.JetStream. A call that takes longer is continued by the next check.
func (c *Checker) callJetStream(ctx context.Context) error {
	if c.pending == nil {
		result := make(chan error, 1)
		c.pending = result
		c.calls.Go(func() { result <- c.JetStream() })
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer c.Clock.AfterFunc(c.Interval/4, cancel)()
	select {
	case err := <-c.pending:
		c.pending = nil
		return err
	case <-ctx.Done():
		return errors.New("JetStream does not respond")
	}
}

// countBroken gives up if JetStream stays broken. A JetStream that only waits for free space is not. A new process
// cannot start on a failing disk, so the node then stays up unless the others have taken over. A fault that all nodes
// share thus causes no restart loop.
func (c *Checker) countBroken(serverErr, diskErr error) {
	isBroken := serverErr != nil && !errors.Is(serverErr, bus.ErrJournalDiskFull)
	if !isBroken || (diskErr != nil && !c.Dispensable()) {
		c.broken = 0
		return
	}
	c.broken++
	if c.broken >= brokenChecksMax {
		c.GiveUp(fmt.Errorf("%w: %w", ErrNeedsRestart, errors.Join(serverErr, diskErr)))
	}
}

var errStarting = errors.New("it is starting")

// ErrNeedsRestart means that the node cannot recover in this process.
var ErrNeedsRestart = errors.New("this node cannot recover without a restart")
