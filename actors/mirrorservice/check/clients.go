package check

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/config"
)

// markerLibraries are the client libraries that return a control record to the application, with their default client
// IDs.
var markerLibraries = []struct {
	name     string
	clientID *regexp.Regexp
	remedy   string
}{
	{
		"kafka-go", regexp.MustCompile(`\(github\.com/segmentio/kafka-go\)$`),
		"Let the application skip a message whose key is the four bytes 0, 1, 0, 7.",
	},
	{
		"kafka-python before 2.0.6", regexp.MustCompile(`^kafka-python-([01]\.[0-9.]+|2\.0\.[0-5])$`),
		"Upgrade kafka-python.",
	},
}

// checkClients notes the groups that can get the MIRROR_PID_RESET of a failover as a record. It recognizes only running
// members with default client IDs, so it reports nothing if it finds none.
func (c *checker) checkClients(ctx context.Context, wanted func(topic string) bool) {
	isSelected := c.local.Image.Mirror(c.request.Mirror).SelectedGroups()
	listed, _ := c.source.Groups(ctx) // the check of the offsets reports groups that cannot be read
	var names []string
	for _, g := range listed {
		if isSelected(g.Name) && g.Protocol == "consumer" && g.State != "Empty" {
			names = append(names, g.Name)
		}
	}
	members := c.source.GroupMembers(ctx, names)
	for _, library := range markerLibraries {
		readers := map[string][]string{} // the groups, by topic
		for _, m := range members {
			for _, topic := range m.Topics {
				if library.clientID.MatchString(m.ClientID) && wanted(topic) {
					readers[topic] = append(readers[topic], m.Group)
				}
			}
		}
		marked, exemptible := c.findMarkers(ctx, slices.Sorted(maps.Keys(readers)))
		if len(marked) == 0 {
			continue
		}
		var groups []string
		for _, topic := range marked {
			groups = append(groups, readers[topic]...)
		}
		slices.Sort(groups)
		fix := library.remedy
		if len(exemptible) > 0 {
			fix += fmt.Sprintf(" Unless an application stores its offsets outside Kafka, "+
				"%s can do without the marker instead, having no idempotent producers: "+
				"add entries such as !%s to the mirror config %s.", list("topic", exemptible),
				strings.ReplaceAll(exemptible[0], ".", "[.]"), config.MirrorOffsetJumpTopics)
		}
		c.warn("clients", fmt.Sprintf("%s: the client IDs show %s, which returns a failover's marker as a record, "+
			"so a deserializer can fail in each partition of %s "+
			"in which a group is behind or has no offset",
			list("group", slices.Compact(groups)), library.name, list("topic", marked)), fix)
	}
}

// findMarkers returns the topics to which a failover would append MIRROR_PID_RESET, and those of them in which only the
// offset jump needs it. A topic that cannot be described counts as one with the default configs and with producers.
func (c *checker) findMarkers(ctx context.Context, names []string) (marked, exemptible []string) {
	if len(names) == 0 {
		return nil, nil
	}
	described, _ := c.source.Topics(ctx, names)
	configs, _ := c.source.TopicConfigs(ctx, names, config.CleanupPolicy, config.RetentionMs, config.RetentionBytes)
	plain := c.source.TopicsWithoutProducers(ctx, names)
	rules := c.local.Image.Mirror(c.request.Mirror).JumpRules()
	for _, name := range names {
		values := map[string]string{}
		maps.Copy(values, configs[name].Defaults)
		maps.Copy(values, configs[name].Overrides)
		if plain[name] && !rules.Applies(name, len(described.Topics[name].Partitions), values) {
			continue
		}
		marked = append(marked, name)
		if plain[name] {
			exemptible = append(exemptible, name)
		}
	}
	return marked, exemptible
}
