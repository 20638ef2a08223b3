// Package promote makes a mirror's target writable without Kagami. It connects only to the target, and keeps no state,
// so a promotion can be repeated.
package promote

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

	"kagami/fetch/kraft"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/messages"
)

const pollInterval = 250 * time.Millisecond

var errWaiting = errors.New("waiting for the target's controller")

// Options configures [Run]. All fields but AcceptDataLoss are required.
type Options struct {
	Settings map[string]string // as for kagami target add
	// Guest selects one of several feeds by its guest's broker ID. If it is negative, the ID in Settings applies, or
	// else that of the only guest that is lost.
	Guest int32
	// AcceptDataLoss also unlocks the topics that have not had a complete sync cycle, and elects the longest log of a
	// partition that has none of the target's brokers in its ISR.
	AcceptDataLoss bool
	Confirm        func(question string) error // called before anything is changed
	Log            io.Writer
	Clock          clock.Clock
}

// Result is what a promotion has done. Its lists are sorted.
type Result struct {
	Target string `json:"target"`
	// Ends has the end offset of each partition, by topic.
	Ends                map[string][]int64 `json:"endOffsets"`
	AbortedTransactions int                `json:"abortedTransactions"` // counted once for each partition
	// CompleteAt has the Unix time in milliseconds before which each topic has everything that the source committed, or
	// 0.
	CompleteAt map[string]int64 `json:"completeAtMs"`
	// Deleted lists the unlocked topics that the source had deleted earlier.
	Deleted []string `json:"deletedTopics,omitempty"`
	// Incomplete and Locked list the topics that have not had a complete sync cycle. The former were unlocked
	// nevertheless, and the latter were not.
	Incomplete []string `json:"incompleteTopics,omitempty"`
	Locked     []string `json:"lockedTopics,omitempty"`
	// Earlier lists the topics that were unlocked with the records and group offsets from before an adoption.
	Earlier []string `json:"topicsWithEarlierRecords,omitempty"`
	// Unclean lists the partitions whose leader may lack records.
	Unclean []string `json:"uncleanPartitions,omitempty"`
	// WithoutOriginals lists the topics that got the target's defaults in place of the lock, because their own values
	// had expired.
	WithoutOriginals []string `json:"topicsWithoutOriginalConfigs,omitempty"`
	// MissingReplicas has, by partition, the brokers whose replicas were left out because they have been unregistered.
	MissingReplicas map[string][]int32 `json:"missingReplicas,omitempty"`
	// WithGuest lists the partitions that keep the guest as a replica, because one of their brokers is cordoned.
	WithGuest []string `json:"partitionsWithGuest,omitempty"`
	// EarlyGroups lists the groups whose members used the topics while those were locked, so that they may have skipped
	// work. GroupsUnchecked means that there may be others, because a coordinator did not respond.
	EarlyGroups     []string `json:"earlyGroups,omitempty"`
	GroupsUnchecked bool     `json:"groupsUnchecked,omitempty"`
}

// noteReplicas updates r.MissingReplicas and r.WithGuest before the guest is removed from the partitions.
func (r *Result) noteReplicas(view *kraft.Snapshot, partitions []kraft.Partition, guest int32) {
	r.WithGuest = nil
	for _, part := range partitions {
		if missing := view.MissingHosts(part, guest); len(missing) > 0 {
			r.MissingReplicas[part.TopicPartition.String()] = missing
		}
		if slices.Contains(part.Intended(), guest) && len(view.CordonedHosts(part, guest)) > 0 {
			r.WithGuest = append(r.WithGuest, part.TopicPartition.String())
		}
	}
}

// promotion is one call of [Run].
type promotion struct {
	Options
	began      time.Time
	cluster    *kraft.Cluster
	controller *kraft.Controller
	view       *kraft.Metadata
	originals  map[string]kraft.Original
	topics     map[string]bool // those that are unlocked
	result     Result
}

// Run promotes the target. It waits until ctx ends for brokers that it needs. If some topics stay locked, it returns
// both a result and an error.
func Run(ctx context.Context, o Options) (*Result, error) {
	if o.Settings[config.BootstrapServers] == "" {
		return nil, fmt.Errorf("name the target with --target HOST:PORT, or with %s in --target-config",
			config.BootstrapServers)
	}
	settings, err := kraft.ParseSettings(o.Settings, nil)
	if err != nil {
		return nil, err
	}
	p := &promotion{Options: o, began: o.Clock.Now(), topics: map[string]bool{}}
	p.result = Result{CompleteAt: map[string]int64{}, MissingReplicas: map[string][]int32{}}
	if p.Guest < 0 {
		p.Guest = settings.BrokerID
	}
	p.cluster, err = kraft.NewCluster(ctx, settings.Brokers, zap.NewNop())
	if err != nil {
		return nil, err
	}
	defer func() { p.cluster.Close() }()
	var described kraft.Description
	err = p.retry(ctx, func() (err error) {
		described, err = p.cluster.Describe(ctx)
		return err
	})
	if err == nil {
		err = settings.Complete(maps.Clone(o.Settings), described)
	}
	if err == nil {
		p.controller, err = kraft.NewController(settings.Controllers, settings.Controller)
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the target %s: %w", p.cluster.Address, err)
	}
	defer p.controller.Close()
	p.view = kraft.NewClusterMetadata(p.controller, o.Clock, described.ClusterID)
	p.result.Target = p.cluster.Address
	if err := p.plan(ctx, settings); err != nil {
		return nil, err
	}
	if err := p.converge(ctx); err != nil {
		return nil, err
	}
	return &p.result, p.lockedError()
}

func (p *promotion) hosts(brokers []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(brokers), func(id int32) bool { return id == p.Guest })
}

func (p *promotion) lacksCompleteReplica(part kraft.Partition) bool {
	return len(p.hosts(slices.Concat(part.ISR, part.Eligible))) == 0
}

func (p *promotion) partitions() []kraft.Partition {
	partitions := p.view.Partitions(func(part kraft.Partition) bool { return p.topics[part.Topic] })
	slices.SortFunc(partitions, func(a, b kraft.Partition) int { return a.Compare(b.TopicPartition) })
	return partitions
}

// converge repeats step until it succeeds.
func (p *promotion) converge(ctx context.Context) error {
	for shown := errWaiting.Error(); ; {
		err := p.view.CatchUp(ctx)
		if err == nil && p.view.Brokers()[p.Guest].Live() {
			return fmt.Errorf("broker %d has returned, so Kagami is running; "+
				"see kagami status for what it does with the topics", p.Guest)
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
			return fmt.Errorf("%w; the topics may not be writable yet, so repeat the command: %w",
				context.Cause(ctx), err)
		}
	}
}

// step makes the next change, and returns nil if the topics accept writes. They are unlocked last, so that no
// producer writes before the open transactions have ended.
func (p *promotion) step(ctx context.Context) error {
	if _, registered := p.view.Brokers()[p.Guest]; registered {
		return cmp.Or(p.controller.Unregister(ctx, p.Guest), errWaiting)
	}
	partitions := p.partitions()
	if err := p.restoreLeaders(ctx, partitions); err != nil {
		return err
	}
	var leaders []kraft.Replica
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
	p.findEarlyGroups(ctx)
	if err := p.unlock(ctx, leaders); err != nil {
		return err
	}
	p.result.Ends = map[string][]int64{}
	for _, part := range partitions {
		p.result.Ends[part.Topic] = append(p.result.Ends[part.Topic], offsets[part.TopicPartition].End)
	}
	if p.view.CatchUp(ctx) == nil {
		view, _ := p.view.Snapshot()
		_ = p.cluster.DeleteOriginals(ctx, view) // the group expires otherwise
	}
	return nil
}

// restoreLeaders removes the guest from the assignments, and returns nil once every partition has a leader.
func (p *promotion) restoreLeaders(ctx context.Context, partitions []kraft.Partition) (err error) {
	var assignments []kraft.Assignment
	var leaderless []messages.TopicPartition
	view, _ := p.view.Snapshot()
	p.result.noteReplicas(view, partitions, p.Guest)
	for _, part := range partitions {
		hosts := view.HostsOf(part, p.Guest)
		unclean := part.Leader < 0 && p.AcceptDataLoss && p.lacksCompleteReplica(part)
		if unclean {
			var readErr error
			hosts, readErr = p.longestFirst(ctx, part, hosts)
			if readErr != nil {
				return readErr
			}
		}
		switch removal, removable := view.Removal(part, p.Guest); {
		case removable:
			assignments = append(assignments, removal)
		case unclean && !slices.Equal(part.Intended(), hosts):
			assignments = append(assignments, kraft.Assignment{TopicPartition: part.TopicPartition, Replicas: hosts})
		case unclean:
			leaderless = append(leaderless, part.TopicPartition)
			if !slices.Contains(p.result.Unclean, part.TopicPartition.String()) {
				p.result.Unclean = append(p.result.Unclean, part.TopicPartition.String())
			}
		case part.Leader < 0:
			err = fmt.Errorf("%s has no leader; start one of the brokers %v",
				part.TopicPartition, p.hosts(part.Replicas))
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
func (p *promotion) longestFirst(ctx context.Context, part kraft.Partition, hosts []int32) (_ []int32, err error) {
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

// abortTransactions returns nil if no transaction of the source is open. No coordinator of the target would ever end
// one.
func (p *promotion) abortTransactions(ctx context.Context, leaders []kraft.Replica) (waiting error) {
	for _, leader := range leaders {
		t, _ := p.view.Topic(leader.Topic)
		aborted, err := p.cluster.AbortTransactions(ctx, leader, messages.IsWriteLock(t.Configs[messages.LockSize]))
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

func (p *promotion) unlock(ctx context.Context, leaders []kraft.Replica) error {
	changes := map[string]map[string]*string{}
	for _, name := range slices.Sorted(maps.Keys(p.topics)) {
		t, _ := p.view.Topic(name)
		if !messages.IsWriteLock(t.Configs[messages.LockSize]) {
			continue
		}
		original, stored := p.originals[name]
		if !stored && !slices.Contains(p.result.WithoutOriginals, name) {
			p.result.WithoutOriginals = append(p.result.WithoutOriginals, name)
		}
		changes[name] = original.Unlock(t.Configs)
	}
	if err := p.controller.SetConfigs(ctx, changes, false); err != nil {
		return err
	}
	if err := p.cluster.CheckWritable(ctx, leaders); err != nil {
		return fmt.Errorf("%w: %w", errWaiting, err)
	}
	return nil
}
