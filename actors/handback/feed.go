package handback

import (
	"context"
	"sync"

	"kagami/actors"
	"kagami/actors/target"
	"kagami/fsm/feed"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// feedJob presents a handback to its feed. It implements [target.Job].
type feedJob struct {
	run *run

	mu     sync.Mutex
	from   *metadata.Handback
	target *metadata.Target // derived from that
}

// Stored implements [target.Job].
func (j *feedJob) Stored(image *metadata.Image) *metadata.Target {
	h := j.run.storedIn(image)
	j.mu.Lock()
	defer j.mu.Unlock()
	if h != j.from {
		j.from, j.target = h, asTarget(h)
	}
	return j.target
}

// asTarget returns a target that has adopted the handback's topics. It is fed while the guest must lead, and is being removed
// afterwards. It has no topics until they are locked.
func asTarget(h *metadata.Handback) *metadata.Target {
	t := &metadata.Target{Partitions: map[messages.TopicPartition]messages.TargetPartition{}, Target: messages.Target{
		Mirror: h.Mirror, ID: h.ID, Phase: messages.TargetFeeding, Principal: h.Principal, ThrottleBytes: h.ThrottleBytes,
		Address: h.Target, ClusterID: h.TargetClusterID, Controllers: h.Controllers, Guest: h.Guest,
	}}
	switch h.Phase {
	case messages.HandbackPreparing:
		return t
	case messages.HandbackCopying, messages.HandbackVerifying:
	case messages.HandbackDraining:
		t.ThrottleBytes = 0
	case messages.HandbackReleasing, messages.HandbackAborting:
		t.Phase, t.ThrottleBytes = messages.TargetRemoving, 0
	case messages.HandbackFinished, messages.HandbackAborted:
		t.Phase = messages.TargetRemoved
	}
	for _, topic := range h.Topics {
		t.Topics, t.Adopted = append(t.Topics, messages.TargetTopic{Name: topic.Name, TargetID: topic.TargetID}), append(t.Adopted, adoptedTopic(topic))
	}
	for tp, p := range h.Partitions {
		t.Partitions[tp] = p.TargetPartition
	}
	return t
}

func adoptedTopic(t messages.HandbackTopic) messages.AdoptedTopic {
	return messages.AdoptedTopic{
		Name: t.Name, TargetID: t.TargetID, Compacted: t.Compacted, HandedBack: true, Rewound: t.Rewound,
		FedEpochs: t.MirroredEpochs, CopiedEnds: t.CopiedEnds,
	}
}

// localTopic has only the configs that decide what the target keeps of its records.
func localTopic(image *metadata.Image, t messages.HandbackTopic) feed.LocalTopic {
	local := feed.LocalTopic{PlannedTopic: messages.PlannedTopic{Name: t.Name, Partitions: t.Partitions}, MinISR: t.MinISR}
	if now := image.Topic(t.Name); now != nil { // it can be deleted once the handback has ended
		local.SourceID = now.SourceID()
		local.StartOffsets = now.StartOffsets()
	}
	switch {
	case t.Compacted:
		local.Configs = map[string]string{config.CleanupPolicy: "compact"}
	case t.Interim[config.RetentionMs] != "" || t.Interim[config.RetentionBytes] != "": // the target gets back what it has deleted
		local.Configs = map[string]string{config.RetentionMs: "-1", config.RetentionBytes: "-1"}
	}
	return local
}

// Topics implements [target.Job].
func (j *feedJob) Topics(image *metadata.Image) (topics []feed.LocalTopic, _ error) {
	if h := j.run.storedIn(image); h.Phase != messages.HandbackPreparing {
		for _, t := range h.Topics {
			topics = append(topics, localTopic(image, t))
		}
	}
	return topics, nil
}

// ReadLogs implements [target.Job]. The partitions are served up to their log ends.
func (j *feedJob) ReadLogs(ctx context.Context, earlier *feed.Logs) *feed.Logs {
	r, h := j.run, j.run.handback()
	now := &feed.Logs{Began: r.Clock.Now(), Of: make(map[messages.TopicPartition]feed.Log, len(r.partitions))}
	for i, res := range target.ReadLogs(ctx, r.Service.Service, r.partitions) {
		tp := r.partitions[i]
		log, known := earlier.Of[tp]
		if res.Err == nil {
			log.LocalLog, log.Limit, log.CompleteAt = res.Value, res.Value.End, now.Began.UnixMilli()
		}
		log.Err, log.Trusted = res.Err, max(h.Partitions[tp].CopyFrom, h.Partitions[tp].VerifiedTo)
		log.Verifies = h.Phase == messages.HandbackVerifying || h.Phase == messages.HandbackDraining
		if known || res.Err == nil {
			now.Of[tp] = log
		}
	}
	return now
}

// Store implements [target.Job]. The feed of a handback stores only lineages.
func (j *feedJob) Store(ctx context.Context, c messages.ChangeTarget) messages.Outcome {
	actors.FaultPoint("handback", "lineage", "before")
	defer actors.FaultPoint("handback", "lineage", "after")
	return j.run.change(ctx, messages.ChangeHandback{Lineages: c.Partitions})
}
