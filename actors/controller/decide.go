package controller

import (
	"fmt"
	"sync"

	"kagami/internal/config"
	"kagami/internal/invariant"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// environment holds what the decide function needs besides the cluster metadata and the command.
type environment struct {
	node   messages.NodeID
	live   []messages.NodeID       // nodes to which replicas may be assigned
	static map[string]string       // settings from the node's config file
	newID  func() messages.TopicID // returns a random id
	// secrets decrypts sensitive values in the metadata. New records are encrypted later, by
	// encryptSecrets.
	secrets *secrets.Ring

	// These are only for the audit trail.
	who       messages.Requester
	nowMillis int64
}

// decision is the result of a command: the records to write as one atomic batch, if any, and the
// outcome, whose offset is not set yet.
type decision struct {
	records []metadata.Record
	outcome messages.Outcome
}

// CommandRecordsMax limits the records of one command. They form one batch, which must fit into a
// 20 MiB bus message; a partition with three replicas takes 90 bytes.
const CommandRecordsMax = 200_000

func rejectCommand(err error) decision { return decision{outcome: messages.Outcome{Err: err}} }

// decide validates a command against the cluster metadata (img) and returns the records that
// implement it. It is deterministic for a given environment and has no side effects.
func decide(img *metadata.Image, cmd messages.Command, env environment) decision {
	p := newPlan(img, env)
	p.run(cmd)
	if len(p.records) > CommandRecordsMax {
		p.fail(fmt.Errorf("%w: the request makes %d changes at once, at most %d are possible: split it",
			messages.ErrInvalidRequest, len(p.records), CommandRecordsMax))
	}
	if p.err != nil {
		return rejectCommand(p.err)
	}
	return decision{records: p.records, outcome: messages.Outcome{Items: p.items}}
}

// plan passes one command to the planner of its subject. No planner refers back to it.
type plan struct {
	*draft
	env environment

	topics     *topicPlanner
	partitions *partitionPlanner
	cluster    *clusterPlanner
	configs    *configPlanner
	acls       *aclPlanner
	clients    *clientPlanner
	mirrors    *mirrorPlanner
	starts     *startPlanner
	stops      *stopPlanner
	quarantine *quarantinePlanner
	targets    *targetPlanner
	reversals  *reversalPlanner
}

// newPlan gives each planner the parts of the environment and the other planners that it needs.
func newPlan(img *metadata.Image, env environment) *plan {
	out := &draft{img: img}
	// These are the effective settings of the controller's node, which most commands do not read.
	settings := sync.OnceValue(func() config.Values {
		return config.BrokerValues(img.BrokerConfig(env.node), env.static)
	})
	assigner := &replicaAssigner{img: img, live: env.live, settings: settings}
	topics := &topicPlanner{draft: out, newID: env.newID, assigner: assigner}
	configs := &configPlanner{draft: out, secrets: env.secrets, settings: settings}
	return &plan{
		draft:      out,
		env:        env,
		topics:     topics,
		partitions: &partitionPlanner{draft: out, live: env.live, settings: settings},
		cluster:    &clusterPlanner{draft: out, node: env.node, live: env.live, newID: env.newID},
		configs:    configs,
		acls:       &aclPlanner{draft: out, newID: env.newID},
		clients:    &clientPlanner{draft: out, secrets: env.secrets, static: env.static, configs: configs},
		mirrors:    &mirrorPlanner{draft: out, secrets: env.secrets, configs: configs, topics: topics},
		starts:     &startPlanner{draft: out, topics: topics},
		stops:      &stopPlanner{draft: out, settings: settings},
		quarantine: &quarantinePlanner{draft: out, settings: settings},
		targets:    &targetPlanner{draft: out},
		reversals:  &reversalPlanner{draft: out, configs: configs},
	}
}

func (p *plan) run(cmd messages.Command) {
	switch c := cmd.(type) {
	case messages.CreateTopics:
		p.topics.createTopics(c)
	case messages.DeleteTopics:
		p.topics.deleteTopics(c)
	case messages.CreatePartitions:
		p.topics.createPartitions(c)
	case messages.AlterConfigs:
		p.configs.alterConfigs(c)
	case messages.CreateMirror:
		p.runIfMirroringEnabled(func() error { return p.mirrors.createMirror(c) })
	case messages.ApplyMirror:
		p.runIfMirroringEnabled(func() error { return p.mirrors.applyMirror(c) })
	case messages.NoteInitialMirror:
		p.mirrors.noteInitialMirror(c.Name)
	case messages.DeleteMirror:
		p.runIfMirroringEnabled(func() error { return p.mirrors.deleteMirror(c) })
	case messages.StartMirrorTopics:
		p.runIfMirroringEnabled(func() error { return p.starts.startTopics(c) })
	case messages.StopMirrorTopics:
		p.runIfMirroringEnabled(func() error { return p.stops.stopTopics(c) })
	case messages.QuarantineTopics:
		p.runIfMirroringEnabled(func() error { return p.quarantine.quarantineTopics(c) })
	case messages.PauseMirrorTopics:
		p.runIfMirroringEnabled(func() error { return pauseTopics(p.draft, c) })
	case messages.ResumeMirrorTopics:
		p.runIfMirroringEnabled(func() error { return resumeTopics(p.draft, c) })
	case messages.UpdateMirrorState:
		p.runIfMirroringEnabled(func() error { return p.mirrors.updateMirrorState(c) })
	case messages.UpdateTopicStarts:
		p.starts.updateTopicStarts(c)
	case messages.UpdateOldSources:
		p.stops.updateOldSources(c)
	case messages.AddRewoundGroups:
		p.stops.addRewoundGroups(c)
	case messages.BumpLeaderEpochs:
		// Allowed even if mirroring is disabled, because crash recovery and failover need epoch bumps.
		p.partitions.bumpEpochs(c)
	case messages.AllocateProducerIDs:
		p.fail(p.cluster.allocateProducerIDs(c))
	case messages.RegisterNode:
		p.fail(p.cluster.registerNode(c))
	case messages.UnregisterNode:
		p.fail(p.cluster.unregisterNode(c))
	case messages.PlaceLeaders:
		p.partitions.placeLeaders(c)
	case messages.AlterClientQuotas:
		p.clients.alterQuotas(c)
	case messages.UpdateFeatures:
		p.cluster.updateFeatures(c)
	case messages.ElectLeaders:
		p.partitions.electLeaders(c)
	case messages.ReassignPartitions:
		p.partitions.reassign(c)
	case messages.AdvanceReassignments:
		p.partitions.advanceReassignments(c)
	case messages.CreateACLs:
		p.acls.createACLs(c)
	case messages.DeleteACLs:
		p.acls.deleteACLs(c)
	case messages.FollowACLs:
		p.runIfMirroringEnabled(func() error { return p.acls.applyACLSync(c) })
	case messages.FollowSettings:
		p.runIfMirroringEnabled(func() error { return p.clients.applySettingSync(c) })
	case messages.AlterScram:
		p.clients.alterScram(c)
	case messages.ResealSecrets:
		p.addRecords(p.img.Reseal(p.env.secrets)...)
	default:
		p.runGuestCommand(cmd)
	}
}

// runGuestCommand is the part of [plan.run] for standing targets and returns.
func (p *plan) runGuestCommand(cmd messages.Command) {
	switch c := cmd.(type) {
	case messages.MirrorReturned:
		p.runIfMirroringEnabled(func() error { return p.reversals.mirrorReturned(c) })
	case messages.StartTarget:
		p.runIfMirroringEnabled(func() error { return p.targets.startTarget(c) })
	case messages.ChangeTarget:
		p.fail(p.targets.changeTarget(c))
	case messages.ReverseMirror:
		p.runIfMirroringEnabled(func() error { return p.reversals.reverseMirror(c) })
	case messages.UndoFailover:
		p.runIfMirroringEnabled(func() error { return p.starts.undoFailover(c) })
	case messages.ReclaimTopics:
		p.fail(p.targets.reclaimTopics(c))
	default:
		p.runAuditCommand(cmd)
	}
}

// runAuditCommand is the part of [plan.run] for the audit trail.
func (p *plan) runAuditCommand(cmd messages.Command) {
	switch c := cmd.(type) {
	case messages.RecordAuditEvents:
		p.fail(recordAuditEvents(p.draft, c, p.env.nowMillis))
	case messages.ReleaseAuditEvents:
		p.addRecords(metadata.ReleaseEventsRecord(c.Mirror, c.Through))
	default:
		p.fail(invariant.Violated("controller got command %T", cmd))
	}
}

// runIfMirroringEnabled runs f if the mirroring feature is enabled.
func (p *plan) runIfMirroringEnabled(f func() error) {
	if err := checkMirroringEnabled(p.img); err != nil {
		p.fail(err)
		return
	}
	p.fail(f())
}

func checkMirroringEnabled(img *metadata.Image) error {
	if img.MirrorVersion() < 1 {
		return fmt.Errorf("%w: mirroring is off: feature %s is 0",
			messages.ErrUnsupportedVersion, metadata.MirrorVersionFeature)
	}
	return nil
}
