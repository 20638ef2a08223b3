package check

import (
	"context"
	"errors"
	"maps"
	"slices"

	"kagami/actors/mirror/access"
	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
)

// checkUsers compares the source's SCRAM users with this cluster's. It reports nothing if the source has
// none. A user that the mirror will import does not count as missing.
func (c *checker) checkUsers(ctx context.Context, topics []string) {
	listed, err := c.source.ScramUsers(ctx)
	if credentials := c.checkImport(ctx); credentials != nil {
		local := c.node.Image.LocalUsers(c.request.Mirror, c.node.Static)
		maps.DeleteFunc(credentials, func(k messages.Setting, _ messages.SettingValue) bool { return local[k.Name] == "" })
		listed, err = credentials, nil
	}
	var users *access.SourceUsers
	if err == nil {
		users, err = access.ReadUsers(ctx, access.UserQuery{Source: c.source, Listed: listed, Configs: c.configs, Own: c.conn.Auth.User, Topics: topics})
	}
	switch {
	case errors.Is(err, fetch.ErrUnsupported) && c.conn.Auth.Mechanism == "":
	case fetch.IsDenied(err):
		c.warn("users", "the source's SCRAM users cannot be compared with this cluster's: DESCRIBE is missing on the cluster", c.grant("Describe", "cluster", nil))
	case err != nil:
		c.warn("users", "the source's SCRAM users cannot be compared with this cluster's: "+err.Error(), "Make sure that the applications can log in here.")
	case len(listed) > 0:
		c.reportUsers(users)
	}
}

func (c *checker) reportUsers(users *access.SourceUsers) {
	const fix = "Before a failover, " + access.MissingUsersAdvice + "."
	needed, doubtful := users.Missing(c.node.Image, c.node.Static)
	if len(needed) > 0 {
		c.warn("users", "the mirror is at risk, because this cluster lacks SCRAM users with ACLs on the topics: "+list("user", needed), fix)
	}
	if len(doubtful) > 0 {
		c.warn("users", "SCRAM users that may use the topics have no credential for their mechanism here: "+list("user", doubtful), fix)
	}
	if len(needed)+len(doubtful) == 0 {
		c.ok("users", "no SCRAM user of the topics is missing here")
	}
}

// checkImport returns the source's credentials if the mirror is set up to import them and can.
func (c *checker) checkImport(ctx context.Context) fetch.Settings {
	if !config.MirrorValues(c.configs).Bool(config.MirrorUsersImport) || config.CheckApproved(c.configs) != nil {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, importTimeout, messages.ErrTimedOut)
	defer cancel()
	credentials, err := (&target.CredentialReader{Clock: c.node.Clock}).Read(ctx, c.source, c.configs)
	switch {
	case fetch.IsDenied(err):
		c.fail("users", "SCRAM credentials cannot be imported: "+err.Error(), c.grant("ClusterAction --operation DescribeConfigs", "cluster", nil))
	case err != nil:
		c.fail("users", "SCRAM credentials cannot be imported: "+err.Error(), "Check the mirror's controller.* configs, or create the users here and unset "+config.MirrorUsersImport+".")
	default:
		c.ok("users", "SCRAM credentials can be imported")
		return credentials
	}
	return nil
}

// checkSettings warns about quotas and group configs that the source does not let the mirror read.
func (c *checker) checkSettings(ctx context.Context) {
	v := config.MirrorValues(c.configs)
	if v.Bool(config.MirrorQuotasImport) {
		if _, err := c.source.Quotas(ctx); fetch.IsDenied(err) {
			c.warn("permissions", "client quotas are not copied: DESCRIBE_CONFIGS is missing on the cluster", c.grant("DescribeConfigs", "cluster", nil))
		}
	}
	include, includeErr := messages.CompilePatterns(v.List(config.MirrorGroupsInclude))
	exclude, excludeErr := messages.CompilePatterns(v.List(config.MirrorGroupsExclude))
	names, err := c.source.ConfiguredGroups(ctx)
	if errors.Join(includeErr, excludeErr, err) != nil {
		return // checkGroups reports such errors
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !include.Match(name) || exclude.Match(name) })
	if _, unread, _ := c.source.GroupConfigs(ctx, names); len(unread) > 0 {
		denied := slices.Collect(maps.Keys(unread))
		c.warn("permissions", "group configs are not copied: DESCRIBE_CONFIGS is missing on "+list("group", denied), c.grant("DescribeConfigs", "group", denied))
	}
}
