package group

import (
	"fmt"
	"hash/fnv"
	"iter"
	"regexp"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
)

// Topics is an immutable snapshot of the cluster's topics.
type Topics interface {
	// Version increases whenever a topic name, ID or partition count changes.
	Version() int64
	// Topic returns a topic's ID and partition count.
	Topic(name string) (id messages.TopicID, partitions int32, ok bool)
	Name(id messages.TopicID) (name string, ok bool)
	// Names yields all topic names in any order.
	Names() iter.Seq[string]
}

// noTopics is the empty snapshot used until SetTopics is called.
type noTopics struct{}

func (noTopics) Version() int64 { return 0 }

func (noTopics) Topic(string) (messages.TopicID, int32, bool) { return messages.TopicID{}, 0, false }

func (noTopics) Name(messages.TopicID) (string, bool) { return "", false }

func (noTopics) Names() iter.Seq[string] { return func(func(string) bool) {} }

// SetTopics replaces the topic snapshot. Groups react on their next heartbeat.
func (c *Core) SetTopics(t Topics) { c.topics = t }

// compileRegex compiles an RE2 subscription pattern that must match entire topic names.
func compileRegex(pattern string) (*regexp.Regexp, error) {
	re, err := messages.CompileClientPattern(pattern)
	if err != nil {
		return nil, fmt.Errorf("SubscribedTopicRegex: %w", err)
	}
	return re, nil
}

// resolveRegex returns the sorted names of the topics that match a pattern. If visible is not nil,
// it omits the topics that visible rejects, which the client is not authorized to see.
func (c *Core) resolveRegex(pattern string, visible func(string) bool) []string {
	out := []string{}
	re, err := compileRegex(pattern)
	if err != nil {
		return out // An invalid pattern, perhaps stored by another release, matches no topics.
	}
	for name := range c.topics.Names() {
		if re.MatchString(name) && (visible == nil || visible(name)) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// subscription returns a member's subscribed topics, including ones that do not exist.
func (con *consumer) subscription(m *consumerMember) []string {
	if m.info.Regex == "" {
		return m.info.Topics
	}
	out := slices.Concat(m.info.Topics, con.regexes[m.info.Regex].Topics)
	slices.Sort(out)
	return slices.Compact(out)
}

func (con *consumer) subscribesTo(topic string) bool {
	for _, m := range con.members {
		if slices.Contains(m.info.Topics, topic) ||
			(m.info.Regex != "" && slices.Contains(con.regexes[m.info.Regex].Topics, topic)) {
			return true
		}
	}
	return false
}

// topicsHash hashes the names, IDs and partition counts of the subscribed topics. It returns 0 if
// none exists.
func (c *Core) topicsHash(con *consumer) int64 {
	names := map[string]struct{}{}
	for _, m := range con.members {
		for _, name := range con.subscription(m) {
			names[name] = struct{}{}
		}
	}
	h := fnv.New64a()
	found := false
	for _, name := range sortedKeys(names) {
		id, partitions, ok := c.topics.Topic(name)
		if !ok {
			continue
		}
		found = true
		_, _ = fmt.Fprintf(h, "%s\x00%x\x00%d\x00", name, id, partitions) // Writing to a hash cannot fail.
	}
	if !found {
		return 0
	}
	return int64(h.Sum64())
}

// dropUnusedRegexes deletes the patterns that no member uses, and returns those in use.
func (c *Core) dropUnusedRegexes(g *group) (used map[string]struct{}) {
	con := g.consumer
	used = map[string]struct{}{}
	for _, m := range con.members {
		if m.info.Regex != "" {
			used[m.info.Regex] = struct{}{}
		}
	}
	for _, pattern := range sortedKeys(con.regexes) {
		if _, ok := used[pattern]; !ok {
			c.applyAndQueue(g, groups.Record{Group: g.id, Kind: groups.KindRegex, Pattern: pattern, Tombstone: true})
		}
	}
	return used
}

// refreshRegexes updates the stored list of matching topics for each regex subscription that is
// new, or for all of them if the cluster's topics have changed. It also deletes unused patterns.
func (c *Core) refreshRegexes(now int64, g *group, visible func(string) bool) {
	con := g.consumer
	used := c.dropUnusedRegexes(g)
	for _, pattern := range sortedKeys(used) {
		previous, known := con.regexes[pattern]
		if known && con.topicsVersion == c.topics.Version() {
			continue
		}
		if topics := c.resolveRegex(pattern, visible); !known || !slices.Equal(topics, previous.Topics) {
			c.applyAndQueue(g, groups.Record{
				Group:   g.id,
				Kind:    groups.KindRegex,
				Pattern: pattern,
				Regex:   &groups.Regex{Topics: topics, Version: c.topics.Version(), Millis: now},
			})
		}
	}
}
