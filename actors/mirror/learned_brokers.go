package mirror

// This file remembers the source's brokers in the mirror's configs, so that every node and the commands can
// reach the source after its bootstrap servers have been decommissioned.

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/actors"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// brokerAbsenceMax is how long a broker that the source no longer lists is remembered, unless a new one
	// appears. The source lists only live brokers, so a restart must not remove one.
	brokerAbsenceMax = time.Hour
	// seedsIntervalMin limits how often the bootstrap servers are tested.
	seedsIntervalMin = 5 * time.Second
)

// currentConfig returns a function that adds the brokers learned so far to the connection's settings. It adds none
// once the settings have changed, because the brokers may then be those of another source.
func (m *mirrorActor) currentConfig() func() fetch.Config {
	host := m.Host
	name := m.name
	parsed := m.conn.config
	configs := m.conn.configs
	return func() fetch.Config {
		if mi := host.Image().Mirror(name); mi != nil && maps.Equal(actors.ConnectionConfigs(mi.Configs), configs) {
			return parsed.WithLearned(mi.Configs)
		}
		return parsed.WithLearned(nil)
	}
}

// watchSeeds tests the bootstrap servers once per refresh interval, until ctx ends. Clients that are connected
// would otherwise not notice that those have gone, or have returned.
func watchSeeds(ctx context.Context, c Config, seeds *fetch.Seeds) {
	for c.Clock.Sleep(ctx, max(c.Settings().Refresh, seedsIntervalMin)) == nil {
		seeds.Update(ctx)
	}
}

func findDeadBootstrap(seeds *fetch.Seeds) []protection.Finding {
	broker, silence := seeds.Substitute()
	if broker == "" {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindBootstrapDead,
		Text: fmt.Sprintf("no address in %s responds, so the mirror uses the brokers that it has learned, such as %s; "+
			"set it to live brokers with kagami mirror alter, because changing a security setting makes the mirror "+
			"forget them (%.300v)",
			config.BootstrapServers, broker, silence),
	}}
}

// storeBrokers stores the brokers of a view, whose cluster ID has been verified.
func (r refresher) storeBrokers(ctx context.Context, view *SourceView) {
	mi := r.host.Image().Mirror(r.mirror)
	if mi == nil || view.ClusterID == "" || len(view.Brokers) == 0 {
		return
	}
	if id := mi.Configs[config.MirrorSourceClusterID]; id != "" && id != view.ClusterID {
		return // an operator has named another source during the refresh
	}
	stored := r.config.WithLearned(mi.Configs).Learned
	live := r.config.Learn(withoutGuests(view, r.host.Image()))
	isNew := func(address string) bool { return !slices.Contains(stored, address) }
	if !slices.ContainsFunc(live, isNew) {
		if len(live) == len(stored) {
			return
		}
		view.brokersAbsent = view.At
		if r.previous != nil && !r.previous.brokersAbsent.IsZero() {
			view.brokersAbsent = r.previous.brokersAbsent
		}
		if view.At.Sub(view.brokersAbsent) < brokerAbsenceMax {
			return
		}
	}
	change := messages.ConfigChange{
		Name:  config.MirrorSourceBrokers,
		Op:    messages.ConfigSet,
		Value: new(strings.Join(live, ",")),
	}
	r.submit(ctx, "store the source's brokers", messages.AlterConfigs{Internal: true, Expect: r.connection,
		Resources: []messages.ResourceChange{{
			Type: messages.ResourceClusterMirror, Name: r.mirror, Changes: []messages.ConfigChange{change},
		}}})
}

// withoutGuests returns the source's brokers apart from this cluster's guests there. A guest still responds when the
// source is lost, so the outage would not count as one that calls for a failover.
func withoutGuests(view *SourceView, image *metadata.Image) []fetch.Broker {
	guests := metadata.GuestsIn(image, view.ClusterID)
	return slices.DeleteFunc(slices.Clone(view.Brokers), func(b fetch.Broker) bool { return guests[b.ID] })
}
