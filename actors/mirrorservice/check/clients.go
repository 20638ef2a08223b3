package check

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/actors/mirror/groupsync"
	"kagami/fetch"
	"kagami/internal/config"
)

// markerLibraries are the client libraries that return a control record to the application, with their default client IDs.
var markerLibraries = []struct {
	name     string
	clientID *regexp.Regexp
	remedy   string
}{
	{"kafka-go", regexp.MustCompile(`\(github\.com/segmentio/kafka-go\)$`), "Let the application skip a record whose key is the four bytes 0, 0, 0, 7."},
	{"kafka-python before 2.0.6", regexp.MustCompile(`^kafka-python-([01]\.[0-9.]+|2\.0\.[0-5])$`), "Upgrade kafka-python."},
}

// checkClients notes the groups that would get the marker of an offset jump as a record if they are behind at a failover. It
// recognizes only running members with default client IDs, so it reports nothing if it finds none.
func (c *checker) checkClients(ctx context.Context, wanted func(topic string) bool) {
	isSelected := groupsync.SelectedGroups(c.local.Image.Mirror(c.request.Mirror))
	listed, _ := c.source.Groups(ctx) // the check of the offsets reports groups that cannot be read
	var names []string
	for _, g := range listed {
		if isSelected(g.Name) && g.Protocol == "consumer" && g.State != "Empty" {
			names = append(names, g.Name)
		}
	}
	members := c.source.GroupMembers(ctx, names)
	for _, library := range markerLibraries {
		affected := slices.DeleteFunc(slices.Clone(members), func(m fetch.GroupMember) bool { return !library.clientID.MatchString(m.ClientID) })
		jumps, groups, topics := c.findJumps(ctx, affected, wanted), map[string]bool{}, map[string]bool{}
		for _, m := range affected {
			for _, topic := range m.Topics {
				if jumps[topic] {
					groups[m.Group], topics[topic] = true, true
				}
			}
		}
		if len(groups) == 0 {
			continue
		}
		first := slices.Min(slices.Collect(maps.Keys(topics)))
		c.warn("clients",
			fmt.Sprintf("%s: the client IDs show %s, so a group that is behind at a failover gets one control record from each partition of %s, on which a deserializer can fail",
				list("group", slices.Collect(maps.Keys(groups))), library.name, list("topic", slices.Collect(maps.Keys(topics)))),
			fmt.Sprintf("%s If a topic has no idempotent producers, and no application stores its offsets outside Kafka, you can instead exempt it from the offset jump: add !%s to the mirror config %s.",
				library.remedy, strings.ReplaceAll(first, ".", "[.]"), config.MirrorOffsetJumpTopics))
	}
}

// findJumps returns the wanted topics of the members that a failover would give an offset jump.
func (c *checker) findJumps(ctx context.Context, members []fetch.GroupMember, wanted func(topic string) bool) map[string]bool {
	jumps := map[string]bool{}
	for _, m := range members {
		for _, topic := range m.Topics {
			if wanted(topic) {
				jumps[topic] = true
			}
		}
	}
	if len(jumps) == 0 {
		return nil
	}
	// A topic that cannot be described counts as one with the default configs.
	names := slices.Collect(maps.Keys(jumps))
	described, _ := c.source.Topics(ctx, names)
	configs, _ := c.source.TopicConfigs(ctx, names, config.CleanupPolicy, config.RetentionMs, config.RetentionBytes)
	rules := c.local.Image.Mirror(c.request.Mirror).JumpRules()
	for _, name := range names {
		values := map[string]string{}
		maps.Copy(values, configs[name].Defaults)
		maps.Copy(values, configs[name].Overrides)
		jumps[name] = rules.Applies(name, len(described.Topics[name].Partitions), values)
	}
	return jumps
}
