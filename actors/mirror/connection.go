package mirror

import (
	"context"
	"fmt"
	"sync"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// connection holds the clients that were created from one version of a mirror's connection configs. The
// actor replaces it as a whole.
type connection struct {
	id      int64           // results from earlier connections are dropped
	ctx     context.Context //nolint:containedctx // canceled when the mirror reconnects
	cancel  context.CancelFunc
	configs map[string]string
	config  fetch.Config
	err     error // from creating the clients

	source     *fetch.Source
	syncSource *fetch.Source   // separate, so that slow config and ACL requests do not delay refreshes
	clients    []*fetch.Source // all of them, including those of the offset sync and the rounds

	starts *startWatch // nil if the clients could not be created
}

// open returns a new client of the source, or nil once err is set.
func (c *connection) open(ctx context.Context, config fetch.SourceConfig) *fetch.Source {
	if c.err != nil {
		return nil
	}
	client, err := fetch.NewSource(ctx, config)
	if err != nil {
		c.err = err
		return nil
	}
	c.clients = append(c.clients, client)
	return client
}

// close ends the work that uses the connection, and closes its clients in workers. It may be called twice.
func (c *connection) close(workers *sync.WaitGroup, log *zap.Logger) {
	if c.cancel != nil {
		c.cancel()
	}
	for _, client := range c.clients {
		workers.Go(func() {
			if err := client.Close(); err != nil {
				log.Warn("cannot close the connection to the source", zap.Error(err))
			}
		})
	}
	c.source = nil
	c.syncSource = nil
	c.clients = nil
}

// connect creates the source clients from the mirror's current configs, and starts the loops that use them.
func (m *mirrorActor) connect(c actor.Context) {
	h := m.handle
	conn := &m.conn
	conn.close(m.workers, m.log)
	ctx, cancel := context.WithCancel(m.ctx)
	*conn = connection{id: h.sequence.Add(1), ctx: ctx, cancel: cancel}
	h.offsets.Disconnected()
	h.shared.Results.Reset()
	h.shared.Findings.Set(string(protection.KindLoginFails))
	h.inspected.Store(nil)
	h.login.Store(nil)
	mi := m.Host.Image().Mirror(m.name)
	if mi == nil {
		conn.err = fmt.Errorf("%w: %s", messages.ErrUnknownMirror, m.name)
		return
	}
	conn.configs = actors.ConnectionConfigs(mi.Configs)
	opened, err := metadata.OpenConfigs(m.Secrets, messages.ResourceClusterMirror, m.name, mi.Configs)
	conn.err = err
	if err == nil {
		conn.config, conn.err = fetch.ParseConfig(opened)
	}
	address := mi.Configs[config.BootstrapServers]
	current := m.currentConfig()
	seeds := fetch.NewSeeds(current)
	h.seeds.Store(seeds)
	config := fetch.SourceConfig{
		Source:         conn.config,
		Mirror:         m.name,
		Node:           m.Node,
		RequestTimeout: m.Settings().RequestTimeout,
		Log:            m.baseLog,
		Seeds:          seeds,
	}
	conn.source = conn.open(m.ctx, config)
	conn.syncSource = conn.open(m.ctx, config)
	groupSource := conn.open(m.ctx, config)
	config.Role = "rounds"
	config.Log = zap.NewNop() // the client would log an outage once per round
	roundSource := conn.open(m.ctx, config)
	h.clients.Store(new(conn.clients))
	root := c.ActorSystem().Root
	self := c.Self()
	rounds := &observer{
		Config: m.Config, roundState: h.rounds, mirror: m.name, source: roundSource, config: current, connErr: conn.err,
		view: &h.view, results: &h.shared.Results,
		address: address,
		refresh: func() { root.Send(self, mirrorRefreshNow{reason: "round"}) },
	}
	// Start the group offset sync even if connecting failed, so that it still reports how stale
	// the offsets are.
	m.workers.Go(func() { h.offsets.Run(ctx, groupSource) })
	m.workers.Go(func() { rounds.run(ctx) })
	m.workers.Go(func() { h.gate.Run(ctx) })
	if conn.err != nil {
		m.log.Error("cannot create a source client from the mirror's configs; the next metadata refresh will retry",
			zap.Error(conn.err))
		return
	}
	node := m.Config
	m.workers.Go(func() { watchSeeds(ctx, node, seeds) })
	starts := &startWatch{find: m.Suspects}
	conn.starts = starts
	m.workers.Go(func() { starts.run(ctx, node.Clock) })
	login := &loginTest{Config: m.Config, handle: h, source: config}
	h.login.Store(login)
	m.workers.Go(func() { login.repeat(ctx) })
}
