package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// settingChunkSize is the maximum number of settings per command. It keeps a command within the bus's
// message size limit, even if every character is escaped.
const settingChunkSize = 400

// settingsShown is the maximum number of settings in a log line.
const settingsShown = 20

// checkApproved fails while a mirror may not change who can do what on this cluster.
func checkApproved(mi *metadata.Mirror) error {
	if err := config.CheckApproved(mi.Configs); err != nil {
		return fmt.Errorf("%w (%s): %w", messages.ErrPolicyViolation, config.MirrorACLBlockedBy, err)
	}
	return nil
}

// SyncQuotas copies the source's client quotas, unless the operator has disabled that.
func (s *Pass) SyncQuotas(ctx context.Context) error {
	mi := s.Host.Image().Mirror(s.Mirror)
	if mi == nil || !config.MirrorValues(mi.Configs).Bool(config.MirrorQuotasImport) {
		s.Findings.Set(syncrun.Quotas.String())
		return nil
	}
	quotas, err := s.Source.Quotas(ctx)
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
	s.Findings.Set(syncrun.Quotas.String(), notes...)
	return err
}

// SyncGroupConfigs copies the configs of the groups that the mirror selects.
func (s *Pass) SyncGroupConfigs(ctx context.Context) error {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if mi == nil {
		return nil
	}
	include, exclude, err := syncrun.GroupPatterns(mi)
	if err != nil {
		return err
	}
	names, listErr := s.Source.ConfiguredGroups(ctx) // after an error, continue with the groups that are known
	for _, k := range image.SettingsOf(s.Mirror) {
		if k.Kind == messages.SettingGroupConfig {
			names = append(names, k.Name)
		}
	}
	selected := func(group string) bool { return include.Match(group) && !exclude.Match(group) }
	slices.Sort(names)
	configs, unread, err := s.Source.GroupConfigs(ctx, slices.DeleteFunc(slices.Compact(names), func(group string) bool { return !selected(group) }))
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
	s.Findings.Set(syncrun.GroupConfigs.String(), notes...)
	return errors.Join(listErr, err)
}

// copySettings makes this cluster's settings follow the source's, and returns notes about those that do
// not. read selects the settings whose absence from source means that the source has deleted them.
func (s *Pass) copySettings(ctx context.Context, source fetch.Settings, read func(messages.Setting) bool) ([]protection.Finding, error) {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if mi == nil {
		return nil, nil
	}
	changes, skipped := planSettings(image, s.state, s.Mirror, source, read)
	if len(changes) == 0 {
		return settingNotes(skipped), nil
	}
	if err := checkApproved(mi); err != nil {
		return nil, err
	}
	moved := newMoved(image, s.state.static)
	var groups []messages.ACL
	for _, c := range changes {
		if c.Setting.Kind == messages.SettingGroupConfig {
			groups = append(groups, messages.ACL{Type: messages.ACLGroup, Pattern: messages.ACLLiteral, Name: c.Setting.Name})
		}
	}
	moved.lookUp(ctx, s.state, groups)
	if moved.inUseErr != nil {
		return nil, moved.inUseErr
	}
	changes = slices.DeleteFunc(changes, func(c messages.SettingChange) bool {
		value, exists := image.Setting(s.state.secrets, c.Setting)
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
func planSettings(image *metadata.Image, a *Sync, mirror string, source fetch.Settings, read func(messages.Setting) bool) (changes []messages.SettingChange, skipped map[messages.Setting]error) {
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
func (s *Pass) submitSettings(ctx context.Context, changes []messages.SettingChange, failedOver uint64, skipped map[messages.Setting]error) error {
	if len(changes) == 0 {
		return nil
	}
	if err := s.CheckSourceReachable(ctx, syncrun.TaskTimeout); err != nil { // verify that the settings came from the expected cluster
		return err
	}
	var errs []error
	for part := range slices.Chunk(changes, settingChunkSize) {
		out := s.Host.Submit(ctx, s.Who, messages.FollowSettings{Mirror: s.Mirror, Changes: part, Expect: s.Connection, FailedOver: failedOver})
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
			s.Log.Info("synced settings from the source", zap.Int("count", len(applied)), zap.Strings("settings", applied[:min(len(applied), settingsShown)]))
		}
	}
	return errors.Join(errs...)
}
