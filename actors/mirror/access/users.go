package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/actors"
	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// sourceUsers is what the source has said about its SCRAM users.
type sourceUsers struct {
	mechanisms   map[string][]messages.ScramMechanism // nil if the source does not list its users
	importFailed bool
	skipped      map[string]error // by user, why the import has left out a credential
}

// SyncUsers imports the source's SCRAM credentials if the operator has asked for that. It always reads
// the users' names, which [Sync.Findings] compares with this cluster's.
func (s *Pass) SyncUsers(ctx context.Context) error {
	mi := s.Host.Image().Mirror(s.Mirror)
	if mi == nil || !maps.Equal(actors.ConnectionConfigs(mi.Configs), s.Connection) {
		// mi must not supply the credentials for controllers that an earlier source has named.
		return fmt.Errorf("%w: the mirror changed during the sync", messages.ErrSettingsChanged)
	}
	excluded, err := messages.CompilePatterns(config.MirrorValues(mi.Configs).List(config.MirrorUsersExclude))
	if err != nil {
		return fmt.Errorf("%s: %w", config.MirrorUsersExclude, err)
	}
	seen := &sourceUsers{skipped: map[string]error{}}
	var notes []protection.Finding
	// Check the approval before connecting, because the source names the hosts that get the controller.* credentials.
	if config.MirrorValues(mi.Configs).Bool(config.MirrorUsersImport) && s.isApproved(mi) {
		credentials, err := s.readCredentials(ctx, mi)
		if err == nil {
			return s.importUsers(ctx, credentials, excluded)
		}
		seen.importFailed = true
		notes = []protection.Finding{s.importFailure(err)}
	}
	listed, err := s.Source.ScramUsers(ctx)
	previous := s.state.seen.Load().users
	switch {
	case isInconclusive(err, previous != nil && previous.mechanisms != nil):
		return err
	case err == nil:
		seen.mechanisms = mechanismsByUser(listed)
	case errors.Is(err, fetch.ErrUnsupported) && s.Login.Auth.Mechanism == "":
		// Nothing suggests that this old source has users.
	default:
		notes = append(notes, s.unreadable(protection.KindUsersUnreadable,
			"the source's SCRAM users cannot be compared with this cluster's", err, roles.Inventory,
			"Make sure that the applications can log in here.")...)
	}
	s.observe(func(o *observation) { o.users = seen })
	s.Findings.Set(syncrun.Users.String(), notes...)
	return nil
}

func mechanismsByUser(credentials fetch.Settings) map[string][]messages.ScramMechanism {
	out := map[string][]messages.ScramMechanism{}
	for k := range credentials {
		out[k.Name] = append(out[k.Name], k.Mechanism)
	}
	return out
}

func (s *Pass) readCredentials(ctx context.Context, mi *metadata.Mirror) (fetch.Settings, error) {
	configs, err := metadata.OpenConfigs(s.state.secrets, messages.ResourceClusterMirror, mi.Name, mi.Configs)
	if err != nil {
		return nil, err
	}
	reader := s.state.credentials.Swap(nil)
	if reader == nil {
		reader = &kraft.CredentialReader{Clock: s.Clock}
	}
	defer s.state.credentials.Store(reader)
	ctx, cancel := context.WithTimeoutCause(ctx, s.state.importTimeout, messages.ErrTimedOut)
	defer cancel()
	return reader.Read(ctx, s.Source, configs)
}

func (s *Pass) importFailure(err error) protection.Finding {
	note := protection.Finding{
		Kind: protection.KindImportFailed, Text: fmt.Sprintf("SCRAM credentials cannot be imported: %.1000s", err),
		Fix: "Check the mirror's controller.* configs. If the source does not allow an import, " +
			"create the users here and unset " + config.MirrorUsersImport + ".",
	}
	if fetch.IsDenied(err) {
		note.Fix = s.Grant(roles.Credentials)
	}
	return note
}

func (s *Pass) importUsers(ctx context.Context, credentials fetch.Settings, excluded *messages.Patterns) error {
	seen := &sourceUsers{mechanisms: mechanismsByUser(credentials), skipped: map[string]error{}}
	selected := func(k messages.Setting) bool { return k.Kind == messages.SettingCredential && !excluded.Match(k.Name) }
	maps.DeleteFunc(credentials, func(k messages.Setting, _ messages.SettingValue) bool { return !selected(k) })
	skipped, err := s.copySettings(ctx, credentials, selected)
	if err != nil && s.state.seen.Load().users != nil && syncrun.Refusal(err) == "" {
		return err // new users would seem to be missing until the next pass
	}
	for k, reason := range skipped {
		seen.skipped[k.Name] = reason
	}
	s.observe(func(o *observation) { o.users = seen })
	s.Findings.Set(syncrun.Users.String(), settingNotes(skipped)...)
	return err
}

// topicUsers returns the names to which the source grants something on the sorted topics. anyone means that other
// users may use the topics too, or that the ACLs are unknown.
func (j *judgement) topicUsers(topics []string) (granted map[string]bool, anyone bool) {
	if !j.seen.acls.isListed() {
		return nil, true
	}
	granted = map[string]bool{}
	for _, a := range j.seen.acls.acls {
		name, isUser := strings.CutPrefix(a.Principal, messages.ACLUserPrefix)
		grantsTopics := a.Type == messages.ACLTopic && a.Permission == messages.ACLAllow
		if isUser && grantsTopics && len(a.CoveredIn(topics)) > 0 {
			granted[name] = true
		}
	}
	return granted, granted[messages.ACLWildcard] ||
		(j.seen.settings.mayBeOpen() && len(uncovered(topics, messages.ACLTopic, j.seen.acls.acls)) > 0)
}

const notNeededFix = "If a user is not needed here, add it to the mirror config " + config.MirrorUsersExclude + "."

// neededUsers returns a test that rejects the mirror's own user, those of a target's brokers and guest, and those in
// mirror.users.exclude.
func (j *judgement) neededUsers() func(name string) bool {
	// The sync reports an error, and nil matches nothing.
	excluded, _ := messages.CompilePatterns(j.configs.List(config.MirrorUsersExclude))
	own := []string{j.seen.own}
	if j.standby.target != nil {
		own = append(own, j.standby.target.Privileged...)
	}
	return func(name string) bool { return !slices.Contains(own, name) && !excluded.Match(name) }
}

// userFindings returns the findings about the source's needed users that cannot log in here as they do there.
func (j *judgement) userFindings() []protection.Finding {
	isNeeded := j.neededUsers()
	granted, anyone := j.topicUsers(j.topics)
	withheld := j.foreignUsers()
	plain := config.PlainUsers(j.static)
	conflicts := map[string]bool{}
	missing := map[string][]string{} // by advice
	var doubtful []string
	for name, onTopics := range withheld {
		if onTopics && isNeeded(name) {
			conflicts[name] = true
		}
	}
	for name, mechanisms := range j.seen.users.all() {
		foreign := j.image.IsForeignUser(messages.ACLUserPrefix+name, j.source)
		has := func(m messages.ScramMechanism) bool {
			_, ok := j.image.ScramCredential(metadata.ScramUser{Name: name, Mechanism: m})
			return ok
		}
		switch {
		case !isNeeded(name), !foreign && slices.ContainsFunc(mechanisms, has):
		case granted[name] && foreign:
			conflicts[name] = true
		case granted[name] && !j.image.HasCredential(name) && !slices.Contains(plain, name):
			advice := j.missingUserAdvice(name)
			missing[advice] = append(missing[advice], name)
		case granted[name] || anyone:
			doubtful = append(doubtful, name)
		}
	}
	maps.DeleteFunc(withheld, func(name string, _ bool) bool { return conflicts[name] })
	var out []protection.Finding
	for _, advice := range slices.Sorted(maps.Keys(missing)) {
		out = append(out, userFinding(protection.Finding{
			Kind: protection.KindUsersMissing,
			Risk: true,
			Fix:  "Create a user with: kagami user create " + protection.ThisCluster + " NAME. " + notNeededFix,
		}, missing[advice],
			"SCRAM users with ACLs on the topics do not exist here, so they could not log in after a failover",
			advice)...)
	}
	return slices.Concat(limitNotes(out),
		userFinding(protection.Finding{
			Kind:          protection.KindUsersConflict,
			Risk:          true,
			AfterFailover: true,
			Fix:           conflictFix + " " + notNeededFix,
		}, slices.Collect(maps.Keys(conflicts)),
			"users of this source have the names of users that were imported from another source, "+
				"so their passwords and ACLs do not work here", "rename them on one of the sources"),
		userFinding(protection.Finding{Kind: protection.KindACLOtherSource, AfterFailover: true},
			slices.Collect(maps.Keys(withheld)),
			"copied ACLs do not apply to users of the same name that were imported from another source",
			"to grant that access, create the ACLs here"),
		userFinding(protection.Finding{Kind: protection.KindUsersDoubtful, Fix: notNeededFix}, doubtful,
			"SCRAM users that may use the topics have no credential of their own here for the mechanism that they "+
				"use on the source", "if they are needed, set their passwords here"))
}

// lockedOutUsers returns the note about the source's needed users that do not exist here, although their topics have
// failed over to this cluster. With a target, nothing has asked for them before.
func (j *judgement) lockedOutUsers() []protection.Finding {
	var topics []string
	for _, t := range j.image.TopicsOfMirror(j.mirror) {
		isInUse := !t.Stop.Retired || t.IsReclaimed()
		if t.Desired == messages.DesiredStopped && !t.IsWriteFenced() && isInUse {
			topics = append(topics, t.Name)
		}
	}
	if len(topics) == 0 {
		return nil
	}

	isNeeded := j.neededUsers()
	granted, _ := j.topicUsers(topics)
	plain := config.PlainUsers(j.static)
	var missing []string
	for name := range j.seen.users.all() {
		exists := j.image.HasCredential(name) || slices.Contains(plain, name)
		if granted[name] && isNeeded(name) && !exists {
			missing = append(missing, name)
		}
	}
	note := protection.Finding{Kind: protection.KindUsersLockedOut, AfterFailover: true, For: topics}
	return userFinding(note, missing, "SCRAM users of topics that have failed over to this cluster do not exist here",
		"if their applications are to run here, add them with kagami user create")
}

const conflictFix = "If a name is the same application on both sources, set its password here, and the ACLs of both " +
	"sources apply to it. If it logs in without SCRAM, create its ACLs here instead."

// all returns the users with their mechanisms. u may be nil.
func (u *sourceUsers) all() map[string][]messages.ScramMechanism {
	if u == nil {
		return nil
	}
	return u.mechanisms
}

// foreignUsers returns the imported users of other sources that the mirror's ACLs name, and for each whether one of
// those ACLs is on the mirror's topics.
func (j *judgement) foreignUsers() map[string]bool {
	var topics []string
	for _, t := range j.image.TopicsOfMirror(j.mirror) {
		topics = append(topics, t.Name)
	}
	out := map[string]bool{}
	for _, a := range j.image.ACLs() {
		if a.Permission == messages.ACLAllow && slices.Contains(a.Mirrors, j.mirror) &&
			j.image.IsForeignUser(a.Principal, j.source) {
			name := strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)
			out[name] = out[name] || (a.Type == messages.ACLTopic && len(a.CoveredIn(topics)) > 0)
		}
	}
	return out
}

// missingUserAdvice says why a user has not been imported, and what to do.
func (j *judgement) missingUserAdvice(name string) string {
	switch {
	case !j.configs.Bool(config.MirrorUsersImport):
		return "create them here, or set the mirror config " + config.MirrorUsersImport +
			"=true to copy their credentials"
	case j.configs.String(config.MirrorACLBlockedBy) != "":
		return "their import waits for an administrator's approval (see " + string(protection.KindACLBlocked) + ")"
	case j.seen.users.importFailed:
		return "their import fails (see " + string(protection.KindImportFailed) + "), so repair it or create them here"
	case j.seen.users.skipped[name] != nil:
		return fmt.Sprintf("they are not imported, because %.300s", j.seen.users.skipped[name])
	default:
		return "they have not been imported yet, and the next sync tries again"
	}
}
