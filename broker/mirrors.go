package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// checkMirroringEnabled returns an error while the feature mirror.version is 0.
func (s *Server) checkMirroringEnabled() error {
	if s.image().MirrorVersion() < 1 {
		return fmt.Errorf("%w: feature %s is 0", messages.ErrUnsupportedVersion, metadata.MirrorVersionFeature)
	}
	return nil
}

// checkMirrorChange returns an error unless mirroring is enabled, the mirror exists, and the client
// has ALTER on the mirror and ALTER_CONFIGS on every topic. An error fails the whole request.
func (s *Server) checkMirrorChange(r *request, mirror string, topics []messages.MirrorTopic) error {
	if err := s.checkMirroringEnabled(); err != nil {
		return err
	}
	if !s.allowed(r, OpAlter, KindClusterMirror, mirror) {
		return r.denied(OpAlter, KindClusterMirror, mirror)
	}
	for _, t := range topics {
		if !s.allowed(r, OpAlterConfigs, KindTopic, t.Name) {
			return r.denied(OpAlterConfigs, KindTopic, t.Name)
		}
	}
	if s.image().Mirror(mirror) == nil {
		return fmt.Errorf("%w: %q", messages.ErrUnknownMirror, mirror)
	}
	return nil
}

// checkPatternPermissions requires ALTER_CONFIGS on the mirror's topics that the patterns match, as
// if the request had named them. Stopped topics are exempt, because the patterns do not change them.
//
// The patterns are stored, and also apply to topics that the source does not have yet. Unless the
// client may alter a topic that the request selects now, it therefore needs the permission for the
// literal beginning of each pattern. named is the number of topics that the request selects
// otherwise, and that the caller has checked.
func (s *Server) checkPatternPermissions(r *request, mirror string, patterns []string, named int) error {
	compiled, err := messages.CompilePatterns(patterns)
	if err != nil || len(patterns) == 0 {
		return err
	}
	selects := named > 0
	for _, t := range s.image().TopicsOfMirror(mirror) {
		switch {
		case !compiled.Match(t.Name):
		case s.allowed(r, OpAlterConfigs, KindTopic, t.Name):
			selects = true
		case t.Desired != messages.DesiredStopped:
			return r.denied(OpAlterConfigs, KindTopic, t.Name)
		}
	}
	for _, pattern := range patterns {
		prefix, _ := regexp.MustCompile(pattern).LiteralPrefix() // compiled successfully above
		if name := cmp.Or(prefix, messages.ACLWildcard); !selects && !s.allowed(r, OpAlterConfigs, KindTopic, name) {
			return r.denied(OpAlterConfigs, KindTopic, name)
		}
	}
	return nil
}

// checkForcePermission returns an error if force is set and the client lacks DELETE on one of the
// topics. DELETE is required because a forced request can remove records.
func (s *Server) checkForcePermission(r *request, force bool, topics []messages.MirrorTopic) error {
	for _, t := range topics {
		if force && !s.allowed(r, OpDelete, KindTopic, t.Name) {
			return fmt.Errorf("%w to use --force", r.denied(OpDelete, KindTopic, t.Name))
		}
	}
	return nil
}

// checkEphemeralPermission requires DELETE on every present and future topic that a change adds to
// mirror.topics.ephemeral, because the mirror deletes such topics by itself. value is nil if the change sets none.
func (s *Server) checkEphemeralPermission(r *request, mirror string, value *string) error {
	if value == nil {
		return nil
	}
	image := s.image()
	added := messages.ParseList(*value)
	if m := image.Mirror(mirror); m != nil {
		stored := messages.ParseList(m.Configs[config.MirrorTopicsEphemeral])
		added = slices.DeleteFunc(added, func(pattern string) bool { return slices.Contains(stored, pattern) })
	}
	patterns, err := messages.CompilePatterns(added)
	if err != nil {
		return fmt.Errorf("%s: %w", config.MirrorTopicsEphemeral, err)
	}
	var names []string
	for _, pattern := range added {
		// No topic has a name with spaces, so only a prefixed or wildcard ACL covers it.
		prefix, complete := regexp.MustCompile(pattern).LiteralPrefix() // compiled successfully above
		if !complete {
			prefix += " and any suffix"
		}
		names = append(names, prefix)
	}
	for _, t := range image.Topics() {
		if patterns.Match(t.Name) && !messages.IsInternalTopic(t.Name) {
			names = append(names, t.Name)
		}
	}
	mayDeleteAll := s.deps.Authorizer.AllowedLocally(r.requester, OpDelete, KindCluster, ClusterResourceName)
	for _, name := range names {
		// Copied ACLs never grant it on a copy.
		if !mayDeleteAll && !s.deps.Authorizer.AllowedLocally(r.requester, OpDelete, KindTopic, name) {
			return fmt.Errorf("%w to set %s", r.denied(OpDelete, KindTopic, name), config.MirrorTopicsEphemeral)
		}
	}
	return nil
}

// checkMirrorConfigs checks the permissions that changes of a mirror's configs need on other resources.
func (s *Server) checkMirrorConfigs(r *request, mirror string, changes []messages.ConfigChange) error {
	for _, c := range changes {
		if c.Name == config.MirrorTopicsEphemeral && (c.Op == messages.ConfigSet || c.Op == messages.ConfigAppend) {
			if err := s.checkEphemeralPermission(r, mirror, c.Value); err != nil {
				return err
			}
		}
	}
	return nil
}

// topicsResponse holds the fields that the start, stop, pause, resume and recover responses share.
type topicsResponse struct {
	code    int16
	message *string
	mirror  string
	topics  []wire.StartMirrorTopicsResponseTopicResult
}

// newTopicsResponse builds the response from per-topic results. The wire format has no per-topic
// error message, so the top-level message gets a "<topic>: <error>" line for each failure.
func newTopicsResponse(
	r *request, mirror string, topics []messages.MirrorTopic, items []messages.Item, err error,
) topicsResponse {
	a := topicsResponse{mirror: mirror, topics: []wire.StartMirrorTopicsResponseTopicResult{}}
	if err != nil {
		a.code, a.message = r.errorCode(err), errorText(err)
		return a
	}
	var lines []string
	for i, t := range topics {
		res := wire.StartMirrorTopicsResponseTopicResult{
			Name:           t.Name,
			ErrorCode:      r.errorCode(items[i].Err),
			RemovedRecords: items[i].RemovedRecords,
		}
		if items[i].Err != nil {
			lines = append(lines, t.Name+": "+*errorText(items[i].Err))
		}
		a.topics = append(a.topics, res)
	}
	if len(lines) > 0 {
		text := strings.Join(lines, "\n")
		a.message = &text
	}
	return a
}

// submitMirrorTopicChange validates and submits a command for a mirror's topics. An error fails the whole
// request.
func (s *Server) submitMirrorTopicChange(
	ctx context.Context, r *request, mirror string, topics []messages.MirrorTopic, cmd messages.Command,
) ([]messages.Item, error) {
	if err := s.checkMirrorChange(r, mirror, topics); err != nil {
		return nil, err
	}
	if err := checkNoDuplicates(topics); err != nil {
		return nil, err
	}
	out := s.submitToController(ctx, r, 0, cmd)
	if out.Err != nil {
		return nil, out.Err
	}
	// This drops the extra results that StopMirrorTopics returns for topics matched only by a pattern.
	items := make([]messages.Item, len(topics))
	mergeResults(items, allIndexes(items), out)
	return items, nil
}

func checkNoDuplicates(topics []messages.MirrorTopic) error {
	seen := map[string]bool{}
	for _, t := range topics {
		if seen[t.Name] {
			return fmt.Errorf("%w: topic %q is named twice", messages.ErrInvalidRequest, t.Name)
		}
		seen[t.Name] = true
	}
	return nil
}

// checkTopicInMirror returns an error unless the topic belongs to the mirror.
func checkTopicInMirror(img *metadata.Image, mirror string, wanted messages.MirrorTopic) error {
	t := img.Topic(wanted.Name)
	switch {
	case t == nil:
		return messages.ErrUnknownTopicOrPartition
	case !wanted.ID.IsZero() && wanted.ID != t.ID:
		return fmt.Errorf("%w: the local topic has id %s", messages.ErrInconsistentTopicID, t.ID)
	case t.Mirror == "":
		return fmt.Errorf("%w: the topic is in no mirror", messages.ErrUnknownMirror)
	case t.Mirror != mirror:
		return fmt.Errorf("%w: the topic is in mirror %s", messages.ErrTopicNotInMirror, t.Mirror)
	default:
		return nil
	}
}

var errCoordinatorResponse = errors.New("malformed coordinator response")
