package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
)

// unknownGroup is a made-up group name. If the source lets the mirror describe this group, the
// mirror is assumed to have a wildcard ACL, which also applies to groups created later.
const unknownGroup = "__kagami_check"

// grant returns advice with the command that allows the mirror's user an operation on
// the named source resources. With more than namesShown names, the command uses "*" instead.
func (c *checker) grant(operation, resourceType string, names []string) string {
	user := c.conn.Auth.User
	if c.conn.Auth.Protocol == "PLAINTEXT" {
		user = "ANONYMOUS"
	}
	resources := " --" + resourceType
	if len(names) > namesShown {
		names = []string{"*"}
	}
	if len(names) > 0 {
		resources = ""
	}
	for _, name := range slices.Sorted(slices.Values(names)) {
		resources += fmt.Sprintf(" --%s '%s'", resourceType, strings.ReplaceAll(name, "'", `'\''`))
	}
	return fmt.Sprintf("On the source, run: kagami acl add --bootstrap-server %s --command-config ADMIN.properties --allow-principal User:%s --operation %s%s",
		c.conn.Bootstrap[0], cmp.Or(user, "PRINCIPAL"), operation, resources)
}

func (c *checker) checkTopicPermissions(ctx context.Context, topics map[string]fetch.SourceTopic) {
	names := slices.Sorted(maps.Keys(topics))
	switch denied, err := c.source.UnreadableTopics(ctx, c.brokers[0], names); {
	case err != nil:
		c.incomplete("permissions", err)
	case len(denied) > 0:
		c.fail("permissions", "records cannot be copied: READ is missing on "+list("topic", denied), c.grant("Read", "topic", denied))
	default:
		c.ok("permissions", "READ on the selected topics")
	}
	switch denied, err := c.source.TopicsWithHiddenConfigs(ctx, names); {
	case err != nil:
		c.incomplete("permissions", err)
	case len(denied) > 0:
		c.fail("permissions", "topic configs cannot be copied: DESCRIBE_CONFIGS is missing on "+list("topic", denied), c.grant("DescribeConfigs", "topic", denied))
	default:
		c.ok("permissions", "DESCRIBE_CONFIGS on the selected topics")
	}
}

// checkConsistentPoint says whether the source allows a consistent point. Mirroring works without one.
func (c *checker) checkConsistentPoint(ctx context.Context) {
	const check, without = "transactions", "exactly-once applications may repeat work after a failover: "
	if !config.MirrorValues(c.configs).Bool(config.MirrorConsistentPoint) {
		return
	}
	err := c.source.ProbeInternalTopics(ctx)
	switch denied, ok := errors.AsType[*fetch.InternalDeniedError](err); {
	case ok:
		c.warn(check, without+err.Error(), c.grant("Read", "topic", denied.Topics))
	case errors.Is(err, fetch.ErrNoTransactionLog):
		c.ok(check, "the source has no transaction log, so there is no consistent point until it has one")
	case err != nil:
		c.incomplete(check, err)
	default:
		c.ok(check, "the source's transactions can be read, so a failover can roll back to a consistent point")
	}
}

func (c *checker) checkGroups(ctx context.Context) {
	v := config.MirrorValues(c.configs)
	include, includeErr := messages.CompilePatterns(v.List(config.MirrorGroupsInclude))
	exclude, excludeErr := messages.CompilePatterns(v.List(config.MirrorGroupsExclude))
	listed, err := c.source.Groups(ctx)
	if err := errors.Join(includeErr, excludeErr, err); err != nil {
		c.incomplete("permissions", err)
		return
	}
	names := []string{unknownGroup}
	for _, g := range listed {
		if include.Match(g.Name) && !exclude.Match(g.Name) {
			names = append(names, g.Name)
		}
	}
	var streams []string
	for _, g := range fetch.StreamsGroups(listed) {
		if slices.Contains(names, g.Name) {
			streams = append(streams, g.Name)
		}
	}
	if len(streams) > 0 {
		c.warn("groups", "Kagami does not support group.protocol=streams, which the source uses for "+list("group", streams), protection.StreamsAdvice)
	}
	denied, err := c.source.HiddenGroups(ctx, c.brokers[0], names)
	existing := slices.DeleteFunc(slices.Clone(denied), func(name string) bool { return name == unknownGroup })
	switch {
	case err != nil:
		c.incomplete("permissions", err)
	case len(existing) > 0:
		c.fail("permissions", "group offsets cannot be copied: DESCRIBE is missing on "+list("group", existing), c.grant("Describe", "group", existing))
	case len(denied) > 0 && len(include.Items()) > 0:
		c.warn("permissions", fmt.Sprintf("DESCRIBE covers %d group(s) but not all names, so the offsets of any other group are not copied", len(names)-1),
			c.grant("Describe", "group", []string{"*"}))
	default:
		c.ok("permissions", fmt.Sprintf("DESCRIBE on the selected groups (%d now)", len(names)-1))
	}
}

func (c *checker) checkACLs(ctx context.Context) {
	if len(config.MirrorValues(c.configs).List(config.MirrorACLInclude)) == 0 {
		return
	}
	enforced := c.node.Settings.String(config.AuthorizerClass) != ""
	blocked := config.CheckApproved(c.configs)
	switch acls, err := c.source.ACLs(ctx); {
	case errors.Is(err, fetch.ErrSecurityDisabled):
		c.ok("acls", "the source has no authorizer, so there are no ACLs to copy")
	case !enforced && (len(acls) > 0 || fetch.IsDenied(err)):
		c.warn("acls", "the source has ACLs, but the destination has no authorizer, so every client can read the copy",
			"Set "+config.AuthorizerClass+" on the nodes. To accept this, set the mirror's "+config.MirrorACLInclude+" to an empty value.")
	case fetch.IsDenied(err):
		c.fail("permissions", "ACLs cannot be copied: DESCRIBE is missing on the cluster", c.grant("Describe", "cluster", nil))
	case err != nil:
		c.incomplete("permissions", err)
	case blocked != nil:
		c.fail("acls", blocked.Error(), "Review the mirror's settings, and then set "+config.MirrorACLInclude+" with kafka-configs.")
	default:
		c.ok("permissions", "DESCRIBE on the cluster")
	}
}
