package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// settingChunkSize is the maximum number of settings per command. It keeps a command within the bus's
// message size limit, even if every character is escaped.
const settingChunkSize = 400

// accessSync holds what the syncs of ACLs, users, quotas and group configs share between runs.
type accessSync struct {
	static  map[string]string // the settings in the node's file
	secrets *secrets.Ring
	inUse   func(ctx context.Context, patterns []messages.ACL) (InUse, error)

	// comparing is set while the first comparison of users with a source that uses SASL is under way.
	comparing, compared atomic.Bool
	users               atomic.Pointer[SourceUsers]
	credentials         atomic.Pointer[target.CredentialReader] // nil while a sync uses it
}

// checkApproved fails while a mirror may not change who can do what on this cluster.
func checkApproved(mi *metadata.Mirror) error {
	if err := config.CheckApproved(mi.Configs); err != nil {
		return fmt.Errorf("%w (%s): %w", messages.ErrPolicyViolation, config.MirrorACLBlockedBy, err)
	}
	return nil
}

func (s *syncer) syncQuotas(ctx context.Context, _ []*metadata.Topic) error {
	mi := s.host.Image().Mirror(s.mirror)
	if mi == nil || !config.MirrorValues(mi.Configs).Bool(config.MirrorQuotasImport) {
		s.findings.Set(SyncQuotas.String())
		return nil
	}
	quotas, err := s.source.Quotas(ctx)
	var notes []protection.Finding
	switch {
	case fetch.IsConnection(err):
		return err
	case errors.Is(err, fetch.ErrUnsupported):
		err = nil
	case err != nil:
		notes, err = unreadable("client quotas are not copied", err, "grant DESCRIBE_CONFIGS on the source cluster, or set "+config.MirrorQuotasImport+"=false"), nil
	default:
		notes, err = s.copySettings(ctx, quotas, func(k messages.Setting) bool { return k.Kind == messages.SettingQuota })
	}
	s.findings.Set(SyncQuotas.String(), notes...)
	return err
}

func (s *syncer) syncGroupConfigs(ctx context.Context, _ []*metadata.Topic) error {
	image := s.host.Image()
	mi := image.Mirror(s.mirror)
	if mi == nil {
		return nil
	}
	include, exclude, err := groupPatterns(mi)
	if err != nil {
		return err
	}
	names, listErr := s.source.ConfiguredGroups(ctx) // after an error, continue with the groups that are known
	for _, k := range image.SettingsOf(s.mirror) {
		if k.Kind == messages.SettingGroupConfig {
			names = append(names, k.Name)
		}
	}
	selected := func(group string) bool { return include.Match(group) && !exclude.Match(group) }
	slices.Sort(names)
	configs, unread, err := s.source.GroupConfigs(ctx, slices.DeleteFunc(slices.Compact(names), func(group string) bool { return !selected(group) }))
	if err != nil {
		return err
	}
	notes, err := s.copySettings(ctx, configs, func(k messages.Setting) bool {
		return k.Kind == messages.SettingGroupConfig && selected(k.Name) && !unread[k.Name]
	})
	if len(unread) > 0 {
		notes = append(notes, protection.Finding{
			Kind: findingUnreadable, Groups: slices.Sorted(maps.Keys(unread)),
			Text: "group configs are not copied, because the source does not return them; grant DESCRIBE_CONFIGS on the source's groups",
		})
	}
	s.findings.Set(SyncGroupConfigs.String(), notes...)
	return errors.Join(listErr, err)
}

// copySettings makes this cluster's settings follow the source's, and returns notes about those that do
// not. read selects the settings whose absence from source means that the source has deleted them.
func (s *syncer) copySettings(ctx context.Context, source fetch.Settings, read func(messages.Setting) bool) ([]protection.Finding, error) {
	image := s.host.Image()
	mi := image.Mirror(s.mirror)
	if mi == nil {
		return nil, nil
	}
	changes, skipped := planSettings(image, s.access, s.mirror, source, read)
	if len(changes) == 0 {
		return settingNotes(skipped), nil
	}
	if err := checkApproved(mi); err != nil {
		return nil, err
	}
	moved := newMoved(image, s.access.static)
	var groups []messages.ACL
	for _, c := range changes {
		if c.Setting.Kind == messages.SettingGroupConfig {
			groups = append(groups, messages.ACL{Type: messages.ACLGroup, Pattern: messages.ACLLiteral, Name: c.Setting.Name})
		}
	}
	moved.lookUp(ctx, s.access, groups)
	if moved.inUseErr != nil {
		return nil, moved.inUseErr
	}
	changes = slices.DeleteFunc(changes, func(c messages.SettingChange) bool {
		value, exists := image.Setting(s.access.secrets, c.Setting)
		held := moved.controls(c.Setting, exists) && (c.Gone || !exists || !value.Equal(c.Value))
		if held {
			skipped[c.Setting] = errMoved
		}
		return held
	})
	err := s.submitSettings(ctx, changes, moved.digest, skipped)
	return settingNotes(skipped), err
}

var errMoved = errors.New("its application may have moved here; if the source's change applies here too, make it here")

// planSettings returns the changes that a mirror must make, and why it skips some of the source's settings.
func planSettings(image *metadata.Image, a *accessSync, mirror string, source fetch.Settings, read func(messages.Setting) bool) (changes []messages.SettingChange, skipped map[messages.Setting]error) {
	skipped = map[messages.Setting]error{}
	var local map[string]string
	for _, k := range slices.SortedFunc(maps.Keys(source), messages.Setting.Compare) {
		c := messages.SettingChange{Setting: k, Value: source[k]}
		if _, changed, _ := image.FollowSetting(a.secrets, mirror, c); !changed {
			continue
		}
		if k.Kind == messages.SettingCredential && local == nil {
			local = image.LocalUsers(mirror, a.static)
		}
		switch err := c.Check(); {
		case err != nil:
			skipped[k] = err
		case k.Kind == messages.SettingGroupConfig && config.Group().Lookup(k.Key) == nil:
			skipped[k] = errors.New("this cluster does not support it")
		case k.Kind == messages.SettingCredential && local[k.Name] != "":
			skipped[k] = fmt.Errorf("the user %s; set the password here, or add the user to %s", local[k.Name], config.MirrorUsersExclude)
		default:
			changes = append(changes, c)
		}
	}
	for _, k := range image.SettingsOf(mirror) {
		if _, ok := source[k]; !ok && read(k) {
			changes = append(changes, messages.SettingChange{Setting: k, Gone: true})
		}
	}
	return changes, skipped
}

// submitSettings adds the changes that the controller rejects to skipped.
func (s *syncer) submitSettings(ctx context.Context, changes []messages.SettingChange, failedOver uint64, skipped map[messages.Setting]error) error {
	if len(changes) == 0 {
		return nil
	}
	if err := s.checkSourceReachable(ctx, syncTaskTimeout); err != nil { // verify that the settings came from the expected cluster
		return err
	}
	var errs []error
	for part := range slices.Chunk(changes, settingChunkSize) {
		out := s.host.Submit(ctx, s.who, messages.FollowSettings{Mirror: s.mirror, Changes: part, Expect: s.connection, FailedOver: failedOver})
		errs = append(errs, out.Err)
		var applied []string
		for i, item := range out.Items {
			if item.Err != nil {
				skipped[part[i].Setting] = item.Err
			} else {
				applied = append(applied, part[i].Setting.String())
			}
		}
		if len(applied) > 0 {
			s.log.Info("synced settings from the source", zap.Int("count", len(applied)), zap.Strings("settings", applied[:min(len(applied), cycleNamesShown)]))
		}
	}
	return errors.Join(errs...)
}
