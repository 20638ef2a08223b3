// Package sampler reads the values of the metrics from a node's components. Package admin names and
// exports them. A [Sampler] changes nothing. [Charts] takes the samples for the web console and saves them.
package sampler

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"kagami/actors/cleaner"
	"kagami/actors/group"
	"kagami/actors/mirror/syncrun"
	"kagami/actors/mirrorservice"
	"kagami/actors/partition"
	"kagami/actors/txn"
	"kagami/admin"
	"kagami/admin/views"
	"kagami/broker"
	"kagami/cluster/health"
	"kagami/cluster/membership"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// Sampler holds the components of a node. All fields except Secrets are required, but Peers and
// Journal are nil in a single-node cluster. It is safe for concurrent use.
type Sampler struct {
	Version    string
	Members    *membership.Membership
	Peers      *peer.Transport
	Health     *health.Monitor
	Journal    *replica.Replicator
	Store      *metadata.Store
	Logs       *persistence.Manager
	Replicas   *replica.Replicas
	Quarantine *quarantine.Store
	Disks      *health.Disks
	Cleaner    *cleaner.Cleaner
	Mirroring  *mirrorservice.Node
	Groups     *group.Coordinator
	Txns       *txn.Coordinator
	Console    *views.Console
	Broker     *broker.Server
	Listeners  []broker.Listener
	// AdminExpires returns when the admin server's certificate expires. It is nil without TLS.
	AdminExpires func() time.Time
	// AdminClientAuth is true if the admin server requires client certificates.
	AdminClientAuth bool
	Static          map[string]string // settings from the node's config file
	Secrets         *secrets.Ring
	Clock           clock.Clock

	expiries sync.Map // last known time.Time of each entry of certificateStores
}

// Sample collects the current values of the node's metrics.
func (sp *Sampler) Sample(ctx context.Context) admin.Sample {
	s := admin.Sample{
		States: map[messages.State]int{}, RefreshErrors: sp.Mirroring.Mirrors.RefreshErrors(),
		Groups:       sp.sampleGroups(ctx),
		ConfigErrors: sp.Mirroring.Mirrors.SyncErrors(syncrun.TopicConfigs),
		GroupErrors:  sp.Mirroring.Mirrors.SyncErrors(syncrun.Groups),
		ShareErrors:  sp.Mirroring.Mirrors.SyncErrors(syncrun.ShareGroups),
		ACLErrors:    sp.Mirroring.Mirrors.SyncErrors(syncrun.ACLs),
	}
	s.OffsetSyncAges = sp.Mirroring.Mirrors.OffsetSyncAges()
	s.RewindReaches = sp.Mirroring.Rewinds.Reaches()
	s.Cluster = sp.sampleCluster()
	sp.sampleTraffic(&s)
	sp.sampleTxns(ctx, &s)
	sp.sampleAuthentication(&s)
	sp.sampleCertificates(&s)
	sp.sampleSecrets(&s)
	s.Quarantine = admin.QuarantineSample{ByReason: sp.Quarantine.Stats(), EarlyRemovals: sp.Replicas.EarlyRemovals()}
	s.Scrub = sp.Logs.ScrubStats()
	s.Cleaner = sp.Cleaner.Counts()
	if s.Cleaner.LastMillis > 0 {
		s.SinceCleaner = sp.Clock.Now().Sub(time.UnixMilli(s.Cleaner.LastMillis))
	}
	for _, m := range sp.Store.Image().Mirrors() {
		s.Fetchers += len(sp.Mirroring.Mirrors.Fetchers(m.Name))
	}
	if !sp.Health.NodeFenced() {
		s.Health = sp.sampleHealth(ctx)
	}
	image := sp.Store.Image()
	sp.Mirroring.Partitions.Range(func(h *partition.Handle) bool {
		state := h.Status().State
		if t := image.Topic(h.TopicPartition.Topic); t != nil && t.Start.Deletion.IsOrdinary() &&
			state == messages.StateFailed {
			return true // nothing has failed, and the finding about the deletion has its own alert
		}
		s.States[state]++
		if state == messages.StateMirroring {
			s.Partitions = append(s.Partitions, admin.PartitionSample{
				Mirror: h.Mirror, Topic: h.TopicPartition.Topic,
				Partition: strconv.Itoa(int(h.TopicPartition.Partition)),
				Lag:       h.Health(sp.Clock.Now()).Lag,
			})
		}
		return true
	})
	return s
}

// sampleHealth returns the protection of every mirror, which is the same on all nodes.
func (sp *Sampler) sampleHealth(ctx context.Context) (out []admin.HealthSample) {
	image := sp.Store.Image()
	local := sp.Mirroring.MirrorHealth()
	for name, status := range sp.Console.Statuses(ctx, image) {
		h := admin.HealthSample{Mirror: name, RPO: status.Summary.RPO(), Stalled: local[name].Stalled}
		h.Level, _ = status.Summary.Level()
		if status.Report != nil {
			topics := image.TopicsOfMirror(name)
			h.Findings = status.Report.Findings
			h.Feeds = status.Report.Target.Fed() && !image.HasFailedOver(name)
			h.Target = status.Report.Target
			h.Active = len(topics) == 0 || slices.ContainsFunc(topics, func(t *metadata.Topic) bool {
				return t.Desired == messages.DesiredActive
			})
		}
		out = append(out, h)
	}
	return out
}

func (sp *Sampler) sampleCluster() admin.ClusterSample {
	s := admin.ClusterSample{MirrorPartitions: map[string]int{}}
	image := sp.Store.Image()
	u := sp.Disks.Measure()
	s.DiskBytes = u.Size
	s.DiskFreeBytes = u.Free
	s.MirrorReserveBytes = u.MirrorReserve
	s.ProduceReserveBytes = u.ProduceReserve
	s.Node = fmt.Sprint(u.Node)
	s.DataDir = u.Dir
	sick := sp.Health.Sick()
	s.Sick = map[string]string{}
	for id, fault := range sick {
		s.Sick[fmt.Sprint(id)] = string(fault.Cause)
	}
	unfit := sp.Members.Unfit()
	down := func(id messages.NodeID) bool {
		return !sp.Members.Running(id) || unfit[id].Cause == membership.CauseDisk
	}
	if sp.Health.NodeFenced() {
		return s // its metadata may be outdated, and the other nodes report the partitions
	}
	for _, t := range image.Topics() {
		for _, p := range t.Partitions {
			if down(p.Leader) {
				s.Offline++
			}
			isOutOfSync := func(id messages.NodeID) bool { return down(id) || !slices.Contains(p.ISR, id) }
			if slices.ContainsFunc(p.Established(), isOutOfSync) {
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

func (sp *Sampler) sampleTraffic(s *admin.Sample) {
	fetches := sp.Mirroring.Fetches()
	s.Version = sp.Version
	s.DeadFetchers = fetches.Dead()
	if sp.Peers != nil {
		s.Relayed = sp.Peers.Relayed()
		s.StagedBytes, s.FallbackBytes = sp.Journal.LargeAppendBytes()
	}
	s.Workers = fetches.Workers()
	s.MirroredBytesIn = fetches.Bytes()
	s.Traffic = sp.Broker.Traffic()
}

// sampleAuthentication adds authentication counts and certificate expiry times.
func (sp *Sampler) sampleAuthentication(s *admin.Sample) {
	s.Auth = sp.Broker.AuthStats()
	for _, l := range s.Auth {
		if !l.Expires.IsZero() {
			s.Certificates = append(s.Certificates, admin.CertificateSample{Listener: l.Listener, Expires: l.Expires})
		}
	}
	if sp.AdminExpires != nil {
		s.Certificates = append(s.Certificates, admin.CertificateSample{Listener: "admin", Expires: sp.AdminExpires()})
	}
}

// sampleTimeout bounds how long a metrics scrape waits for the coordinators.
const sampleTimeout = time.Second

// sampleGroups counts groups by type and state. It returns nil while a coordinator is loading.
func (sp *Sampler) sampleGroups(ctx context.Context) []admin.GroupSample {
	ctx, cancel := context.WithTimeoutCause(ctx, sampleTimeout, messages.ErrTimedOut)
	defer cancel()
	listed, err := sp.Groups.List(ctx)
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
func (sp *Sampler) sampleTxns(ctx context.Context, s *admin.Sample) {
	ctx, cancel := context.WithTimeoutCause(ctx, sampleTimeout, messages.ErrTimedOut)
	defer cancel()
	s.Txns = admin.TxnSample{Counts: sp.Txns.Counts()}
	listed, err := sp.Txns.List(ctx)
	if err != nil {
		return
	}
	s.Txns.States = map[string]int{}
	for _, l := range listed {
		s.Txns.States[l.Status.String()]++
	}
}

func (sp *Sampler) sampleSecrets(s *admin.Sample) {
	for id, count := range sp.Store.Image().SecretCounts() {
		k := admin.SecretSample{Key: id, Readable: sp.Secrets.Has(id), Count: count}
		if id == "" {
			k.Key = "clear"
		}
		s.Secrets = append(s.Secrets, k)
	}
}
