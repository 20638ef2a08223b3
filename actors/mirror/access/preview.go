package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror/syncrun"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

const (
	previewTimeout = 17 * time.Second
	// previewImportTimeout keeps unreachable controllers from using up previewTimeout.
	previewImportTimeout = 8 * time.Second
)

// PreviewOptions describes the cluster and the topics of a [Preview].
type PreviewOptions struct {
	Image      *metadata.Image // must contain the mirror
	Static     map[string]string
	Secrets    *secrets.Ring
	Authorizes bool     // this cluster has an authorizer
	Topics     []string // sorted
}

// Preview returns the findings that a mirror would have after a sync of the topics, and changes nothing. It runs a pass
// against a private copy of the metadata. Of run it needs Mirror, Clock, Source and Login. If some task fails, it
// returns the other tasks' findings along with the error.
func Preview(ctx context.Context, run syncrun.Run, options PreviewOptions) ([]protection.Finding, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, previewTimeout, messages.ErrTimedOut)
	defer cancel()
	host := &previewHost{image: options.Image, ring: options.Secrets}
	mi := host.image.Mirror(run.Mirror)
	if mi == nil {
		return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, run.Mirror)
	}
	cluster, err := run.Source.Topics(ctx, []string{})
	if err != nil {
		return nil, err
	}
	if err := host.start(run.Mirror, cluster.ID, options.Topics); err != nil {
		return nil, err
	}
	run.Shared = &syncrun.Shared{Mirror: run.Mirror, Node: run.Node, Host: host, Clock: run.Clock}
	run.Connection = actors.ConnectionConfigs(mi.Configs)
	run.ClusterID = cluster.ID
	run.Brokers = cluster.Brokers
	run.Log = zap.NewNop()
	state := NewSync(options.Static, options.Secrets, func(context.Context, []messages.ACL) (InUse, error) {
		return InUse{}, nil
	})
	state.importTimeout = previewImportTimeout
	pass := state.Begin(run, options.Authorizes)
	err = errors.Join(pass.SyncACLs(ctx), pass.SyncUsers(ctx), pass.SyncQuotas(ctx), pass.SyncGroupConfigs(ctx),
		pass.CheckSettings(ctx))
	return slices.Concat(run.Findings.List(), state.Findings(host.image, run.Mirror)), err
}

// previewHost applies a pass's commands to a private image. It stores only what findings depend on, which leaves out
// quotas and group configs.
type previewHost struct {
	image *metadata.Image
	ring  *secrets.Ring
}

func (h *previewHost) Image() *metadata.Image { return h.image }

func (h *previewHost) Coordinates(string) bool { return true }

// start gives a mirror its source's ID and the topics, except those that it has stopped or that another mirror copies.
func (h *previewHost) start(mirror, source string, topics []string) error {
	member := messages.FormatMirrorName(mirror, messages.DesiredActive)
	records := []metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, mirror, config.MirrorSourceClusterID, &source),
	}
	for _, name := range topics {
		t := h.image.Topic(name)
		if t == nil {
			records = append(records, &wire.TopicRecord{Name: name, TopicID: messages.NewTopicID(), CreatedAt: -1})
		}
		if t == nil || (!t.IsMirrored() && t.Mirror != mirror) {
			records = append(records,
				metadata.ConfigRecord(messages.ResourceTopic, name, messages.MirrorNameConfig, &member))
		}
	}
	return h.apply(records)
}

func (h *previewHost) Submit(_ context.Context, _ messages.Requester, cmd messages.Command) messages.Outcome {
	var records []metadata.Record
	switch c := cmd.(type) {
	case messages.FollowACLs:
		records = h.image.DeletionsRecords(c.Mirror, c.Deletions)
		for _, change := range c.Changes {
			if record := h.image.FollowACL(c.Mirror, change, messages.NewTopicID); record != nil {
				records = append(records, record)
			}
		}
	case messages.FollowSettings:
		records = h.image.DeletionsRecords(c.Mirror, c.Deletions)
		for _, change := range c.Changes {
			records = append(records, h.credentialRecords(c.Mirror, change)...)
		}
	case messages.UpdateMirrorState:
		state := h.image.Mirror(c.Mirror).State
		state.SourceAutoCreates = *c.SourceAutoCreates
		records = append(records, metadata.MirrorStateRecord(c.Mirror, state))
	default:
		return messages.Outcome{Err: fmt.Errorf("%w: %T in a preview", messages.ErrInvalidRequest, cmd)}
	}
	return messages.Outcome{Err: h.apply(records)}
}

func (h *previewHost) credentialRecords(mirror string, c messages.SettingChange) []metadata.Record {
	record, write := h.image.FollowSetting(h.ring, mirror, c)
	if c.Setting.Kind != messages.SettingCredential || record == nil {
		return nil
	}
	user := metadata.ScramUser{Name: c.Setting.Name, Mechanism: c.Setting.Mechanism}
	records := []metadata.Record{record}
	switch {
	case !write:
		return records
	case c.Gone:
		return append(records, metadata.RemoveScramRecord(user))
	default:
		return append(records, metadata.ScramRecord(user, c.Value.Credential))
	}
}

func (h *previewHost) apply(records []metadata.Record) error {
	delta, err := h.image.Apply(h.image.Offset()+1, records)
	if err == nil {
		h.image = delta.New
	}
	return err
}
