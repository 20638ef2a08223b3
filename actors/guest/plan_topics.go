package guest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/logstart"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

const (
	// createRecordsMax limits the metadata records that one CreateTopics request would need. Kafka refuses more than
	// 10,000, even if it only validates.
	createRecordsMax = 5000
	// parallelProbes limits the groups whose permissions are tested at once. Kafka has no request for several.
	parallelProbes = 64
)

// SurveyTopic adds a topic to the survey, with what the target's metadata says about it.
func (p *Plan) SurveyTopic(t *metadata.Topic) *plan.Topic {
	found := p.DescribeTopic(t)
	p.Survey.Topics = append(p.Survey.Topics, found)
	return found
}

// DescribeTopic is like [Plan.SurveyTopic], but leaves the survey alone.
func (p *Plan) DescribeTopic(t *metadata.Topic) *plan.Topic {
	there, _ := p.View.Topic(t.Name)
	found := &plan.Topic{
		Name: t.Name, Partitions: int32(len(t.Partitions)), SourceMinISR: SourceMinISR(t),
		Locked: messages.IsWriteLock(there.Configs[messages.LockSize]),
		Tiered: strings.EqualFold(there.Configs[config.RemoteStorageEnable], "true"),
	}
	for n := range there.Partitions {
		now, _ := p.View.Partition(messages.TopicPartition{Topic: t.Name, Partition: n})
		found.There = append(found.There, surveyPartition(now, p.View.Brokers(), p.Guest.BrokerID))
	}
	return found
}

func surveyPartition(now kraft.Partition, brokers map[int32]kraft.Broker, guest int32) plan.Partition {
	found := plan.Partition{Leaderless: now.Leader < 0, Reassigning: len(now.Adding) > 0}
	for _, id := range now.Replicas {
		switch {
		case id == guest, slices.Contains(now.Removing, id):
			found.Reassigning = true
		case brokers[id].Guest, kraft.IsDefaultGuestID(id):
			found.OtherGuests = append(found.OtherGuests, id)
		default:
			found.Hosts = append(found.Hosts, id)
			if slices.Contains(now.ISR, id) {
				found.InSync = append(found.InSync, id)
			}
		}
	}
	return found
}

// Leaders returns the leaders of the partitions that the target has of a topic.
func (p *Plan) Leaders(t *plan.Topic) (leaders []kraft.Replica) {
	for n := range int32(len(t.There)) {
		now, _ := p.View.Partition(messages.TopicPartition{Topic: t.Name, Partition: n})
		leaders = append(leaders, now.LeaderReplica())
	}
	return leaders
}

// SurveyedTopics returns the topics of the survey by name.
func (p *Plan) SurveyedTopics() map[string]*plan.Topic {
	byName := make(map[string]*plan.Topic, len(p.Survey.Topics))
	for _, t := range p.Survey.Topics {
		byName[t.Name] = t
	}
	return byName
}

// TryTopics finds out whether the target would create topics of the survey. It deletes the configs that the target does
// not know from them.
func (p *Plan) TryTopics(ctx context.Context, topics []messages.PlannedTopic) error {
	surveyed := p.SurveyedTopics()
	for queue := slices.Clone(topics); len(queue) > 0; {
		tried := queue[:topicsInRequest(queue)]
		queue = queue[len(tried):]
		errs, err := p.Controller.CreateTopics(ctx, tried, messages.TargetLock(), true)
		if err != nil {
			return err
		}
		for _, t := range tried {
			found := surveyed[t.Name]
			found.ReplicationFactor = t.ReplicationFactor
			unknown := targets.UnknownConfig(errs[t.Name])
			if _, isSet := t.Configs[unknown]; isSet {
				delete(t.Configs, unknown)
				found.Unsupported = append(found.Unsupported, unknown)
				queue = append(queue, t)
			} else if errs[t.Name] != nil {
				found.Err = kraft.Explain(errs[t.Name])
			}
		}
	}
	return nil
}

// topicsInRequest returns how many of the first topics fit into one request, and at least one.
func topicsInRequest(topics []messages.PlannedTopic) int {
	perTopic := 1 + len(messages.TargetLock())
	records := 0
	for i, t := range topics {
		if records += perTopic + int(t.Partitions) + len(t.Configs); records > createRecordsMax {
			return max(i, 1)
		}
	}
	return len(topics)
}

// ShorterLimit returns a retention limit that a mirror does not copy, and that keeps less in one of the other configs
// than in the target's own, or "".
func ShorterLimit(m *metadata.Mirror, own config.Values, others ...map[string]string) string {
	for _, key := range logstart.OwnLimits(m.Configs) {
		for _, configs := range others {
			if value, set := configs[key]; set && ConfigHarm(key, own, value) == DeletesRecords {
				return key
			}
		}
	}
	return ""
}

func (p *Plan) surveyTransactions(ctx context.Context) error {
	idle := p.Survey.IdleTopics()
	if len(idle) == 0 {
		return nil
	}
	return p.Retry(ctx, func() error {
		open, err := p.Cluster.Transactions(ctx, kraft.Ongoing, kraft.PrepareAbort, kraft.PrepareCommit)
		p.Survey.Transactions = open.In(idle)
		return err
	})
}

// SurveyGroups adds the groups whose offsets are to be stored on the target. It must follow the topics.
func (p *Plan) SurveyGroups(ctx context.Context, commits []kraft.Group) error {
	view, _ := p.View.Snapshot()
	found := make([]plan.Group, len(commits))
	errs := make([]error, len(commits))
	parallel.For(len(commits), parallelProbes, func(i int) {
		g := commits[i]
		allowed, err := p.Cluster.MayCommit(ctx, p.Hosts[0].BrokerID, g.Name)
		found[i] = plan.Group{Name: g.Name, Unsupported: g.Share && !view.ShareGroups, Denied: err == nil && !allowed}
		errs[i] = err
	})
	p.Survey.Groups = found
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	return p.Retry(ctx, func() error { return p.surveyNamesakes(ctx, commits) })
}

// surveyNamesakes describes the groups that the target has under the names of commits. It asks about no others, because
// that would make a new cluster create __consumer_offsets.
func (p *Plan) surveyNamesakes(ctx context.Context, commits []kraft.Group) error {
	listed, err := p.Cluster.Groups(ctx)
	if err != nil {
		return fmt.Errorf("list the target's groups: %w", err)
	}
	theirs := map[string]fetch.SourceGroup{}
	for _, g := range listed {
		theirs[g.Name] = g
	}
	surveyed := p.SurveyedTopics()
	isReplaced := func(o kraft.GroupOffset) bool { return surveyed[o.Topic] != nil && !surveyed[o.Topic].InUse }
	var replaced []kraft.Group
	for i, g := range commits {
		found := &p.Survey.Groups[i]
		there, exists := theirs[g.Name]
		if !exists || found.Denied {
			continue
		}
		found.OtherType = g.Share != (there.Type == groups.TypeShare)
		if slices.ContainsFunc(g.Offsets, isReplaced) { // any other group is rightly at work on the target
			found.HasMembers = there.State != "Empty" && there.State != "Dead"
			replaced = append(replaced, g)
		}
	}
	pending, err := p.Cluster.PendingGroups(ctx, replaced)
	for i, g := range commits {
		p.Survey.Groups[i].Pending = slices.Contains(pending, g.Name)
	}
	return err
}
