// Package guard prevents the loss of committed messages when JetStream's files on one node are
// damaged.
//
// JetStream silently truncates a damaged Raft log and then votes as if the rest had never existed,
// which can elect a leader that lacks committed entries. [Guard.Repair] therefore replaces a damaged
// log with an empty one before JetStream starts, and marks the server's [State] as lost. Package
// membership then keeps the server out of the journal until the others have a quorum without it.
//
// A log that has lost its end looks just like one whose last write was interrupted. To tell them
// apart, a [Guard] records each log's commit index in a progress file outside JetStream's
// directory. The file is written after the events that it records, so it is never ahead of an
// intact log and needs no fsync.
package guard

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"kagami/internal/clock"
	"kagami/internal/wakeup"
	"kagami/messages"
)

// FileSuffix is appended to the path of JetStream's directory to name the progress file.
const FileSuffix = "-progress"

// The progress file is updated whenever this node receives a stream message, but at most once per
// saveIntervalMin. An election changes the Raft state without delivering a message, so the file is
// also updated every saveIntervalMax.
const (
	saveIntervalMin = 10 * time.Millisecond
	saveIntervalMax = 250 * time.Millisecond
)

// Position identifies a message in a stream.
type Position struct {
	Sequence    uint64 `json:"sequence"`
	Fingerprint uint64 `json:"fingerprint"`
}

// groupProgress is what this server is known to have stored for one Raft group.
type groupProgress struct {
	Stream string `json:"stream,omitempty"` // empty for JetStream's meta group
	Size   int    `json:"size"`             // number of members
	Term   uint64 `json:"term"`
	Vote   string `json:"vote"`
	Commit uint64 `json:"commit"` // highest commit index seen; an intact Raft log never ends before it
}

// progress is the content of the progress file, which is one line: a CRC in hexadecimal, then JSON.
type progress struct {
	Boot      string                       `json:"boot"` // the operating system's boot ID, which reveals a reboot
	Unsynced  bool                         `json:"unsynced"`
	Groups    map[string]groupProgress     `json:"groups"`
	Delivered map[string]Position          `json:"delivered"`
	Peers     map[messages.NodeID]Sighting `json:"peers"`
}

// Options configures a Guard. Dir, Clock and Logger are required.
type Options struct {
	Dir      string // JetStream's directory, which need not exist
	Unsynced bool   // true if JetStream does not fsync every write
	Clock    clock.Clock
	Logger   *zap.Logger
}

// Guard detects damage to JetStream's files by comparing them with a progress file, in which it
// records what this server has stored. After Repair, it is safe for concurrent use.
type Guard struct {
	opts Options
	file *os.File
	// mayHaveLostWrites is set if the previous run had fsync disabled and the machine has rebooted
	// since. The recorded progress is then discarded, so that missing writes are not reported as
	// damage. The operator accepted that loss by disabling fsync.
	mayHaveLostWrites bool
	wake              chan struct{}
	stop              context.CancelFunc
	work              sync.WaitGroup
	saved             []byte // content last written to the progress file
	failing           bool   // true if the last write of the progress file failed
	catchingUp        atomic.Bool

	mu       sync.Mutex
	progress progress
	state    State // without the fields that State takes from progress
}

// Open locks and reads the progress file, which records what JetStream has stored on this node. If
// the file is missing or damaged, the Guard starts with no recorded progress.
func Open(o Options) (*Guard, error) {
	file, err := os.OpenFile(o.Dir+FileSuffix, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open journal progress: %w", err)
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: is another process using the data directory?: %w",
			file.Name(), err), file.Close())
	}
	content, err := io.ReadAll(file)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("read journal progress: %w", err), file.Close())
	}
	p := progress{
		Unsynced:  o.Unsynced,
		Groups:    map[string]groupProgress{},
		Delivered: map[string]Position{},
		Peers:     map[messages.NodeID]Sighting{},
	}
	line, _, _ := bytes.Cut(content, []byte("\n")) // the rest of the file may be left over from an older, longer line
	_, body, _ := bytes.Cut(line, []byte(" "))
	if len(content) > 0 && (!bytes.HasPrefix(content, encodeLine(body)) || json.Unmarshal(body, &p) != nil) {
		o.Logger.Warn("journal progress file is damaged; rewriting it, which needs no action because the file "+
			"holds no records", zap.String("file", file.Name()))
	}
	// If the boot ID is unreadable, every start counts as a reboot.
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	g := &Guard{opts: o, file: file, wake: make(chan struct{}, 1), stop: func() {}}
	g.mayHaveLostWrites = p.Unsynced && (p.Boot == "" || p.Boot != string(boot))
	if g.mayHaveLostWrites {
		clear(p.Groups)
		clear(p.Delivered)
		clear(p.Peers)
	}
	p.Boot = string(boot)
	p.Unsynced = o.Unsynced
	g.progress = p
	return g, nil
}

func encodeLine(body []byte) []byte {
	return fmt.Appendf(nil, "%08x %s\n", crc32.ChecksumIEEE(body), body)
}

// Server reports the state of its Raft groups. The embedded NATS server implements it.
type Server interface {
	Raftz(*server.RaftzOptions) *server.RaftzStatus
}

// RaftGroups returns the state of a server's Raft groups by name.
func RaftGroups(srv Server) map[string]server.RaftzGroup {
	groups := map[string]server.RaftzGroup{}
	for _, account := range []string{server.DEFAULT_SYSTEM_ACCOUNT, server.DEFAULT_GLOBAL_ACCOUNT} {
		maps.Copy(groups, (*srv.Raftz(&server.RaftzOptions{AccountFilter: account}))[account])
	}
	return groups
}

// Start keeps the progress file up to date until Close. srv is nil if NATS is external.
func (g *Guard) Start(ctx context.Context, srv Server) {
	ctx, g.stop = context.WithCancel(context.WithoutCancel(ctx))
	g.catchingUp.Store(srv != nil)
	g.work.Go(func() {
		defer g.save(srv)
		var savedAt time.Time
		for ctx.Err() == nil {
			cancel := g.opts.Clock.AfterFunc(clock.UntilTick(g.opts.Clock, saveIntervalMax), g.requestSave)
			wakeup.Receive(ctx, g.wake)
			cancel()
			if early := savedAt.Add(saveIntervalMin).Sub(g.opts.Clock.Now()); early > 0 {
				_ = g.opts.Clock.Sleep(ctx, early) // the loop ends if ctx does
			}
			g.save(srv)
			savedAt = g.opts.Clock.Now()
		}
	})
}

// Close saves the progress and releases the file. It is idempotent.
func (g *Guard) Close() {
	g.stop()
	g.work.Wait()
	// A child process shares the lock from its fork until its exec, so closing the file may not release it.
	_ = unix.Flock(int(g.file.Fd()), unix.LOCK_UN)
	_ = g.file.Close() // ignore the error, because an outdated progress file is safe
}

// Delivered records that this node has received a message of the named stream.
func (g *Guard) Delivered(stream string, at Position) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if at.Sequence > g.progress.Delivered[stream].Sequence {
		g.progress.Delivered[stream] = at
		g.requestSave()
	}
}

// LastDelivered returns the position of the latest message of the named stream that this node has
// received, even if that was before a restart.
func (g *Guard) LastDelivered(stream string) Position {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.progress.Delivered[stream]
}

// CatchingUp reports whether the embedded server is still copying a Raft log or a stream from its
// leader. Such a server cannot be elected, so it does not protect the journal against another
// failure.
//
// CatchingUp uses the local server's state, because the stream leader's view is misleading. The
// leader reports a follower as current once the follower's Raft log is complete, even if the
// follower is still fetching the stream messages that precede the log's snapshot.
func (g *Guard) CatchingUp() bool { return g.catchingUp.Load() }

// Recognizes reports whether JetStream's directory is the one that the progress file describes. It
// is enough that the directory has one of the stream Raft groups listed in the file, because those
// groups have random names. Call Recognizes before Repair and Start.
func (g *Guard) Recognizes() bool {
	for name := range g.progress.Groups {
		if name != metaGroup && !missing(g.groupDir(name)) {
			return true
		}
	}
	return false
}

func (g *Guard) requestSave() { wakeup.Send(g.wake) }

func (g *Guard) save(srv Server) {
	if srv != nil {
		g.observeGroups(srv)
	}
	g.mu.Lock()
	body, err := json.Marshal(g.progress)
	g.mu.Unlock()
	if err == nil && (g.failing || !bytes.Equal(body, g.saved)) {
		_, err = g.file.WriteAt(encodeLine(body), 0)
	}
	if err != nil && !g.failing {
		g.opts.Logger.Warn("writing the journal progress file failed; will retry", zap.Error(err))
	}
	g.saved = body
	g.failing = err != nil
}

// observeGroups reads the state of the server's Raft groups into g.catchingUp, g.state and
// g.progress.Groups. The last needs no lock, because no other goroutine uses it after Start.
func (g *Guard) observeGroups(srv Server) {
	running := map[string]bool{}
	logs := map[string]Log{}
	catchingUp := false
	for name, now := range RaftGroups(srv) {
		p := g.progress.Groups[name]
		if p.Stream == "" && name != metaGroup {
			p.Stream, _ = readStoreMeta(g.groupDir(name))
		}
		p.Size = now.Size
		p.Term = now.Term
		p.Vote = now.Vote
		p.Commit = max(p.Commit, min(now.Committed, now.PIndex))
		g.progress.Groups[name] = p
		running[name] = true
		catchingUp = catchingUp || !now.EverHadLeader || now.CatchingUp || now.Paused
		if p.Stream != "" || name == metaGroup {
			logs[name] = describeLog(p.Stream, now)
		}
	}
	g.recordLogs(logs)
	g.catchingUp.Store(catchingUp || !running[metaGroup])
	for name := range g.progress.Groups {
		if running[metaGroup] && !running[name] && missing(g.groupDir(name)) {
			// This server no longer runs the Raft group and has none of its files. The group's
			// stream has moved to other servers, so forget the group.
			delete(g.progress.Groups, name)
		}
	}
}
