package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/internal/clock"
	"kagami/internal/wakeup"
	"kagami/messages"
)

const (
	reportSubject = "kagami.admit" // has no cluster ID prefix, because an empty node does not know the ID

	reportInterval   = 500 * time.Millisecond
	reportAgeMax     = 5 * time.Second // a node that has been silent for longer is taken to be down
	admissionPoll    = 50 * time.Millisecond
	witnessWaitMax   = time.Second // how long a node with intact files waits for the reports of connected peers
	refusalLogDelay  = 5 * time.Second
	refusalLogRepeat = time.Minute
)

const refusalAdvice = "Start every node that is down with its own data directory, and if a directory was replaced or " +
	"restored from a backup, undo that. If that is not possible, acknowledged writes may be lost: stop all nodes, " +
	"keep their data directories and run `kagami cluster rebuild` (docs/how-to/recover-a-cluster.md)"

const newClusterAdvice = "start every node in cluster.peers; if this cluster has run before and has lost disks, " +
	"see docs/how-to/recover-a-cluster.md"

// A node that is not admitted logs refusedMessage, and the running nodes log peerRefusedMessage.
const (
	refusedMessage = "this node has lost its journal or is new, and waits because the other nodes have no quorum " +
		"without it. " + refusalAdvice
	peerRefusedMessage = "another node has lost its journal or is new, and waits because the journal has no quorum " +
		"without it. " + refusalAdvice
)

// Witness exchanges reports about the journal with the other nodes. From these, a node that has lost its
// state learns when it may rejoin, and a node learns that its disk is an old copy. [Identity.Admit]
// creates it. It is used only with embedded NATS.
type Witness struct {
	node    messages.NodeID
	process string
	guard   *guard.Guard
	clock   clock.Clock
	log     *zap.Logger
	due     chan struct{} // signals that the next report is due

	mu      sync.Mutex
	refused string // journalReport.Refused of this node
	heard   map[messages.NodeID]heardReport
}

type heardReport struct {
	journalReport
	at time.Time
}

// Admit repairs the journal's files and returns once this node may start JetStream. That takes until ctx ends if
// the node has lost its state and the others have no quorum without it. expectedID is the result of Expected,
// and o.Guard is required. Permanent errors wrap ErrForeignCluster or ErrUnregistered.
//
// The caller must call Serve on the result once it has opened the server.
func (i Identity) Admit(ctx context.Context, o bus.ServerOptions, expectedID string) (*Witness, error) {
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	probe, err := bus.OpenProbeServer(ctx, o)
	if err != nil {
		return nil, err
	}
	defer probe.Close()
	conn, err := probe.Connect("probe", zap.NewNop())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if expectedID != "" {
		if err := i.checkMayJoin(ctx, probe, conn, o.Clock, expectedID); err != nil {
			return nil, err
		}
	}
	if err := o.Guard.Repair(bus.PeerID(o.Node), len(probe.Peers())+1); err != nil {
		return nil, err
	}
	w := &Witness{
		node: o.Node, process: messages.NewTopicID().String(), guard: o.Guard, clock: o.Clock,
		log: o.Logger.Named("formation"),
		due: make(chan struct{}, 1), heard: map[messages.NodeID]heardReport{},
	}
	stop, err := w.exchange(ctx, conn, func() {})
	if err != nil {
		return nil, err
	}
	defer stop()
	if err := w.consultPeers(ctx, probe); err != nil || !w.guard.State().Lost {
		return w, err
	}
	return w, w.awaitAdmission(ctx, probe.Peers())
}

// consultPeers marks this node's state as lost if a connected peer knows that its disk is an old copy.
func (w *Witness) consultPeers(ctx context.Context, probe *bus.Server) error {
	for range witnessWaitMax / admissionPoll {
		all := w.reports()
		if all.restored(w.node) {
			w.log.Warn("this node's data directory is older than what other nodes have seen of it; " +
				"treating its journal as lost")
			return w.guard.MarkLost()
		}
		if all[w.node].Lost || len(messages.NodesExcept(probe.Connected(), slices.Collect(maps.Keys(all)))) == 0 {
			return nil
		}
		if err := w.pause(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (w *Witness) awaitAdmission(ctx context.Context, peers []messages.NodeID) error {
	rules := admission{peers: peers, targets: map[string]guard.Log{}}
	began := w.clock.Now()
	logged := ""
	loggedAt := time.Time{}
	for {
		all := w.reports()
		now := w.clock.Now()
		reason := rules.refusal(all)
		if reason == "" {
			w.setRefused("")
			return w.guard.Admit()
		}
		if now.Sub(began) >= refusalLogDelay && (reason != logged || now.Sub(loggedAt) >= refusalLogRepeat) {
			logged = reason
			loggedAt = now
			if all.used() {
				w.log.Error(refusedMessage, zap.String("reason", reason))
				w.setRefused(reason)
			} else {
				w.log.Warn("waiting to join or bootstrap the cluster", zap.String("reason", reason),
					zap.String("action", newClusterAdvice))
			}
		}
		if err := w.pause(ctx); err != nil {
			return fmt.Errorf("bootstrap cluster: %w, while %s", err, reason)
		}
	}
}

func (w *Witness) pause(ctx context.Context) error {
	if len(w.reports()) == 1 {
		wakeup.Send(w.due) // the routes may not have been ready for the earlier reports
	}
	return w.clock.Sleep(ctx, admissionPoll)
}

func (w *Witness) setRefused(reason string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refused = reason
}

// Serve exchanges reports through the node's real server until stop is called. If a node that was out of reach
// during Admit turns out to know that this node's disk is an old copy, Serve marks the state as lost and calls
// onRestored once, with an error that wraps ErrRestored. The caller must then stop the server.
func (w *Witness) Serve(ctx context.Context, conn *nats.Conn, onRestored func(error)) (stop func(), err error) {
	leave := sync.OnceFunc(func() { onRestored(errors.Join(ErrRestored, w.guard.MarkLost())) })
	return w.exchange(ctx, conn, func() {
		if w.reports().restored(w.node) {
			leave()
		}
	})
}

// exchange publishes this node's report and receives those of the others until stop is called. It calls check
// after each report.
func (w *Witness) exchange(ctx context.Context, conn *nats.Conn, check func()) (stop func(), err error) {
	sub, err := conn.Subscribe(reportSubject, w.receive)
	if err != nil {
		return nil, fmt.Errorf("subscribe to journal reports: %w", err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var work sync.WaitGroup
	work.Go(func() {
		for ctx.Err() == nil {
			payload, err := json.Marshal(w.reports()[w.node])
			if err == nil {
				err = conn.Publish(reportSubject, payload)
			}
			if err != nil {
				w.log.Debug("publishing the journal report failed", zap.Error(err))
			}
			check()
			cancelTimer := w.clock.AfterFunc(clock.UntilTick(w.clock, reportInterval), func() { wakeup.Send(w.due) })
			wakeup.Receive(ctx, w.due)
			cancelTimer()
		}
	})
	return func() {
		cancel()
		work.Wait()
		_ = sub.Unsubscribe() // it fails only if the connection is closed
	}, nil
}

func (w *Witness) receive(m *nats.Msg) {
	var r journalReport
	if json.Unmarshal(m.Data, &r) != nil || r.Node == w.node {
		return
	}
	own := w.guard.State()
	if len(r.Logs) > 0 && !r.Lost && !r.restoredAccordingTo(own.Peers[r.Node]) {
		w.guard.Sighted(r.Node, r.sighting())
	}
	w.mu.Lock()
	previous := w.heard[r.Node]
	w.heard[r.Node] = heardReport{r, w.clock.Now()}
	w.mu.Unlock()
	if previous.Process != r.Process {
		wakeup.Send(w.due) // a starting node is waiting for the response
	}
	if r.Refused != "" && r.Refused != previous.Refused && !own.Lost {
		w.log.Error(peerRefusedMessage, zap.Int32("waiting_node", int32(r.Node)), zap.String("reason", r.Refused))
	}
}

// reports returns this node's current report and the recent ones of the others.
func (w *Witness) reports() journalReports {
	state := w.guard.State()
	now := w.clock.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	all := journalReports{w.node: {Node: w.node, Process: w.process, Refused: w.refused, State: state}}
	for id, r := range w.heard {
		if now.Sub(r.at) <= reportAgeMax {
			all[id] = r.journalReport
		}
	}
	return all
}
