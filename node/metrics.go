package node

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/admin"
	"kagami/broker"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// sampleMetrics collects the current values of the node's metrics.
func (n *Node) sampleMetrics(ctx context.Context) admin.Sample {
	s := admin.Sample{
		States: map[messages.State]int{}, RefreshErrors: n.mirroring.Mirrors.RefreshErrors(), Groups: n.sampleGroups(ctx),
		ConfigErrors: n.mirroring.Mirrors.SyncErrors(mirror.SyncTopicConfigs), GroupErrors: n.mirroring.Mirrors.SyncErrors(mirror.SyncGroups),
		ShareErrors: n.mirroring.Mirrors.SyncErrors(mirror.SyncShareGroups), ACLErrors: n.mirroring.Mirrors.SyncErrors(mirror.SyncACLs),
	}
	s.OffsetSyncAges = n.mirroring.Mirrors.OffsetSyncAges()
	s.Cluster = n.sampleCluster()
	n.sampleTraffic(&s)
	n.sampleTxns(ctx, &s)
	n.sampleAuthentication(&s)
	n.sampleCertificates(&s)
	n.sampleSecrets(&s)
	s.Quarantine = admin.QuarantineSample{ByReason: n.quarantine.Stats(), EarlyRemovals: n.replicas.EarlyRemovals()}
	s.Scrub = admin.ScrubSample(n.manager.ScrubStats())
	c := n.cleaner.Counts()
	s.Cleaner = admin.CleanerSample(c)
	if c.LastMillis > 0 {
		s.SinceCleaner = n.clock.Now().Sub(time.UnixMilli(c.LastMillis))
	}
	for _, m := range n.store.Image().Mirrors() {
		s.Fetchers += len(n.mirroring.Mirrors.Fetchers(m.Name))
	}
	s.Health = n.sampleHealth(ctx)
	n.mirroring.Partitions.Range(func(h *partition.Handle) bool {
		state := h.Status().State
		s.States[state]++
		if state == messages.StateMirroring {
			s.Partitions = append(s.Partitions, admin.PartitionSample{
				Mirror: h.Mirror, Topic: h.TopicPartition.Topic, Partition: strconv.Itoa(int(h.TopicPartition.Partition)),
				Lag: h.Health(n.clock.Now()).Lag, Bytes: h.Lag().Snapshot().Bytes,
			})
		}
		return true
	})
	return s
}

// sampleHealth returns the protection of every mirror, which is the same on all nodes.
func (n *Node) sampleHealth(ctx context.Context) (out []admin.HealthSample) {
	image, local := n.store.Image(), n.mirroring.MirrorHealth()
	for name, status := range n.queries.Console.Statuses(ctx, image) {
		h := admin.HealthSample{Mirror: name, RPO: status.Summary.RPO(), Stalled: local[name].Stalled}
		h.Level, _ = status.Summary.Level()
		if status.Report != nil {
			topics := image.TopicsOfMirror(name)
			h.Findings = status.Report.Findings
			h.Active = len(topics) == 0 || slices.ContainsFunc(topics, func(t *metadata.Topic) bool { return t.Desired == messages.DesiredActive })
		}
		out = append(out, h)
	}
	return out
}

func (n *Node) sampleCluster() admin.ClusterSample {
	s, image := admin.ClusterSample{MirrorPartitions: map[string]int{}}, n.store.Image()
	u := n.meter.Measure()
	s.DiskBytes, s.DiskFreeBytes, s.MirrorReserveBytes, s.ProduceReserveBytes = u.Size, u.Free, u.MirrorReserve, u.ProduceReserve
	s.Node, s.DataDir = fmt.Sprint(u.Node), u.Dir
	live := append([]messages.NodeID{n.cfg.NodeID}, n.members.Live()...)
	for _, t := range image.Topics() {
		for _, p := range t.Partitions {
			if !slices.Contains(live, p.Leader) {
				s.Offline++
			}
			if slices.ContainsFunc(p.Established(), func(id messages.NodeID) bool { return !slices.Contains(live, id) || !slices.Contains(p.ISR, id) }) {
				s.UnderReplicated++
			}
		}
	}
	for _, m := range image.Mirrors() {
		for _, t := range image.TopicsOfMirror(m.Name) {
			s.MirrorPartitions[m.Name] += len(t.Partitions)
		}
	}
	return s
}

func (n *Node) sampleTraffic(s *admin.Sample) {
	fetches, clients := n.mirroring.Fetches(), n.broker.Traffic()
	s.Version, s.DeadFetchers = Version(), fetches.Dead()
	if n.peers != nil {
		s.Relayed = n.peers.Relayed()
		s.StagedBytes, s.FallbackBytes = n.journal.LargeAppendBytes()
	}
	for _, w := range fetches.Workers() {
		s.Workers = append(s.Workers, admin.WorkerSample(w))
	}
	s.Traffic = admin.TrafficSample{
		BytesIn: clients.BytesIn, MessagesIn: clients.MessagesIn, BytesOut: clients.BytesOut, MirroredBytesIn: fetches.Bytes(),
		Produce: clients.Produce, Fetch: clients.Fetch, FailedProduce: clients.FailedProduce, FailedFetch: clients.FailedFetch,
	}
}

// sampleAuthentication adds authentication counts and certificate expiry times.
func (n *Node) sampleAuthentication(s *admin.Sample) {
	count := func(c broker.AuthCount) admin.AuthCount { return admin.AuthCount(c) }
	for _, l := range n.broker.AuthStats() {
		s.Auth = append(s.Auth, admin.AuthSample{
			Listener: l.Listener, Successful: count(l.Successful), Failed: count(l.Failed), Reauthenticated: count(l.Reauthenticated), FailedReauths: count(l.FailedReauths),
			ExpiredKilled: l.ExpiredKilled, HandshakeFailures: l.HandshakeFailures,
		})
		if !l.Expires.IsZero() {
			s.Certificates = append(s.Certificates, admin.CertificateSample{Listener: l.Listener, Expires: l.Expires})
		}
	}
	if expires := n.adminExpires.Load(); expires != nil && *expires != nil {
		s.Certificates = append(s.Certificates, admin.CertificateSample{Listener: "admin", Expires: (*expires)()})
	}
}

// sampleTimeout bounds how long a metrics scrape waits for the coordinators.
const sampleTimeout = time.Second

// sampleGroups counts groups by type and state. It returns nil while a coordinator is loading.
func (n *Node) sampleGroups(ctx context.Context) []admin.GroupSample {
	ctx, cancel := context.WithTimeoutCause(ctx, sampleTimeout, messages.ErrTimedOut)
	defer cancel()
	listed, err := n.groups.List(ctx)
	if err != nil {
		return nil
	}
	byState := map[[2]string]*admin.GroupSample{}
	for _, l := range listed {
		key := [2]string{l.Type, l.State}
		if byState[key] == nil {
			byState[key] = &admin.GroupSample{Type: l.Type, State: l.State}
		}
		byState[key].Groups++
		byState[key].Members += l.Members
		byState[key].Offsets += l.Offsets
	}
	out := make([]admin.GroupSample, 0, len(byState))
	for _, s := range byState {
		out = append(out, *s)
	}
	return out
}

// sampleTxns counts transactional IDs by state. The states are omitted while a coordinator is
// loading.
func (n *Node) sampleTxns(ctx context.Context, s *admin.Sample) {
	ctx, cancel := context.WithTimeoutCause(ctx, sampleTimeout, messages.ErrTimedOut)
	defer cancel()
	s.Txns = admin.TxnSample{Counts: admin.TxnCounts(n.txns.Counts())}
	listed, err := n.txns.List(ctx)
	if err != nil {
		return
	}
	s.Txns.States = map[string]int{}
	for _, l := range listed {
		s.Txns.States[l.Status.String()]++
	}
}

func (n *Node) sampleSecrets(s *admin.Sample) {
	for id, count := range n.store.Image().SecretCounts() {
		k := admin.SecretSample{Key: id, Readable: n.cfg.secrets.Has(id), Count: count}
		if id == "" {
			k.Key = "clear"
		}
		s.Secrets = append(s.Secrets, k)
	}
}
