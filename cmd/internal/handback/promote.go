package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/messages"
)

// guestPatience is how long a promotion waits for the target to notice that the guest is gone. The default of
// broker.session.timeout.ms is 9 s.
const guestPatience = 20 * time.Second

var errWaiting = errors.New("waiting for the target's controller")

// Promotion makes a standing target writable without Kagami. It keeps no state, so it can be repeated. All fields but
// AcceptDataLoss are required.
type Promotion struct {
	Settings map[string]string // as for kagami target add
	// AcceptDataLoss elects the longest log of a partition that has none of the target's brokers in its ISR.
	AcceptDataLoss bool
	Confirm        func(question string) error // called before anything is changed
	Log            io.Writer
	Clock          clock.Clock
}

// Promoted is the result of a [Promotion].
type Promoted struct {
	Target string `json:"target"`
	// Ends has the end offset of each partition, by topic.
	Ends                map[string][]int64 `json:"endOffsets"`
	AbortedTransactions int                `json:"abortedTransactions"` // counted once for each partition
	// Unclean lists the partitions whose leader may lack records.
	Unclean []string `json:"uncleanPartitions,omitempty"`
	// WithoutOriginals lists the topics that got the target's defaults in place of the lock, because their own values had expired.
	WithoutOriginals []string `json:"topicsWithoutOriginalConfigs,omitempty"`
}

// promotion is one run of a [Promotion].
type promotion struct {
	Promotion
	cluster    *target.Cluster
	controller *target.Controller
	view       *target.Metadata
	originals  map[string]target.Original
	topics     map[string]bool // those that were locked
	guests     map[int32]bool
	result     Promoted
}

// Run promotes the target. It waits until ctx ends for brokers that it needs.
func (o Promotion) Run(ctx context.Context) (*Promoted, error) {
	if o.Settings[config.BootstrapServers] == "" {
		return nil, fmt.Errorf("--target-config lacks %s", config.BootstrapServers)
	}
	settings, err := target.ParseSettings(o.Settings, nil)
	if err != nil {
		return nil, err
	}
	p := &promotion{Promotion: o, topics: map[string]bool{}, guests: map[int32]bool{settings.BrokerID: settings.BrokerID >= 0}}
	p.cluster, err = target.NewCluster(ctx, settings.Brokers, zap.NewNop())
	if err != nil {
		return nil, err
	}
	defer func() { p.cluster.Close() }()
	described, err := p.cluster.Describe(ctx)
	if err == nil {
		err = settings.Complete(maps.Clone(o.Settings), described)
	}
	if err == nil {
		p.controller, err = target.NewController(settings.Controllers, settings.Controller)
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the target %s: %w", p.cluster.Address, err)
	}
	defer p.controller.Close()
	p.view, p.result.Target = target.NewClusterMetadata(p.controller, o.Clock, described.ClusterID), p.cluster.Address
	if err := p.plan(ctx, settings); err != nil {
		return nil, err
	}
	return &p.result, p.converge(ctx)
}

// findTopics adds the topics that are fed, and their guests, and waits until those are fenced.
func (p *promotion) findTopics(ctx context.Context) error {
	if err := p.view.CatchUp(ctx); err != nil {
		return fmt.Errorf("read the target's metadata log: %w", err)
	}
	lock := messages.TargetLock()[messages.HandbackWriteLock]
	for _, part := range p.view.Partitions(func(target.Partition) bool { return true }) {
		t, _ := p.view.Topic(part.Topic)
		original, stored := p.originals[part.Topic]
		// Someone may have unlocked the topic by hand.
		if t.Configs[messages.HandbackWriteLock] != lock && (!stored || !slices.Contains(part.Replicas, original.Guest)) {
			continue
		}
		p.topics[part.Topic], p.guests[original.Guest] = true, p.guests[original.Guest] || stored
		for _, id := range part.Replicas {
			p.guests[id] = p.guests[id] || target.IsDefaultGuestID(id)
		}
	}
	maps.DeleteFunc(p.guests, func(_ int32, isGuest bool) bool { return !isGuest })
	if p.liveGuest() >= 0 {
		_, _ = fmt.Fprintf(p.Log, "Waiting up to %s for the target to notice that Kagami is gone.\n", guestPatience)
	}
	for deadline := p.Clock.Now().Add(guestPatience); p.liveGuest() >= 0; {
		if p.Clock.Now().After(deadline) {
			return fmt.Errorf("broker %d still feeds the target, so Kagami is running and nothing was changed; use kagami failover, or stop Kagami first", p.liveGuest())
		}
		if err := cmp.Or(p.Clock.Sleep(ctx, pollInterval), p.view.CatchUp(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// plan finds out what must be changed, and asks for confirmation.
func (p *promotion) plan(ctx context.Context, settings target.Settings) error {
	if err := p.findTopics(ctx); err != nil {
		return err
	}
	// The first client knows the guest as a broker, and would wait for its responses. The brokers need a moment to drop it.
	if err := p.Clock.Sleep(ctx, pollInterval); err != nil {
		return err
	}
	cluster, err := target.NewCluster(ctx, settings.Brokers, zap.NewNop())
	if err != nil {
		return err
	}
	p.cluster.Close()
	p.cluster = cluster
	p.originals, err = p.cluster.Originals(ctx)
	if err != nil {
		return fmt.Errorf("read the topics' original configs from group %s; nothing was changed, so repeat the command: %w", target.OriginalsGroup, err)
	}
	if err := p.findTopics(ctx); err != nil {
		return err
	}
	if len(p.topics) == 0 {
		return errors.New("the target has no locked topic, so it has been promoted already or was never fed")
	}
	var unclean []string
	for _, part := range p.partitions() {
		if p.lacksCompleteReplica(part) {
			unclean = append(unclean, part.TopicPartition.String())
		}
	}
	question := fmt.Sprintf("Make %d topic(s) writable on %s? Kagami cannot feed them afterwards.", len(p.topics), escape.OneLine(p.result.Target))
	if len(unclean) > 0 {
		var list page
		list.list("These partitions have none of the target's brokers in sync, so each of their logs may lack records", unclean)
		_, _ = fmt.Fprintln(p.Log, list.String())
		if !p.AcceptDataLoss {
			return errors.New("nothing was changed; start Kagami if that is possible, or repeat the command with --accept-data-loss to elect the longest logs")
		}
	}
	return p.Confirm(question)
}

func (p *promotion) liveGuest() int32 {
	for id := range p.guests {
		if p.view.Brokers()[id].Live() {
			return id
		}
	}
	return -1
}

func (p *promotion) hosts(brokers []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(brokers), func(id int32) bool { return p.guests[id] })
}

func (p *promotion) lacksCompleteReplica(part target.Partition) bool {
	return len(p.hosts(slices.Concat(part.ISR, part.Eligible))) == 0
}

func (p *promotion) partitions() []target.Partition {
	partitions := p.view.Partitions(func(part target.Partition) bool { return p.topics[part.Topic] })
	slices.SortFunc(partitions, func(a, b target.Partition) int { return a.Compare(b.TopicPartition) })
	return partitions
}

// converge repeats step until it succeeds.
func (p *promotion) converge(ctx context.Context) error {
	for shown := errWaiting.Error(); ; {
		err := p.view.CatchUp(ctx)
		if id := p.liveGuest(); err == nil && id >= 0 {
			return fmt.Errorf("broker %d has returned, so Kagami is running; see kagami status for what it does with the topics", id)
		}
		if err == nil {
			err = p.step(ctx)
		}
		if err == nil {
			return nil
		}
		if !errors.Is(err, errWaiting) && err.Error() != shown {
			shown = err.Error()
			_, _ = fmt.Fprintf(p.Log, "Retrying: %s\n", escape.OneLine(shown))
		}
		if p.Clock.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("%w; the topics may not be writable yet, so repeat the command: %w", context.Cause(ctx), err)
		}
	}
}

// step makes the next change, and returns nil if the topics accept writes. They are unlocked last, so that no
// producer writes before the open transactions have ended.
func (p *promotion) step(ctx context.Context) error {
	for id := range p.guests {
		if _, registered := p.view.Brokers()[id]; registered {
			return cmp.Or(p.controller.Unregister(ctx, id), errWaiting)
		}
	}
	partitions := p.partitions()
	if err := p.restoreLeaders(ctx, partitions); err != nil {
		return err
	}
	var leaders []target.Replica
	for _, part := range partitions {
		leaders = append(leaders, part.LeaderReplica())
	}
	if err := p.abortTransactions(ctx, leaders); err != nil {
		return err
	}
	offsets, err := p.cluster.Offsets(ctx, leaders)
	if err != nil {
		return err
	}
	if err := p.unlock(ctx, leaders); err != nil {
		return err
	}
	p.result.Ends = map[string][]int64{}
	for _, part := range partitions {
		p.result.Ends[part.Topic] = append(p.result.Ends[part.Topic], offsets[part.TopicPartition].End)
	}
	_ = p.cluster.DeleteOriginals(ctx) // the group expires otherwise
	return nil
}

// restoreLeaders removes the guests from the assignments, and returns nil once every partition has a leader.
func (p *promotion) restoreLeaders(ctx context.Context, partitions []target.Partition) (err error) {
	var assignments []target.Assignment
	var leaderless []messages.TopicPartition
	for _, part := range partitions {
		hosts := slices.DeleteFunc(p.hosts(part.Replicas), func(id int32) bool { return slices.Contains(part.Removing, id) })
		unclean := part.Leader < 0 && p.AcceptDataLoss && p.lacksCompleteReplica(part)
		if unclean {
			var readErr error
			hosts, readErr = p.longestFirst(ctx, part, hosts)
			if readErr != nil {
				return readErr
			}
		}
		switch intended := slices.DeleteFunc(slices.Clone(part.Replicas), func(id int32) bool { return slices.Contains(part.Removing, id) }); {
		case len(part.Adding) > len(p.hosts(part.Adding)):
			assignments = append(assignments, target.Assignment{TopicPartition: part.TopicPartition}) // cancels the guest's addition
		case !slices.Equal(intended, hosts):
			assignments = append(assignments, target.Assignment{TopicPartition: part.TopicPartition, Replicas: hosts})
		case unclean:
			leaderless = append(leaderless, part.TopicPartition)
			if !slices.Contains(p.result.Unclean, part.TopicPartition.String()) {
				p.result.Unclean = append(p.result.Unclean, part.TopicPartition.String())
			}
		case part.Leader < 0:
			err = fmt.Errorf("%s has no leader; start one of the brokers %v", part.TopicPartition, hosts)
		}
	}
	switch {
	case len(assignments) > 0:
		return cmp.Or(cmp.Or(p.controller.Reassign(ctx, assignments)...), errWaiting)
	case len(leaderless) > 0:
		return cmp.Or(cmp.Or(p.controller.ElectUnclean(ctx, leaderless)...), errWaiting)
	}
	return err
}

// longestFirst sorts a partition's brokers by the ends of their logs. Those that are down come last.
func (p *promotion) longestFirst(ctx context.Context, part target.Partition, hosts []int32) (_ []int32, err error) {
	ends := map[int32]int64{}
	for _, id := range hosts {
		ends[id] = messages.NoOffset
		if p.view.Brokers()[id].Live() && err == nil {
			ends[id], err = p.cluster.LogEnd(ctx, part.ReplicaOn(id))
		}
	}
	slices.SortStableFunc(hosts, func(a, b int32) int { return cmp.Compare(ends[b], ends[a]) })
	return hosts, err
}

// abortTransactions returns nil if no transaction of the source is open. No coordinator of the target would ever end one.
func (p *promotion) abortTransactions(ctx context.Context, leaders []target.Replica) (waiting error) {
	for _, leader := range leaders {
		aborted, err := p.cluster.AbortTransactions(ctx, leader)
		if err != nil {
			return err
		}
		p.result.AbortedTransactions += aborted
		if aborted > 0 {
			waiting = errWaiting
		}
	}
	return waiting
}

func (p *promotion) unlock(ctx context.Context, leaders []target.Replica) error {
	changes := map[string]map[string]*string{}
	for name := range p.topics {
		if t, _ := p.view.Topic(name); !messages.IsWriteLock(t.Configs[messages.HandbackWriteLock]) {
			continue
		}
		original, stored := p.originals[name]
		if !stored && !slices.Contains(p.result.WithoutOriginals, name) {
			p.result.WithoutOriginals = append(p.result.WithoutOriginals, name)
		}
		changes[name] = map[string]*string{}
		for key := range messages.TargetLock() {
			changes[name][key] = nil
			if value, set := original.Configs[key]; set {
				changes[name][key] = &value
			}
		}
	}
	if err := p.controller.SetConfigs(ctx, changes, false); err != nil {
		return err
	}
	asked := map[int32]bool{}
	for _, leader := range leaders {
		if !asked[leader.Broker] && p.cluster.CheckUnlocked(ctx, leader.Broker, slices.Collect(maps.Keys(p.topics))) != nil {
			return fmt.Errorf("%w: broker %d has not confirmed the unlock", errWaiting, leader.Broker)
		}
		asked[leader.Broker] = true
	}
	return nil
}

// String describes the result, with all end offsets.
func (r *Promoted) String() string {
	var b page
	b.linef("%d topic(s) are writable on the target %s.", len(r.Ends), r.Target)
	var rows [][]any
	for _, topic := range slices.Sorted(maps.Keys(r.Ends)) {
		for partition, end := range r.Ends[topic] {
			rows = append(rows, []any{messages.TopicPartition{Topic: topic, Partition: int32(partition)}, end})
		}
	}
	b.table("PARTITION END-OFFSET", rows, len(rows))
	b.paragraphf("Consumer groups may repeat work. Transactions can be incomplete; %d open one(s) were aborted, counting each partition.", r.AbortedTransactions)
	b.linef("New records continue at these offsets. An application that stores offsets outside Kafka skips records if it has read beyond them.")
	b.list("These partitions may lack records that their groups have passed, so check the groups' offsets", r.Unclean)
	b.list("These topics now have the target's defaults for the configs of the lock, so review them", slices.Sorted(slices.Values(r.WithoutOriginals)))
	return b.String()
}
