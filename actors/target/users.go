package target

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// usersPerNote limits the user names in one finding.
const usersPerNote = 100

// mechanismsByUser has the SCRAM mechanisms of each user name.
type mechanismsByUser = map[string][]messages.ScramMechanism

// userCheck finds the source's SCRAM users that could not authenticate to the target.
type userCheck struct {
	onSource fetch.Settings // nil until the source has listed them
}

func (c *userCheck) findings(
	ctx context.Context, node *guest.Service, cluster *kraft.Cluster, mirror string,
) []protection.Finding {
	missing, err := c.findMissing(ctx, node, cluster, mirror)
	if err != nil {
		return []protection.Finding{describeUncompared(err)}
	}
	return describeMissing(missing, "the source")
}

func describeMissing(missing []string, origin string) []protection.Finding {
	if len(missing) == 0 {
		return nil
	}
	text := "the target lacks SCRAM users of " + origin + ", whose credentials Kafka cannot import; create them there"
	return []protection.Finding{{
		Kind:        protection.KindTargetUsers,
		Risk:        true,
		Text:        text + ": " + messages.ListAtMost(missing, usersPerNote),
		GenericText: text,
		Fix: "Create them with kafka-configs.sh. If a user is not needed there, add it to the mirror config " +
			config.MirrorUsersExclude + ".",
	}}
}

// describeUncompared returns the finding about a comparison that has failed. If the source does not respond, that is
// only a note, because the status reports an outage as a risk of its own.
func describeUncompared(err error) protection.Finding {
	text := "the SCRAM users of the source and the target cannot be compared: " + err.Error()
	if fetch.IsTransient(err) || errors.Is(err, messages.ErrTimedOut) { // the target's errors are only text here
		return protection.Finding{Kind: protection.KindUsersUnchecked, Text: text}
	}
	return protection.Finding{Kind: protection.KindTargetUsers, Risk: true, Text: text}
}

// findNeeded returns the mechanisms of the source's SCRAM users, except for the mirror's own user and the excluded
// ones. If the mirror has copied ACLs that grant access to topics, it returns only the users of those ACLs.
func (c *userCheck) findNeeded(ctx context.Context, node *guest.Service, mirror string) (mechanismsByUser, error) {
	image := node.Store.Image()
	settings, err := node.OpenSettings(mirror, map[string]string{}) // no overrides, so these are the source's settings
	if err != nil {
		return nil, err
	}

	source, err := kraft.NewCluster(ctx, settings.Brokers, node.Log)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	if m := image.Mirror(mirror); m != nil && !m.State.Outage.Down() {
		ctx, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
		defer cancel()
		switch listed, err := source.ScramUsers(ctx); {
		case err == nil:
			c.onSource = listed
		case c.onSource == nil && !errors.Is(err, fetch.ErrUnsupported):
			return nil, err
		}
	}

	excluded, err := messages.CompilePatterns(config.MirrorValues(settings.Brokers).List(config.MirrorUsersExclude))
	if err != nil {
		return nil, err
	}

	granted := map[string]bool{}
	for _, a := range copiedGrants(image, mirror).ACLs {
		if a.Permission == messages.ACLAllow && a.Type == messages.ACLTopic {
			granted[strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)] = true
		}
	}

	needed := mechanismsByUser{}
	own := privilegedUsers(settings)
	for u := range c.onSource {
		mayUseTopics := len(granted) == 0 || granted[u.Name] || granted[messages.ACLWildcard]
		if mayUseTopics && !slices.Contains(own, u.Name) && !excluded.Match(u.Name) {
			needed[u.Name] = append(needed[u.Name], u.Mechanism)
		}
	}
	return needed, nil
}

// findMissing returns the sorted names of the needed users that have none of their mechanisms on the target.
func (c *userCheck) findMissing(
	ctx context.Context, node *guest.Service, cluster *kraft.Cluster, mirror string,
) (missing []string, _ error) {
	needed, err := c.findNeeded(ctx, node, mirror)
	if err != nil {
		return nil, err
	}
	return missingOn(ctx, cluster, needed)
}

func missingOn(ctx context.Context, cluster *kraft.Cluster, needed mechanismsByUser) (missing []string, _ error) {
	if len(needed) == 0 {
		return nil, nil
	}

	theirs, err := cluster.ScramUsers(ctx)
	if err != nil {
		return nil, errors.New(kraft.Explain(err))
	}

	for name, mechanisms := range needed {
		isOnTarget := func(m messages.ScramMechanism) bool {
			_, has := theirs[messages.CredentialSetting(name, m)]
			return has
		}
		if !slices.ContainsFunc(mechanisms, isOnTarget) {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	return missing, nil
}

// returningUsers returns this cluster's SCRAM users that the applications of the return t may need.
func returningUsers(node *guest.Service, settings kraft.Settings, t messages.Target) mechanismsByUser {
	image := node.Store.Image()
	configs := config.MirrorValues(cmp.Or(image.Mirror(t.Mirror), &metadata.Mirror{}).Configs)
	// The controller has validated them.
	excluded, _ := messages.CompilePatterns(configs.List(config.MirrorUsersExclude))
	superUsers := config.ParseSuperUsers(node.NodeSettings().String(config.SuperUsers))
	isApplication := applicationsOf(t.Topics, image.ACLs(), superUsers)
	own := privilegedUsers(settings)
	needed := mechanismsByUser{}
	for _, u := range image.ScramUsers() {
		if isApplication(messages.ACLUserPrefix+u.Name) && !excluded.Match(u.Name) && !slices.Contains(own, u.Name) {
			needed[u.Name] = append(needed[u.Name], u.Mechanism)
		}
	}
	return needed
}

// compareReturningUsers reports the users of a return's applications that could not authenticate to the target.
func (r *run) compareReturningUsers(ctx context.Context) []protection.Finding {
	missing, err := missingOn(ctx, r.conn.Cluster, returningUsers(r.node, r.conn.Settings, r.stored().Target))
	if err != nil {
		text := "the SCRAM users of Kagami and the target cannot be compared: " + err.Error()
		return []protection.Finding{{Kind: protection.KindUsersUnchecked, Text: text}}
	}
	return describeMissing(missing, "Kagami")
}

// applicationsOf returns a function that reports whether a principal may belong to an application of the topics. If the
// ACLs do not tell, that is everyone but this cluster's administrators.
func applicationsOf(topics []messages.TargetTopic, stored []metadata.StoredACL, superUsers []string) func(string) bool {
	var acls []messages.ACL
	for _, a := range stored {
		acls = append(acls, a.ACL)
	}
	administrators := roles.Administrators(acls)
	for _, principal := range superUsers {
		administrators[principal] = true
	}
	granted := map[string]bool{}
	for _, a := range roles.ApplicationGrants(acls) {
		isCovered := func(t messages.TargetTopic) bool { return a.Covers(t.Name) }
		if a.Type == messages.ACLTopic && slices.ContainsFunc(topics, isCovered) {
			granted[a.Principal] = true
		}
	}
	isOpen := len(granted) == 0 || granted[messages.ACLUserPrefix+messages.ACLWildcard]
	return func(principal string) bool { return granted[principal] || (isOpen && !administrators[principal]) }
}
