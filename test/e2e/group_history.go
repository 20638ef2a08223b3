package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/wire"
	"kagami/test/testkit"
)

// GroupHistory runs a classic group and a KIP-848 group whose members constantly join and leave,
// and records their commits. A test injects faults meanwhile, and then calls Check to compare the
// commits with __consumer_offsets.
type GroupHistory struct {
	bootstrap string
	compacted bool

	cancel  context.CancelFunc
	running sync.WaitGroup

	mu         sync.Mutex
	commits    map[groupPart]int64 // highest offset whose commit was acknowledged, by group and partition
	acked      int
	violations []string
}

type groupPart struct {
	group     string
	partition int32
}

// The topic and group ids that a GroupHistory uses.
const (
	groupIn       = "group-in"
	groupClassic  = "group-classic"
	groupConsumer = "group-next"
)

// The number of members per group, and the minimum time before a member is replaced.
const (
	groupMembers   = 3
	memberLifetime = 4 * time.Second
)

// StartGroupHistory starts the clients on an existing topic. Set compacted if __consumer_offsets is
// being compacted. Check then skips the partition ownership check of the KIP-848 group, which needs
// the full history. The caller must call Stop or Check.
func StartGroupHistory(bootstrap string, partitions int32, compacted bool) (*GroupHistory, error) {
	ctx, cancel := context.WithCancel(context.Background())
	h := &GroupHistory{bootstrap: bootstrap, compacted: compacted, cancel: cancel, commits: map[groupPart]int64{}}
	feeder, err := newProducer(bootstrap, append(slices.Clone(historyClient), kgo.RecordRetries(1<<20))...)
	if err != nil {
		cancel()
		return nil, err
	}
	h.running.Go(func() {
		if err := producePeriodically(ctx, feeder, groupIn, partitions, func(*kgo.Record) {}); err != nil {
			h.addViolation("produce input: %v", err)
		}
	})
	for i := range groupMembers {
		for group, opts := range map[string][]kgo.Opt{
			groupClassic:  {kgo.SessionTimeout(6 * time.Second), kgo.HeartbeatInterval(500 * time.Millisecond)},
			groupConsumer: {kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer())},
		} {
			h.running.Go(func() {
				for n := i; ctx.Err() == nil; n++ {
					h.runMember(ctx, group, n, opts)
				}
			})
		}
	}
	return h, nil
}

func (h *GroupHistory) addViolation(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.violations = append(h.violations, fmt.Sprintf(format, args...))
}

// runMember joins a group, consumes for a few seconds and leaves.
func (h *GroupHistory) runMember(ctx context.Context, group string, n int, opts []kgo.Opt) {
	ctx, cancel := context.WithTimeout(ctx, memberLifetime+time.Duration(n%groupMembers)*time.Second)
	defer cancel()
	var mu sync.Mutex
	// For each newly assigned partition, the lowest offset at which this member may start consuming.
	begins := map[int32]int64{}
	cl, err := testkit.NewClient(h.bootstrap, append([]kgo.Opt{
		kgo.RequestTimeoutOverhead(2 * time.Second), kgo.RetryTimeout(5 * time.Second), kgo.MetadataMaxAge(time.Second),
		kgo.DialTimeout(2 * time.Second), kgo.FetchMaxWait(200 * time.Millisecond),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(groupIn), kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(),
		kgo.AlwaysRetryEOF(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, got map[string][]int32) {
			h.mu.Lock()
			defer h.mu.Unlock()
			mu.Lock()
			defer mu.Unlock()
			for _, p := range got[groupIn] {
				begins[p] = h.commits[groupPart{group, p}]
			}
		}),
	}, opts...)...)
	if err != nil {
		h.addViolation("create a member of %s: %v", group, err)
		return
	}
	for ctx.Err() == nil {
		h.commitOnce(ctx, cl, group, &mu, begins)
		cl.AllowRebalance()
	}
	cl.CloseAllowingRebalance()
}

// commitOnce polls once and commits the records.
func (h *GroupHistory) commitOnce(
	ctx context.Context, cl *kgo.Client, group string, mu *sync.Mutex, begins map[int32]int64,
) {
	fetches := cl.PollRecords(ctx, 50)
	if fetches.NumRecords() == 0 {
		return
	}
	next := map[int32]int64{}
	mu.Lock()
	fetches.EachRecord(func(r *kgo.Record) {
		if at, first := begins[r.Partition]; first {
			if r.Offset < at {
				h.addViolation("a member of %s started partition %d at %d, before committed offset %d",
					group, r.Partition, r.Offset, at)
			}
			delete(begins, r.Partition)
		}
		next[r.Partition] = r.Offset + 1
	})
	mu.Unlock()
	one, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	if cl.CommitRecords(one, fetches.Records()...) != nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for p, offset := range next {
		h.acked++
		at := groupPart{group, p}
		h.commits[at] = max(h.commits[at], offset)
	}
}

// Acked returns the number of acknowledged commits.
func (h *GroupHistory) Acked() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.acked
}

// Stop stops all clients. It is idempotent.
func (h *GroupHistory) Stop() {
	h.cancel()
	h.running.Wait()
}

// Check stops the clients and reports the violations that members observed or that
// __consumer_offsets contains.
func (h *GroupHistory) Check(ctx context.Context, side *Side) error {
	h.Stop()
	reader := &TxnHistory{bootstrap: h.bootstrap}
	j := newGroupChecker()
	err := reader.readAll(ctx, side, func(r *kgo.Record) {
		rec, err := wire.DecodeGroupRecord(r.Key, r.Value)
		if err != nil {
			h.addViolation("%s-%d at %d: %v", r.Topic, r.Partition, r.Offset, err)
			return
		}
		if rec.Group == groupClassic ||
			(rec.Group == groupConsumer && !(h.compacted && rec.Kind == groups.KindCurrent)) {
			j.checkRecord(rec)
		}
	}, messages.ConsumerOffsetsTopic)
	if err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	violations := slices.Concat(h.violations, j.violations, j.findLostCommits(h.commits))
	if len(violations) > 0 {
		return fmt.Errorf("%d violations:\n%s",
			len(violations), strings.Join(violations[:min(len(violations), 20)], "\n"))
	}
	if h.acked == 0 || j.generations == 0 || j.epochs == 0 {
		return fmt.Errorf("too little activity: %d commits, %d generations, %d epochs",
			h.acked, j.generations, j.epochs)
	}
	return nil
}

// groupChecker replays __consumer_offsets and verifies that offsets, generations and epochs
// never decrease, that a partition never has two owners, and that no acknowledged commit is
// lost.
type groupChecker struct {
	violations          []string
	offsets             map[groupPart]int64
	classic, next       map[string]int32 // latest classic generation and KIP-848 group epoch, by group id
	owners              map[string]map[string]*groups.Current
	generations, epochs int
}

func newGroupChecker() *groupChecker {
	return &groupChecker{
		offsets: map[groupPart]int64{},
		classic: map[string]int32{},
		next:    map[string]int32{},
		owners:  map[string]map[string]*groups.Current{},
	}
}

func (g *groupChecker) addViolation(format string, args ...any) {
	g.violations = append(g.violations, fmt.Sprintf(format, args...))
}

func (g *groupChecker) checkRecord(r groups.Record) {
	switch r.Kind {
	case groups.KindOffset:
		at := groupPart{r.Group, r.Partition}
		switch {
		case r.Tombstone:
			g.addViolation("%s: the offset of %d is gone", r.Group, r.Partition)
		case r.Offset.Offset < g.offsets[at]:
			g.addViolation("%s: the offset of %d goes back from %d to %d",
				r.Group, r.Partition, g.offsets[at], r.Offset.Offset)
		default:
			g.offsets[at] = r.Offset.Offset
		}
	case groups.KindGroup:
		if !r.Tombstone {
			g.checkGeneration(r.Group, r.State)
		}
	case groups.KindConsumer:
		switch {
		case r.Tombstone:
		case r.Consumer.Epoch < g.next[r.Group]:
			g.addViolation("%s: epoch %d after %d", r.Group, r.Consumer.Epoch, g.next[r.Group])
		default:
			g.epochs++
			g.next[r.Group] = r.Consumer.Epoch
		}
	case groups.KindCurrent:
		g.checkCurrentAssignment(r)
	case groups.KindConsumerPartitions, groups.KindConsumerMember, groups.KindTargetEpoch,
		groups.KindTarget, groups.KindRegex:
	}
}

func (g *groupChecker) checkGeneration(group string, s *groups.State) {
	if s.Generation < g.classic[group] {
		g.addViolation("%s: generation %d after %d", group, s.Generation, g.classic[group])
	}
	g.classic[group] = s.Generation
	g.generations++
	owner := map[int32]string{}
	for _, m := range s.Members {
		assigned, ok := wire.DecodeAssignment(m.Assignment)
		if !ok {
			g.addViolation("%s: member %s has an assignment of %d bytes", group, m.Member, len(m.Assignment))
		}
		for _, t := range assigned {
			for _, p := range t.Partitions {
				if other := owner[p]; other != "" {
					g.addViolation("%s: in generation %d %d belongs to %s and %s",
						group, s.Generation, p, other, m.Member)
				}
				owner[p] = m.Member
			}
		}
	}
}

func (g *groupChecker) checkCurrentAssignment(r groups.Record) {
	of := g.owners[r.Group]
	if of == nil {
		of = map[string]*groups.Current{}
		g.owners[r.Group] = of
	}
	if r.Tombstone {
		delete(of, r.Member)
		return
	}
	if before := of[r.Member]; before != nil && r.Current.Epoch < before.Epoch && r.Current.Epoch > 0 {
		g.addViolation("%s: member %s has epoch %d after %d", r.Group, r.Member, r.Current.Epoch, before.Epoch)
	}
	of[r.Member] = r.Current
	owner := map[int32]string{}
	for member, c := range of {
		for _, t := range slices.Concat(c.Assigned, c.Revoking) {
			for _, p := range t.Partitions {
				if other := owner[p]; other != "" {
					g.addViolation("%s: at epoch %d %d belongs to %s and %s",
						r.Group, g.next[r.Group], p, other, member)
				}
				owner[p] = member
			}
		}
	}
}

// findLostCommits reports acknowledged commits that are missing from the log.
func (g *groupChecker) findLostCommits(commits map[groupPart]int64) []string {
	var violations []string
	for at, offset := range commits {
		if g.offsets[at] < offset {
			violations = append(violations, fmt.Sprintf("%s: %d was acknowledged for %d, the last offset is %d",
				at.group, offset, at.partition, g.offsets[at]))
		}
	}
	return violations
}
