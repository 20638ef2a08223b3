package target

import (
	"context"
	"errors"
	"slices"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
)

// usersPerNote limits the user names in one finding.
const usersPerNote = 100

const missingUsersText = "the target lacks SCRAM users of the source, whose credentials Kafka cannot import; create them there"

// userCheck finds the source's SCRAM users that could not authenticate to the target.
type userCheck struct {
	onSource fetch.Settings // nil until the source has listed them
}

func (c *userCheck) findings(ctx context.Context, node *guest.Service, cluster *kraft.Cluster, mirror string) []protection.Finding {
	missing, err := c.findMissing(ctx, node, cluster, mirror)
	if err != nil {
		return []protection.Finding{describeUncompared(err)}
	}
	if len(missing) == 0 {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindTargetUsers, Risk: true, Text: missingUsersText + ": " + messages.ListAtMost(missing, usersPerNote), GenericText: missingUsersText,
		Fix: "Create them with kafka-configs.sh. If a user is not needed there, add it to the mirror config " + config.MirrorUsersExclude + ".",
	}}
}

// describeUncompared returns the finding about a comparison that has failed. If the source does not respond, that is only
// a note, because the status reports an outage as a risk of its own.
func describeUncompared(err error) protection.Finding {
	text := "the SCRAM users of the source and the target cannot be compared: " + err.Error()
	if fetch.IsTransient(err) || errors.Is(err, messages.ErrTimedOut) { // the target's errors are only text here
		return protection.Finding{Kind: protection.KindUsersUnchecked, Text: text}
	}
	return protection.Finding{Kind: protection.KindTargetUsers, Risk: true, Text: text}
}

// findNeeded returns the mechanisms of the source's SCRAM users, except for the mirror's own user and the excluded
// ones. If the mirror has copied ACLs that grant access to topics, it returns only the users of those ACLs.
func (c *userCheck) findNeeded(ctx context.Context, node *guest.Service, mirror string) (map[string][]messages.ScramMechanism, error) {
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
	needed, own := map[string][]messages.ScramMechanism{}, privilegedUsers(settings)
	for u := range c.onSource {
		if !slices.Contains(own, u.Name) && !excluded.Match(u.Name) && (len(granted) == 0 || granted[u.Name] || granted[messages.ACLWildcard]) {
			needed[u.Name] = append(needed[u.Name], u.Mechanism)
		}
	}
	return needed, nil
}

// findMissing returns the sorted names of the needed users that have none of their mechanisms on the target.
func (c *userCheck) findMissing(ctx context.Context, node *guest.Service, cluster *kraft.Cluster, mirror string) (missing []string, _ error) {
	needed, err := c.findNeeded(ctx, node, mirror)
	if err != nil || len(needed) == 0 {
		return nil, err
	}
	theirs, err := cluster.ScramUsers(ctx)
	if err != nil {
		return nil, errors.New(kraft.Explain(err))
	}
	for name, mechanisms := range needed {
		if !slices.ContainsFunc(mechanisms, func(m messages.ScramMechanism) bool {
			_, has := theirs[messages.CredentialSetting(name, m)]
			return has
		}) {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	return missing, nil
}
