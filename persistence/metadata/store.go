package metadata

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence"
)

// Journal is the interface through which the store writes to the metadata partition's local
// replica.
type Journal interface {
	// AppendInternal appends whole batches, assigns their offsets and leader epoch,
	// and returns when they are committed and durable.
	AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error)
	// RaiseLogStart deletes the log below offset, once a snapshot has replaced those records.
	RaiseLogStart(ctx context.Context, offset int64) error
	// Roll starts a new segment on this node, so that the previous one can be deleted.
	Roll(ctx context.Context) error
}

// Source is the interface through which the store reads the metadata partition's local replica.
type Source interface {
	Log() persistence.Log
	// State provides the high watermark, up to which the store applies records.
	State() persistence.ReplicaState
	// Watch registers f to be called whenever the high watermark advances. f must not block.
	Watch(f func()) (cancel func())
}

// Change is a set of records that is written atomically, as one batch. The requester is stored in
// the record headers for audits.
type Change struct {
	Records   []Record
	Requester messages.Requester
	// Claim is the author's controller epoch; 0 stands for the current one. A change with an older
	// epoch is ignored and fails with ErrStale.
	Claim int32
}

// Options configures a [Store]. Journal, Source, Dir and Now are required.
type Options struct {
	Journal Journal
	Source  Source
	Dir     string // the partition's log directory, which also holds the snapshots
	// FS defaults to persistence.OSFS.
	FS  persistence.FS
	Now func() int64 // returns Unix milliseconds, for batch timestamps

	// SnapshotRecords and SnapshotBytes trigger a snapshot when either amount has been applied
	// since the last one. They default to 10,000 records and 20 MiB. A negative value disables
	// that trigger. An image with many partitions needs more records; see recordsPerSnapshotMin.
	SnapshotRecords int64
	SnapshotBytes   int64

	// SecretsKey is the id of the key that encrypts secrets. It is empty if they are not encrypted.
	SecretsKey string

	// Missed is called from the replay goroutine when records that the store has not applied are no
	// longer in the log (see ErrMissed). It must place a snapshot that includes the effect of those
	// records in Dir. If Missed is nil or fails, replay stops permanently.
	Missed func(ctx context.Context) error
	// Failed is called with the error that permanently stopped replay. It must not block.
	Failed func(error)
	Logger *zap.Logger
}

func (o Options) withDefaults() Options {
	o.SnapshotRecords = cmp.Or(o.SnapshotRecords, 10_000)
	o.SnapshotBytes = cmp.Or(o.SnapshotBytes, 20<<20)
	if o.FS == nil {
		o.FS = persistence.OSFS{}
	}
	if o.Failed == nil {
		o.Failed = func(error) {}
	}
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	return o
}

// Validate reports all missing required fields.
func (o Options) Validate() error {
	var errs []error
	if o.Journal == nil {
		errs = append(errs, errors.New("metadata store: no journal"))
	}
	if o.Source == nil {
		errs = append(errs, errors.New("metadata store: no source"))
	}
	if o.Dir == "" {
		errs = append(errs, errors.New("metadata store: no snapshot directory"))
	}
	if o.Now == nil {
		errs = append(errs, errors.New("metadata store: no clock"))
	}
	return errors.Join(errs...)
}

// Store appends to the metadata log and replays it into images. It is safe for concurrent use. A
// single replay goroutine advances the image and calls the subscribers in log order.
type Store struct {
	opts  Options
	log   *zap.Logger
	image atomic.Pointer[Image]

	stop    context.CancelCauseFunc
	wake    chan struct{} // signals the replay goroutine that there is work
	done    chan struct{} // closed when the replay goroutine exits
	unwatch func()

	mu      sync.Mutex
	applied int64           // metadata log offset up to which every subscriber has been notified
	failed  error           // the error that stopped replay, if any
	changed chan struct{}   // closed and replaced to wake WaitFor whenever s.applied or s.failed changes
	subs    []*subscription // in order of subscription
	stale   map[int64]struct{}
	// The offsets (skippedFrom, skippedTo] were loaded from a peer's snapshot instead of being
	// replayed.
	skippedFrom, skippedTo int64

	snap snapshotter // snapshot scheduling state; accessed by the replay goroutine without holding mu
}

type subscription struct {
	f           func(Delta)
	canceled    atomic.Bool
	initialized bool // set once f has received the complete metadata; accessed only by the replay goroutine
}

// Open loads the newest valid snapshot, replays the log up to the high watermark and then follows
// it until Close. ctx applies only to the initial load.
//
// The error wraps persistence.ErrCorrupt if records below the log start are in no valid snapshot,
// and ErrUnknownRecord if a newer release wrote the log.
func Open(ctx context.Context, opts Options) (*Store, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	opts = opts.withDefaults()
	s := &Store{
		opts: opts, log: opts.Logger.Named("metadata"),
		wake: make(chan struct{}, 1), done: make(chan struct{}), changed: make(chan struct{}),
		stale: make(map[int64]struct{}), skippedFrom: messages.NoOffset, skippedTo: messages.NoOffset,
	}
	if err := s.load(ctx); err != nil {
		return nil, fmt.Errorf("open metadata store in %s: %w", opts.Dir, err)
	}
	runCtx, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	s.stop = stop
	s.unwatch = opts.Source.Watch(s.wakeReplay)
	s.wakeReplay()
	go s.run(runCtx)
	return s, nil
}

// Image returns the latest metadata that this node has applied. It never blocks.
func (s *Store) Image() *Image { return s.image.Load() }

// Append writes records as one atomic batch, waits until this node has applied them, and returns
// the last offset. After an error the batch may or may not have been committed.
func (s *Store) Append(ctx context.Context, records []Record, by messages.Requester) (int64, error) {
	offsets, err := s.AppendAll(ctx, []Change{{Records: records, Requester: by}})
	if err != nil {
		return messages.NoOffset, err
	}
	return offsets[0], nil
}

// AppendAll writes each change as a separate batch in a single append, and returns the last offset
// of each. A crash may keep only a prefix of the changes.
func (s *Store) AppendAll(ctx context.Context, changes []Change) ([]int64, error) {
	var batches []byte
	offsets := make([]int64, len(changes))
	claim := s.Image().ControllerEpoch()
	now := s.opts.Now()
	next := int64(0)
	for i, c := range changes {
		var err error
		if c.Claim == 0 {
			c.Claim = claim
		}
		if batches, err = appendBatch(batches, c, now); err != nil {
			return nil, fmt.Errorf("encode metadata change: %w", err)
		}
		next += int64(len(c.Records))
		offsets[i] = next - 1
	}
	info, err := s.opts.Journal.AppendInternal(ctx, batches)
	if err != nil {
		return nil, fmt.Errorf("append to the metadata log: %w", err)
	}
	for i := range offsets {
		offsets[i] += info.FirstOffset
	}
	s.wakeReplay()
	if err := s.WaitFor(ctx, info.LastOffset); err != nil {
		return nil, err
	}
	for _, o := range offsets {
		if s.wasSkipped(o) {
			return nil, fmt.Errorf("append to the metadata log at offset %d: outcome unknown: %w", o, ErrMissed)
		}
		if s.takeStaleBatch(o) {
			return nil, fmt.Errorf("append to the metadata log at offset %d: %w", o, ErrStale)
		}
	}
	return offsets, nil
}

// Subscribe calls f with the current image, as a delta from the empty image, and then with every
// later change. f runs on the replay goroutine, so it must not block or call Append, WaitFor or
// Close. One call of f may still be running when cancel returns.
func (s *Store) Subscribe(f func(Delta)) (cancel func()) {
	sub := &subscription{f: f}
	s.mu.Lock()
	s.subs = append(slices.Clip(s.subs), sub)
	s.mu.Unlock()
	s.wakeReplay()
	return func() {
		sub.canceled.Store(true)
		s.mu.Lock()
		defer s.mu.Unlock()
		// The replay goroutine may be reading the old slice.
		s.subs = slices.DeleteFunc(slices.Clone(s.subs), func(o *subscription) bool { return o == sub })
	}
}

// WaitFor waits until all subscribers have seen an image at or above offset. It fails with the
// cause of ctx, ErrClosed or the error that stopped replay.
func (s *Store) WaitFor(ctx context.Context, offset int64) error {
	for {
		s.mu.Lock()
		applied := s.applied
		changed := s.changed
		failed := s.failed
		s.mu.Unlock()
		if applied >= offset {
			return nil
		}
		if failed != nil {
			return failed
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("wait for metadata offset %d: %w", offset, context.Cause(ctx))
		}
	}
}

// Close stops following the log and waits for a snapshot that is being written.
// It doesn't close the log. It may be called twice.
func (s *Store) Close() error {
	s.unwatch()
	s.stop(ErrClosed)
	<-s.done
	return nil
}

func (s *Store) wakeReplay() { wakeup.Send(s.wake) }
