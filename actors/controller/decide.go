package controller

import (
	"fmt"

	"kagami/internal/config"
	"kagami/internal/invariant"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// controllerEnv is what the core knows beside the image and the command.
type controllerEnv struct {
	node   messages.NodeID         // the controller's own node
	live   []messages.NodeID       // nodes that may get replicas
	static map[string]string       // settings of the node's file
	newID  func() messages.TopicID // random source
	// secrets opens what the log has encrypted; records of a decision have it in clear.
	secrets *secrets.Ring
}

// decision is what a command leads to: records that are written as one atomic
// batch (none: nothing changes) and the answer, without its offset.
type decision struct {
	records []metadata.Record
	outcome messages.Outcome
}

// CommandRecordsMax bounds a command: its records are one batch of the metadata
// log, and a batch must fit a message of the bus (20 MiB; a partition with three
// replicas takes 90 bytes).
const CommandRecordsMax = 200_000

// refuse is the decision that refuses the whole command.
func refuse(err error) decision { return decision{outcome: messages.Outcome{Err: err}} }

// decide is the controller's pure core: the same image, command and environment
// give the same records. It changes nothing and asks nobody.
func decide(img *metadata.Image, cmd messages.Command, env controllerEnv) decision {
	p := &plan{img: img, env: env}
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
		p.mirrorRequest(func() error { return p.createMirror(c) })
	case messages.DeleteMirror:
		p.mirrorRequest(func() error { return p.deleteMirror(c) })
	case messages.StartMirrorTopics:
		p.mirrorRequest(func() error { return p.startTopics(c) })
	case messages.StopMirrorTopics:
		p.mirrorRequest(func() error { return p.stopTopics(c) })
	case messages.PauseMirrorTopics:
		p.mirrorRequest(func() error { return p.pauseTopics(c) })
	case messages.ResumeMirrorTopics:
		p.mirrorRequest(func() error { return p.resumeTopics(c) })
	case messages.BumpLeaderEpochs:
		p.fail(p.bumpEpochs(c)) // also with mirror.version=0: crash recovery and a stop in progress need it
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
	case messages.CreateACLs:
		p.createACLs(c)
	case messages.DeleteACLs:
		p.deleteACLs(c)
	case messages.FollowACLs:
		p.mirrorRequest(func() error { return p.followACLs(c) })
	case messages.AlterScram:
		p.alterScram(c)
	case messages.ResealSecrets:
		p.add(img.Reseal(env.secrets)...)
	default:
		return refuse(invariant.Violated("controller got command %T", cmd))
	}
	if len(p.records) > CommandRecordsMax {
		p.fail(fmt.Errorf("%w: the request makes %d changes at once, at most %d are possible: split it", messages.ErrInvalidRequest, len(p.records), CommandRecordsMax))
	}
	if p.err != nil {
		return refuse(p.err)
	}
	return decision{records: p.records, outcome: messages.Outcome{Items: p.items}}
}

// plan gathers records and items while a command is decided.
type plan struct {
	img     *metadata.Image
	env     controllerEnv
	records []metadata.Record
	items   []messages.Item
	err     error

	newTopics map[string]struct{}           // created or named by this command
	newIDs    map[messages.TopicID]struct{} // used by topics of this command
	squashed  map[string]string             // names with '.' as '_' -> a topic that has it; built on first use
	broker    *config.Values
	loads     *leaderLoads // with what this command has placed; built on first use
}

func (p *plan) fail(err error) {
	if err != nil && p.err == nil {
		p.err = err
	}
}

func (p *plan) add(r ...metadata.Record) { p.records = append(p.records, r...) }

func (p *plan) item(name string, err error) {
	p.items = append(p.items, messages.Item{Name: name, Err: err})
}

// mirrorRequest is the feature check in front of every mirror request.
func (p *plan) mirrorRequest(f func() error) {
	if err := p.mirroringOn(); err != nil {
		p.fail(err)
		return
	}
	p.fail(f())
}

func (p *plan) mirroringOn() error {
	if p.img.MirrorVersion() < 1 {
		return fmt.Errorf("%w: mirroring is off: feature %s is 0", messages.ErrUnsupportedVersion, metadata.MirrorVersionFeature)
	}
	return nil
}

// settings are the controller node's effective settings.
func (p *plan) settings() config.Values {
	if p.broker == nil {
		v := config.BrokerValues(p.img.BrokerConfig(p.env.node), p.env.static)
		p.broker = &v
	}
	return *p.broker
}

func (p *plan) setConfig(typ messages.ResourceType, resource, key string, value *string) {
	p.add(metadata.ConfigRecord(typ, resource, key, value))
}
