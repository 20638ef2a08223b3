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
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// settingChunkSize is the maximum number of settings per command. It keeps a command within the bus's
// message size limit, even if every character is escaped.
const settingChunkSize = 400

// settingsShown is the maximum number of settings in a log line.
const settingsShown = 20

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
	case fetch.IsTransient(err):
		return err
	case errors.Is(err, fetch.ErrUnsupported):
		err = nil
	case err != nil:
		notes = s.unreadable(protection.KindSettingsUnreadable, "client quotas are not copied", err, roles.Settings,
			"To do without them, set the mirror config "+config.MirrorQuotasImport+"=false.")
		err = nil
	default:
		var skipped map[messages.Setting]error
		skipped, err = s.copySettings(ctx, quotas, func(k messages.Setting) bool {
			return k.Kind == messages.SettingQuota
		})
		notes = settingNotes(skipped)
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
	include, exclude, err := mi.GroupPatterns()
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
	configs, unread, err := s.Source.GroupConfigs(ctx,
		slices.DeleteFunc(slices.Compact(names), func(group string) bool { return !selected(group) }))
	if fetch.IsTransient(err) {
		return err
	}
	if err != nil {
		s.Findings.Set(syncrun.GroupConfigs.String(), protection.Finding{
			Kind: protection.KindSettingsUnreadable,
			Text: fmt.Sprintf("group configs are not copied: %.1000s", err),
		})
		return nil
	}
	skipped, err := s.copySettings(ctx, configs, func(k messages.Setting) bool {
		return k.Kind == messages.SettingGroupConfig && selected(k.Name) && !unread[k.Name]
	})
	notes := settingNotes(skipped)
	if len(unread) > 0 {
		groups := slices.Sorted(maps.Keys(unread))
		notes = append(notes, protection.Finding{
			Kind: protection.KindSettingsUnreadable, Groups: groups, Fix: s.Grant(roles.GroupConfigs, groups...),
			Text: "group configs are not copied, because the source does not return them; grant " +
				roles.GroupConfigs.String() + " on the source's groups",
		})
	}
	if listErr != nil && !fetch.IsTransient(listErr) {
		notes = append(notes, protection.Finding{
			Kind: protection.KindSettingsUnreadable,
			Text: fmt.Sprintf("the configs of some groups may not be copied, because the source does not list its "+
				"groups: %.1000s", listErr),
		})
		listErr = nil
	}
	s.Findings.Set(syncrun.GroupConfigs.String(), notes...)
	return errors.Join(listErr, err)
}

// copySettings makes this cluster's settings follow the source's, and returns why some do not. read selects the
// settings whose absence from source means that the source has deleted them.
func (s *Pass) copySettings(
	ctx context.Context, source fetch.Settings, read func(messages.Setting) bool,
) (map[messages.Setting]error, error) {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if mi == nil {
		return nil, nil
	}
	changes, skipped := planSettings(image, s.state, s.Mirror, source, read)
	if len(changes) == 0 || !s.isApproved(mi) {
		return skipped, nil
	}
	moved := newMoved(image, s.state.static)
	var groups []messages.ACL
	for _, c := range changes {
		if c.Setting.Kind == messages.SettingGroupConfig {
			groups = append(groups, messages.ACL{
				Type:    messages.ACLGroup,
				Pattern: messages.ACLLiteral,
				Name:    c.Setting.Name,
			})
		}
	}
	moved.lookUp(ctx, s.state, groups)
	if moved.inUseErr != nil {
		return nil, moved.inUseErr
	}
	var kept []messages.SettingChange
	changes = slices.DeleteFunc(changes, func(c messages.SettingChange) bool {
		value, exists := image.Setting(s.state.secrets, c.Setting)
		differs := c.Gone || !exists || !value.Equal(c.Value)
		held := moved.controls(c.Setting, exists) && differs
		if held {
			skipped[c.Setting] = errMoved
		}
		// A failback must bring the credential back. The applications can start without a quota or a group config.
		removesCredential := c.Gone && c.Setting.Kind == messages.SettingCredential
		if held && removesCredential && !image.Owners(c.Setting).Kept {
			kept = append(kept, messages.SettingChange{Setting: c.Setting, Gone: true, Kept: true})
		}
		return held
	})
	deletions := s.countDeletions(image, credentialHolders(image, s.Mirror, changes))
	return skipped, s.submitSettings(ctx, messages.FollowSettings{
		Changes:    append(changes, kept...),
		FailedOver: moved.digest,
		Deletions:  deletions,
	}, skipped)
}

var errMoved = errors.New("it has changed there, but an application that has moved here may depend on it; " +
	"if you want the change, make it here too")

var errEcho = errors.New("it was deleted here, and the source only has a copy from this cluster; " +
	"if it is needed, create it here")

// planSettings returns the changes that a mirror must make, and why it skips some of the source's settings.
func planSettings(
	image *metadata.Image, a *Sync, mirror string, source fetch.Settings, read func(messages.Setting) bool,
) (changes []messages.SettingChange, skipped map[messages.Setting]error) {
	skipped = map[messages.Setting]error{}
	var local map[string]string
	for _, k := range slices.SortedFunc(maps.Keys(source), messages.Setting.Compare) {
		c := messages.SettingChange{Setting: k, Value: source[k]}
		if record, _ := image.FollowSetting(a.secrets, mirror, c); record == nil {
			continue
		}
		_, exists := image.Setting(a.secrets, k)
		if k.Kind == messages.SettingCredential && local == nil {
			local = image.LocalUsers(mirror, a.static)
		}
		switch err := c.Check(); {
		case err != nil:
			skipped[k] = err
		case !exists && c.Value.Via.Has(image.ClusterID()):
			skipped[k] = errEcho
		case k.Kind == messages.SettingGroupConfig && config.Group().Lookup(k.Key) == nil:
			skipped[k] = errors.New("this cluster does not support it")
		case k.Kind == messages.SettingGroupConfig && config.Group().Check(k.Key, c.Value.Text) != nil:
			skipped[k] = config.Group().Check(k.Key, c.Value.Text)
		case k.Kind == messages.SettingCredential && local[k.Name] != "":
			skipped[k] = fmt.Errorf("the user %s; set the password here, or add the user to %s",
				local[k.Name], config.MirrorUsersExclude)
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

// submitSettings completes cmd, and submits it in parts. It adds the changes that the controller rejects to skipped.
func (s *Pass) submitSettings(
	ctx context.Context, cmd messages.FollowSettings, skipped map[messages.Setting]error,
) error {
	if len(cmd.Changes) == 0 {
		return nil
	}
	// Verify that the settings came from the expected cluster.
	if err := s.CheckSourceReachable(ctx, syncrun.TaskTimeout); err != nil {
		return err
	}
	var errs []error
	cmd.Mirror = s.Mirror
	cmd.Expect = s.Connection
	for part := range slices.Chunk(cmd.Changes, settingChunkSize) {
		cmd.Changes = part
		out := s.Host.Submit(ctx, s.Who, cmd)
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
			s.Log.Info("synced settings from the source", zap.Int("count", len(applied)),
				zap.Strings("settings", applied[:min(len(applied), settingsShown)]))
		}
	}
	return errors.Join(errs...)
}
