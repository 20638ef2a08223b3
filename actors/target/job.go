package target

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"go.uber.org/zap"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/feed"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// policyInterval is how often the target's settings and users are read.
const policyInterval = 15 * time.Second

// mirrorJob gives a feed the state of this cluster.
type mirrorJob struct {
	run     *run
	mirrors Mirrors

	// topics caches the plan of each local topic. The plans were made with policy, and with excluded as the mirror's
	// mirror.topic.properties.exclude.
	topics   map[*metadata.Topic]feed.LocalTopic
	policy   *guest.Policy
	excluded string
	// progress is the compiled mirror.progress.topics of mirror.
	progress *messages.Patterns
	mirror   *metadata.Mirror
	// joining is [locate.Joining] in the image joiningIn.
	joining   []*metadata.Topic
	joiningIn *metadata.Image
}

// Stored returns the target's state in an image. If a newer one has replaced it, the result has ended. Stored may be
// called concurrently.
func (j *mirrorJob) Stored(image *metadata.Image) *metadata.Target {
	first := j.run.first
	if t := metadata.FindTarget(image, first.Mirror, first.ID); t != nil {
		return t
	}
	ended := *first
	ended.Phase = messages.TargetRemoved
	return &ended
}

// Store changes the stored state, and waits until this node has applied the change.
func (j *mirrorJob) Store(ctx context.Context, c messages.ChangeTarget) messages.Outcome {
	r := j.run
	before := j.run.stored()
	c.Mirror = r.first.Mirror
	c.ID = r.first.ID
	c.SkippedGroups = slices.Concat(c.SkippedGroups, r.early.ofHandedOver(c.Topics))
	out := r.node.Apply(ctx, messages.NodeRequester(r.node.Node, "target"), c)
	for _, t := range c.Topics {
		if out.Err == nil && t.Stage == messages.TargetPromoted && before.Named(t.Name).Stage != t.Stage {
			r.log.Error("a topic was unlocked on the target while the guest did not lead it, and is no longer fed",
				zap.String(messages.FieldTopic, t.Name))
		}
	}
	return out
}

// Topics returns [feed.Input].Topics. With an error, which says what is not known yet, their configs are not used.
func (j *mirrorJob) Topics(image *metadata.Image) ([]feed.LocalTopic, error) {
	stored := j.Stored(image)
	seen := j.run.observations()
	topics := image.TopicsOf(stored)
	if stored.Return != nil && image != j.joiningIn {
		j.joiningIn = image
		j.joining = locate.Joining(image, stored)
	}
	if len(j.joining) > 0 { // the feed stores them, as it does the new topics of a standing target
		topics = slices.Concat(topics, j.joining)
		slices.SortFunc(topics, func(a, b *metadata.Topic) int { return cmp.Compare(a.Name, b.Name) })
	}
	mirror := cmp.Or(image.Mirror(stored.Mirror), &metadata.Mirror{}).Configs
	excluded := config.MirrorValues(mirror).String(config.MirrorTopicPropertiesExclude)
	if j.topics == nil || seen.policy != j.policy || excluded != j.excluded || len(j.topics) > 2*len(topics) {
		j.excluded = excluded
		j.topics = map[*metadata.Topic]feed.LocalTopic{}
		j.policy = seen.policy
	}

	out := make([]feed.LocalTopic, len(topics))
	for i, t := range topics {
		local, known := j.topics[t]
		replicas := stored.ReplicasOf(stored.Topic(t))
		if !known || local.ReplicationFactor != replicas {
			local = localTopic(t)
			local.Moves = stored.Moves(t)
			if j.policy != nil {
				local.PlannedTopic, local.MinISR = j.run.node.PlanTopic(t, replicas, j.policy.Defaults)
				if adopted := stored.Adoption(t.Name, stored.Topic(t).TargetID); adopted != nil && adopted.ByReturn {
					keepOwnConfigs(&local, *adopted, *j.policy)
					local.Followed = feed.FollowConfigs(t.Configs, mirror, j.policy.Defaults, adopted.Rewound)
				}
			}
			j.topics[t] = local
		}
		_, local.Quarantined = image.Quarantined(t.Key(0))
		out[i] = local
	}

	if j.policy == nil {
		return out, errors.Join(errors.New("the target's defaults have not been read yet"), seen.policyErr)
	}
	return out, nil
}

// localTopic returns the fields of a [feed.LocalTopic] that do not depend on the target.
func localTopic(t *metadata.Topic) feed.LocalTopic {
	local := feed.LocalTopic{
		PlannedTopic:   messages.PlannedTopic{Name: t.Name, Partitions: int32(len(t.Partitions))},
		CreatedAt:      t.CreatedAt,
		SourceID:       t.SourceID(),
		StartOffsets:   t.StartOffsets(),
		RewoundGroups:  t.Start.RewoundGroups,
		Mirrored:       t.IsMirrored(),
		Deleted:        t.Start.Deletion.IsSettled(),
		ConfigsPending: t.Configs[config.MirrorConfigsPending] != "",
		OffsetsPending: t.Start.OffsetsPending != 0,
		Retired:        t.Stop.Retired,
	}
	if r := t.Start.Reversal; r != nil {
		local.OffsetsAtMove = r.GroupOffsets
	}
	return local
}

// ReadLogs reads the local logs. earlier is the previous reading.
func (j *mirrorJob) ReadLogs(ctx context.Context, earlier *feed.Logs) *feed.Logs {
	if j.run.first.Return != nil {
		return j.readWritableLogs(ctx, earlier)
	}

	node := j.run.node
	name := j.run.first.Mirror
	now := &feed.Logs{Began: node.Clock.Now(), Of: make(map[messages.TopicPartition]feed.Log, len(earlier.Of))}
	limiter := feed.Limiter{Earlier: earlier}
	limiter.Point, limiter.PointErr = j.mirrors.PointEnds(ctx, name)
	if limiter.PointErr == nil {
		transactional := slices.Collect(maps.Keys(limiter.Point))
		j.run.observe(func(o *observations) { o.transactional = transactional })
	}

	image := node.Store.Image()
	isNotFed := func(t *metadata.Topic) bool {
		stored := j.Stored(image).Topic(t)
		return stored.Name == "" || stored.Stage.Ended()
	}
	partitions := partitionsOf(slices.DeleteFunc(slices.Clone(image.TopicsOfMirror(name)), isNotFed))
	results := ReadLogs(ctx, node, partitions)

	// The metadata must be newer than the logs; see [feed.Limiter].
	image = node.Store.Image()
	limiter.Stored = j.Stored(image)
	if m := image.Mirror(name); m != nil && m != j.mirror {
		j.mirror = m
		// The controller has validated them.
		j.progress, _ = messages.CompilePatterns(config.MirrorValues(m.Configs).List(config.MirrorProgressTopics))
	}

	progress := map[string]bool{}
	for i, res := range results {
		tp := partitions[i]
		log, known := earlier.Of[tp]
		switch t := image.Topic(tp.Topic); {
		case t == nil || j.progress == nil:
		case res.Err == nil:
			if _, matched := progress[t.Name]; !matched {
				progress[t.Name] = j.progress.Match(t.Name)
			}
			log = limiter.Limit(t, tp.Partition, res.Value)
			log.Progress = progress[t.Name]
			now.Of[tp] = log
		case known:
			log.Err = res.Err
			now.Of[tp] = log
		}
	}
	return now
}

// readWritableLogs reads the logs of a return, which are served up to their ends.
func (j *mirrorJob) readWritableLogs(ctx context.Context, earlier *feed.Logs) *feed.Logs {
	node := j.run.node
	now := &feed.Logs{Began: node.Clock.Now(), Of: make(map[messages.TopicPartition]feed.Log, len(earlier.Of))}
	partitions := partitionsOf(node.Store.Image().TopicsOf(j.run.stored()))
	for i, res := range ReadLogs(ctx, node, partitions) {
		log, known := earlier.Of[partitions[i]]
		log.Err = res.Err
		if res.Err == nil {
			log = feed.Log{LocalLog: res.Value, Limit: res.Value.End}
			log.CompleteAt = now.Began.UnixMilli()
		}
		if known || res.Err == nil {
			now.Of[partitions[i]] = log
		}
	}
	return now
}

func partitionsOf(topics []*metadata.Topic) (partitions []messages.TopicPartition) {
	for _, t := range topics {
		for n := range int32(len(t.Partitions)) {
			partitions = append(partitions, messages.TopicPartition{Topic: t.Name, Partition: n})
		}
	}
	return partitions
}

// keepOwnConfigs describes a topic that a return adopts. Of its configs, t then has only those that decide what the
// target keeps of its earlier records.
func keepOwnConfigs(t *feed.LocalTopic, adopted messages.AdoptedTopic, policy guest.Policy) {
	const key = config.MinInsyncReplicas
	t.MinISR, _ = strconv.Atoi(cmp.Or(adopted.Replaced[key], policy.Defaults.String(key)))
	switch {
	case adopted.Compacted:
		t.Configs = map[string]string{config.CleanupPolicy: "compact"}
	case adopted.Refills:
		t.Configs = messages.RetentionHold()
	default:
		t.Configs = nil
	}
}

// watchPolicy keeps the target's settings and the comparison of the users up to date until ctx ends.
func (r *run) watchPolicy(ctx context.Context) {
	var users userCheck
	var nodeConfigs map[string]string
	var hosts []kraft.Broker
	var dueAt time.Time
	for delay := decideDelay; r.node.Clock.Sleep(ctx, delay) == nil; {
		running := guest.Hosts(r.view.Brokers())
		isDue := !r.node.Clock.Now().Before(dueAt) || hasNewHost(hosts, running)
		if !isDue || !r.view.CurrentAt(r.started) {
			continue
		}
		hosts = running
		bounded, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
		policy, err := r.readPolicy(bounded)
		r.broker.NotePolicy(policy)
		findings := r.observations().users
		if err == nil && r.first.Return == nil && !r.node.Store.Image().HasFailedOver(r.first.Mirror) {
			findings = users.findings(bounded, r.node, r.conn.Cluster, r.first.Mirror)
		}
		cancel()
		current := r.node.NodeConfigs()
		r.observe(func(o *observations) {
			o.policyErr = err
			o.users = findings
			changedThere := o.policy == nil || !maps.Equal(o.policy.Configs, policy.Configs)
			changedHere := !maps.Equal(current, nodeConfigs)
			if err == nil && (changedThere || changedHere) {
				o.policy = &policy
				nodeConfigs = current
				o.updateStandby()
			}
		})
		delay = time.Second
		dueAt = time.Time{}
		if err == nil {
			dueAt = r.node.Clock.Now().Add(policyInterval)
		}
	}
}

func (r *run) readPolicy(ctx context.Context) (guest.Policy, error) {
	return guest.ReadPolicy(ctx, r.conn.Cluster, r.conn.Controller, guest.Hosts(r.view.Brokers()))
}

// hasNewHost reports whether a host has started, and so may have other settings.
func hasNewHost(before, now []kraft.Broker) bool {
	return slices.ContainsFunc(now, func(host kraft.Broker) bool {
		return !slices.ContainsFunc(
			before,
			func(old kraft.Broker) bool { return old.Registration == host.Registration },
		)
	})
}
