package controller

import (
	"fmt"

	"kagami/cluster/racks"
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
	audited map[string][]messages.AuditChange // see [plan.audit]
}

// CommandRecordsMax limits the records of one command. They form one batch, which must fit into a
// 20 MiB bus message; a partition with three replicas takes 90 bytes.
const CommandRecordsMax = 200_000

func rejectCommand(err error) decision { return decision{outcome: messages.Outcome{Err: err}} }

// decide validates a command against the cluster metadata (img) and returns the records that
// implement it. It is deterministic for a given environment and has no side effects.
func decide(img *metadata.Image, cmd messages.Command, env environment) decision {
	p := &plan{img: img, env: env}
	p.run(cmd)
	if len(p.records) > CommandRecordsMax {
		p.fail(fmt.Errorf("%w: the request makes %d changes at once, at most %d are possible: split it",
			messages.ErrInvalidRequest, len(p.records), CommandRecordsMax))
	}
	if p.err != nil {
		return rejectCommand(p.err)
	}
	return decision{records: p.records, outcome: messages.Outcome{Items: p.items}, audited: p.audited}
}

func (p *plan) run(cmd messages.Command) {
	switch c := cmd.(type) {
	case messages.CreateTopics:
		p.createTopics(c)
	case messages.DeleteTopics:
		p.deleteTopics(c)
	case messages.CreatePartitions:
		p.createPartitions(c)
	case messages.AlterConfigs:
		p.alterConfigs(c)
	case messages.CreateMirror:
		p.runIfMirroringEnabled(func() error { return p.createMirror(c) })
	case messages.ApplyMirror:
		p.runIfMirroringEnabled(func() error { return p.applyMirror(c) })
	case messages.NoteInitialMirror:
		p.noteInitialMirror(c.Name)
	case messages.DeleteMirror:
		p.runIfMirroringEnabled(func() error { return p.deleteMirror(c) })
	case messages.StartMirrorTopics:
		p.runIfMirroringEnabled(func() error { return p.startTopics(c) })
	case messages.StopMirrorTopics:
		p.runIfMirroringEnabled(func() error { return p.stopTopics(c) })
	case messages.QuarantineTopics:
		p.runIfMirroringEnabled(func() error { return p.quarantineTopics(c) })
	case messages.PauseMirrorTopics:
		p.runIfMirroringEnabled(func() error { return p.pauseTopics(c) })
	case messages.ResumeMirrorTopics:
		p.runIfMirroringEnabled(func() error { return p.resumeTopics(c) })
	case messages.UpdateMirrorState:
		p.runIfMirroringEnabled(func() error { return p.updateMirrorState(c) })
	case messages.UpdateTopicStarts:
		p.updateTopicStarts(c)
	case messages.UpdateOldSources:
		p.updateOldSources(c)
	case messages.BumpLeaderEpochs:
		// Allowed even if mirroring is disabled, because crash recovery and failover need epoch bumps.
		p.fail(p.bumpEpochs(c))
	case messages.AllocateProducerIDs:
		p.fail(p.allocateProducerIDs(c))
	case messages.RegisterNode:
		p.fail(p.registerNode(c))
	case messages.UnregisterNode:
		p.fail(p.unregisterNode(c))
	case messages.PlaceLeaders:
		p.placeLeaders(c)
	case messages.AlterClientQuotas:
		p.alterQuotas(c)
	case messages.UpdateFeatures:
		p.updateFeatures(c)
	case messages.ElectLeaders:
		p.electLeaders(c)
	case messages.ReassignPartitions:
		p.reassign(c)
	case messages.AdvanceReassignments:
		p.advanceReassignments(c)
	case messages.CreateACLs:
		p.createACLs(c)
	case messages.DeleteACLs:
		p.deleteACLs(c)
	case messages.FollowACLs:
		p.runIfMirroringEnabled(func() error { return p.applyACLSync(c) })
	case messages.FollowSettings:
		p.runIfMirroringEnabled(func() error { return p.applySettingSync(c) })
	case messages.AlterScram:
		p.alterScram(c)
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
		p.runIfMirroringEnabled(func() error { return p.mirrorReturned(c) })
	case messages.StartTarget:
		p.runIfMirroringEnabled(func() error { return p.startTarget(c) })
	case messages.ChangeTarget:
		p.fail(p.changeTarget(c))
	case messages.ReverseMirror:
		p.runIfMirroringEnabled(func() error { return p.reverseMirror(c) })
	case messages.UndoFailover:
		p.runIfMirroringEnabled(func() error { return p.undoFailover(c) })
	case messages.ReclaimTopics:
		p.fail(p.reclaimTopics(c))
	default:
		p.runAuditCommand(cmd)
	}
}

// runAuditCommand is the part of [plan.run] for the audit trail.
func (p *plan) runAuditCommand(cmd messages.Command) {
	switch c := cmd.(type) {
	case messages.RecordAuditEvents:
		p.fail(p.recordAuditEvents(c))
	case messages.ReleaseAuditEvents:
		p.addRecords(metadata.ReleaseEventsRecord(c.Mirror, c.Through))
	default:
		p.fail(invariant.Violated("controller got command %T", cmd))
	}
}

// plan accumulates the records and per-item results of one command.
type plan struct {
	img     *metadata.Image
	env     environment
	records []metadata.Record
	items   []messages.Item
	err     error
	audited map[string][]messages.AuditChange // by mirror

	newTopics map[string]struct{}           // names of the topics that this command creates
	newIDs    map[messages.TopicID]struct{} // ids of the topics that this command creates
	// collisionKeys maps each topic name with '.' replaced by '_' to the real name, to find names
	// that would collide in metrics. It is built on first use.
	collisionKeys map[string]string
	broker        *config.Values
	// Partitions in the cluster and in this command, without internal topics; counted on first use.
	partitions int
	nodes      *racks.Layout // built on first use
	// Leader counts per node, including partitions that this command creates; built on first use.
	loads *leaderLoads
	// followers has the result of followerCounts for the topic that was placed last.
	followers map[string]map[messages.NodeID]int
}

func (p *plan) fail(err error) {
	if err != nil && p.err == nil {
		p.err = err
	}
}

func (p *plan) addRecords(r ...metadata.Record) { p.records = append(p.records, r...) }

func (p *plan) addResult(name string, err error) {
	p.items = append(p.items, messages.Item{Name: name, Err: err})
}

// runIfMirroringEnabled runs f if the mirroring feature is enabled.
func (p *plan) runIfMirroringEnabled(f func() error) {
	if err := p.checkMirroringEnabled(); err != nil {
		p.fail(err)
		return
	}
	p.fail(f())
}

func (p *plan) checkMirroringEnabled() error {
	if p.img.MirrorVersion() < 1 {
		return fmt.Errorf("%w: mirroring is off: feature %s is 0",
			messages.ErrUnsupportedVersion, metadata.MirrorVersionFeature)
	}
	return nil
}

// settings returns the effective settings of the controller's node.
func (p *plan) settings() config.Values {
	if p.broker == nil {
		v := config.BrokerValues(p.img.BrokerConfig(p.env.node), p.env.static)
		p.broker = &v
	}
	return *p.broker
}

func (p *plan) setConfig(typ messages.ResourceType, resource, key string, value *string) {
	p.addRecords(metadata.ConfigRecord(typ, resource, key, value))
}
