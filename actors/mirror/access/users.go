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
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// importTimeout leaves time to compare the users' names after a failed import.
const importTimeout = syncrun.TaskTimeout / 2

// SourceUsers holds the SCRAM users of a source that may have to log in here after a failover.
type SourceUsers struct {
	mechanisms map[string][]messages.ScramMechanism
	// granted holds the users that the source's ACLs on the mirrored topics name. anyone means that
	// other users may use the topics too, or that the ACLs are unknown.
	granted map[string]bool
	anyone  bool
}

// UserQuery is the input of [ReadUsers].
type UserQuery struct {
	Source  *fetch.Source
	Listed  fetch.Settings    // the source's credentials, whose values are not used
	Configs map[string]string // of the mirror
	Own     string            // the user with which the mirror logs in
	Topics  []string          // sorted
}

// ReadUsers finds out which of the listed users need the topics. The mirror's own user and those in
// mirror.users.exclude do not.
func ReadUsers(ctx context.Context, q UserQuery) (*SourceUsers, error) {
	excluded, err := messages.CompilePatterns(config.MirrorValues(q.Configs).List(config.MirrorUsersExclude))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", config.MirrorUsersExclude, err)
	}
	u := &SourceUsers{mechanisms: map[string][]messages.ScramMechanism{}, granted: map[string]bool{}}
	for k := range q.Listed {
		if k.Name != q.Own && !excluded.Match(k.Name) {
			u.mechanisms[k.Name] = append(u.mechanisms[k.Name], k.Mechanism)
		}
	}
	if len(u.mechanisms) == 0 {
		return u, nil
	}
	acls, err := q.Source.ACLs(ctx)
	if fetch.IsConnection(err) {
		return nil, err
	}
	for _, a := range sourceACLs(acls) {
		if name, ok := strings.CutPrefix(a.Principal, messages.ACLUserPrefix); ok && a.Type == messages.ACLTopic && a.Permission == messages.ACLAllow && len(a.CoveredIn(q.Topics)) > 0 {
			u.granted[name] = true
		}
	}
	u.anyone = err != nil || u.granted[messages.ACLWildcard]
	return u, nil //nolint:nilerr // without the ACLs, any user may need the topics
}

// Missing returns the sorted users that cannot log in to this cluster as they do on the source. Those in
// needed have ACLs on the topics and do not exist here. Those in doubtful may not use the topics, or
// exist here only with another mechanism. static holds the settings in the node's file.
func (u *SourceUsers) Missing(image *metadata.Image, static map[string]string) (needed, doubtful []string) {
	plain := config.PlainUsers(static)
	for name, mechanisms := range u.mechanisms {
		has := func(m messages.ScramMechanism) bool {
			_, ok := image.ScramCredential(metadata.ScramUser{Name: name, Mechanism: m})
			return ok
		}
		switch {
		case slices.ContainsFunc(mechanisms, has):
		case u.granted[name] && !has(messages.ScramSHA256) && !has(messages.ScramSHA512) && !slices.Contains(plain, name):
			needed = append(needed, name)
		case u.granted[name] || u.anyone:
			doubtful = append(doubtful, name)
		}
	}
	slices.Sort(needed)
	slices.Sort(doubtful)
	return needed, doubtful
}

// MissingUsersAdvice is the way out for the users that [SourceUsers.Missing] returns.
const MissingUsersAdvice = "create them here, set the mirror config " + config.MirrorUsersImport + "=true to copy their credentials, or list them in " + config.MirrorUsersExclude + " if they are not needed"

// SyncUsers imports the source's SCRAM credentials if the operator has asked for that. It always reads
// the users' names, which [Sync.Findings] compares with this cluster's.
func (s *Pass) SyncUsers(ctx context.Context) error {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if mi == nil || !maps.Equal(actors.ConnectionConfigs(mi.Configs), s.Connection) {
		return nil // mi must not supply the credentials for controllers that an earlier source has named
	}
	defer s.state.comparing.Store(false)
	defer s.state.compared.Store(true)
	q := UserQuery{Source: s.Source, Configs: mi.Configs, Own: s.Login.Auth.User}
	for _, t := range image.TopicsOfMirror(s.Mirror) {
		if t.Desired != messages.DesiredStopped {
			q.Topics = append(q.Topics, t.Name)
		}
	}
	var notes []protection.Finding
	var importErr, err error
	reader := s.state.credentials.Swap(nil)
	if config.MirrorValues(mi.Configs).Bool(config.MirrorUsersImport) {
		if reader == nil {
			reader = &target.CredentialReader{Clock: s.Clock}
		}
		q.Listed, notes, importErr = s.importUsers(ctx, mi, reader)
		s.state.credentials.Store(reader)
	}
	if q.Listed == nil {
		q.Listed, err = s.Source.ScramUsers(ctx)
	}
	switch {
	case fetch.IsConnection(err):
	case errors.Is(err, fetch.ErrUnsupported) && s.Login.Auth.Mechanism == "":
		err = nil // nothing suggests that this old source has users
	case err != nil:
		notes, err = append(notes, unreadable("the source's SCRAM users cannot be compared with this cluster's", err, "grant DESCRIBE on the source cluster, or make sure that the applications can log in here")...), nil
	default:
		var users *SourceUsers
		if users, err = ReadUsers(ctx, q); err == nil {
			s.state.users.Store(users)
		}
	}
	s.Findings.Set(syncrun.Users.String(), notes...)
	return errors.Join(importErr, err)
}

// importUsers returns the source's credentials that are not excluded, or nil if they could not be read.
func (s *Pass) importUsers(ctx context.Context, mi *metadata.Mirror, reader *target.CredentialReader) (fetch.Settings, []protection.Finding, error) {
	// Check this before connecting, because the source names the hosts that get the controller.* credentials.
	if err := checkApproved(mi); err != nil {
		return nil, nil, err
	}
	configs, openErr := metadata.OpenConfigs(s.state.secrets, messages.ResourceClusterMirror, mi.Name, mi.Configs)
	excluded, err := messages.CompilePatterns(config.MirrorValues(mi.Configs).List(config.MirrorUsersExclude))
	if err := errors.Join(openErr, err); err != nil {
		return nil, nil, err
	}
	limited, cancel := context.WithTimeoutCause(ctx, importTimeout, messages.ErrTimedOut)
	defer cancel()
	all, err := reader.Read(limited, s.Source, configs)
	if err != nil {
		return nil, unreadable("SCRAM credentials are not imported", err, "see kagami check"), err
	}
	selected := func(k messages.Setting) bool { return k.Kind == messages.SettingCredential && !excluded.Match(k.Name) }
	maps.DeleteFunc(all, func(k messages.Setting, _ messages.SettingValue) bool { return !selected(k) })
	notes, err := s.copySettings(ctx, all, selected)
	return all, notes, err
}
