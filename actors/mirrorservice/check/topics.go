package check

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
)

// selection describes the source topics to test.
type selection struct {
	messages.TopicSelector
	mirrored []string // topics that are already in the mirror and not stopped; tested even if no pattern selects them
	stopped  []string // topics of the mirror that were failed over
}

func (c *checker) topicSelector() (s selection, err error) {
	patterns := messages.EffectiveTopicPatterns(c.configs)
	if len(c.request.Topics) > 0 {
		s.TopicSelector, err = patterns.StartSelector(c.request.Topics, nil)
		return s, err
	}
	members := c.node.Image.TopicsOfMirror(c.request.Mirror)
	for _, t := range members {
		if t.Desired == messages.DesiredStopped {
			s.stopped = append(s.stopped, t.Name)
		} else {
			s.mirrored = append(s.mirrored, t.Name)
		}
	}
	if len(patterns.Include) == 0 && len(members) == 0 {
		patterns.Include = []string{".*"}
	}
	s.TopicSelector, err = patterns.Compile()
	return s, err
}

// checkTopics returns the source topics that s selects, by name. It records a warning if there are
// none, and a failure for each explicitly named topic that is missing or inaccessible.
func (c *checker) checkTopics(ctx context.Context, s selection) map[string]fetch.SourceTopic {
	all, err := c.source.Topics(ctx, nil)
	if err != nil {
		c.incomplete("topics", err)
		return nil
	}
	topics := map[string]fetch.SourceTopic{}
	var hidden []string
	for name, t := range all.Topics {
		if !t.Internal && s.Discovers(name) {
			topics[name] = t
		} else if !t.Internal && s.ExcludesOnlyByDefault(name) && !slices.Contains(s.mirrored, name) {
			hidden = append(hidden, name)
		}
	}
	if len(hidden) > 0 {
		c.warn("topics", "the default exclude pattern leaves out "+list("topic", hidden), "The mirror's "+messages.DefaultExcludeAdvice+".")
	}
	// The source's topic list omits topics that the mirror's user may not describe. Collect the
	// expected topics that are not listed. checkUnlisted requests them by name, which shows whether
	// they are missing or access is denied.
	unlisted := []string{}
	for _, name := range s.mirrored {
		if t, listed := all.Topics[name]; listed {
			topics[name] = t
		} else {
			unlisted = append(unlisted, name)
		}
	}
	for _, pattern := range s.Include.Items() {
		_, listed := all.Topics[pattern]
		if !listed && !strings.ContainsAny(pattern, `\*+?()|[]{}^$`) && !slices.Contains(unlisted, pattern) {
			unlisted = append(unlisted, pattern)
		}
	}
	if len(topics) > 0 {
		c.ok("topics", "selected "+list("topic", slices.Collect(maps.Keys(topics))))
	} else if len(unlisted) == 0 && len(s.stopped) > 0 {
		c.warn("topics", "nothing is mirrored after the failover of "+list("topic", s.stopped), "To test these topics before mirroring them again, name them with --topics.")
	} else if len(unlisted) == 0 {
		c.warn("topics", fmt.Sprintf("no source topic is selected by %q", messages.FormatList(s.Include.Items())),
			"Check the spelling: a pattern must match the whole name. A source with ACLs also hides topics from this user. In that case: "+c.grant("Read --operation DescribeConfigs", "topic", []string{"*"}))
	}
	c.checkUnlisted(ctx, unlisted)
	return topics
}

func (c *checker) checkUnlisted(ctx context.Context, names []string) {
	named, err := c.source.Topics(ctx, names)
	if err != nil {
		c.incomplete("topics", err)
		return
	}
	var denied, missing []string
	for name, t := range named.Topics {
		if fetch.IsDenied(t.Err) {
			denied = append(denied, name)
		} else if t.Err != nil {
			missing = append(missing, name)
		}
	}
	if len(denied) > 0 {
		c.fail("permissions", "the mirror has no access to "+list("topic", denied), c.grant("Read --operation DescribeConfigs", "topic", denied))
	}
	if len(missing) > 0 {
		c.fail("topics", "the source does not have "+list("topic", missing), "Correct the name, create the topic on the source, or stop mirroring the topic.")
	}
}

func (c *checker) checkConflicts(topics map[string]fetch.SourceTopic) {
	var foreign, copies []string
	for name, t := range topics {
		switch local := c.node.Image.Topic(name); {
		case local == nil, local.Mirror == c.request.Mirror && local.Desired != messages.DesiredStopped && local.IsCopyOf(t.ID):
		case (local.ID == t.ID || local.SourceID() != local.ID && local.IsCopyOf(t.ID)) && (local.Mirror == "" || local.Desired == messages.DesiredStopped):
			copies = append(copies, name)
		default:
			foreign = append(foreign, name)
		}
	}
	if len(foreign) > 0 {
		c.fail("conflicts", "the destination has a different topic, or one in another mirror, under the name of "+list("topic", foreign),
			"Add the names to the mirror's "+config.MirrorTopicsExclude+", or delete the topics on the destination.")
	}
	if len(copies) > 0 {
		c.warn("conflicts", "the destination has a writable copy, which is not mirrored, of "+list("topic", copies),
			"This is expected after a failover. To see what mirroring again would remove, run kagami mirror start --dry-run.")
	}
	if len(foreign)+len(copies) == 0 {
		c.ok("conflicts", "no topic on the destination is in the way")
	}
}

// checkLoops records a failure if the source mirrors any of the topics from this cluster, and a warning
// if the source does not disclose that. It records nothing if the source has no mirror APIs.
func (c *checker) checkLoops(ctx context.Context, topics map[string]fetch.SourceTopic) {
	mirrors, err := c.source.AllMirrors(ctx, c.node.Image.ClusterID())
	if err != nil {
		c.incomplete("loops", err)
		return
	}
	var loops, unknown []string
	for name := range topics {
		if local := c.node.Image.Topic(name); local != nil && local.Mirror == c.request.Mirror && local.Desired == messages.DesiredStopped {
			continue // After a failover, the source is expected to mirror the topic back.
		}
		if err := mirrors.CheckLoop(name); errors.Is(err, fetch.ErrMirrorLoop) {
			loops = append(loops, name)
		} else if err != nil {
			unknown = append(unknown, name)
		}
	}
	if len(loops) > 0 {
		c.fail("loops", "the source is itself mirroring "+list("topic", loops), "Stop mirroring the topics on the source, or exclude them from this mirror.")
	}
	if len(unknown) > 0 {
		c.warn("loops", "the source does not disclose whether it mirrors "+list("topic", unknown)+", so a failback needs --force",
			"The source needs mirror.version=1, and the mirror needs DESCRIBE_CONFIGS on the topics and DESCRIBE on the source's mirrors. "+c.grant("Describe", "cluster-mirror", []string{"*"}))
	}
	if mirrors.Supported && len(loops)+len(unknown) == 0 {
		c.ok("loops", "the source does not mirror the selected topics")
	}
}

// diskUseWarning is the fraction of the free disk space that the data to be copied may take before
// the disk check warns.
const diskUseWarning = 0.8

func (c *checker) checkDisk(ctx context.Context, topics map[string]fetch.SourceTopic) {
	if c.node.FreeBytes < 0 {
		c.warn("disk", "the free disk space is unknown on this operating system", "Compare the free space in log.dirs with the size of the source's topics.")
		return
	}
	free := humanize.IBytes(uint64(c.node.FreeBytes))
	sizes, err := c.source.LogSizes(ctx, c.brokers)
	if fetch.IsDenied(err) {
		c.warn("disk", free+" are free, but the source does not disclose the size of its topics", c.grant("Describe", "cluster", nil))
		return
	} else if err != nil {
		c.warn("disk", fmt.Sprintf("%s are free, but the size of the source's topics is unknown: %v", free, err), "Compare the free space with the size of the source's topics.")
		return
	}
	c.compareWithFreeSpace(c.bytesToCopy(topics, sizes))
}

func (c *checker) compareWithFreeSpace(needed int64) {
	message := fmt.Sprintf("about %s remain to be copied, and %s are free", humanize.IBytes(uint64(needed)), humanize.IBytes(uint64(c.node.FreeBytes)))
	const fix = "Add disk space or nodes, mirror fewer topics, or shorten their retention on the source."
	switch {
	case needed > c.node.FreeBytes:
		c.fail("disk", message, fix)
	case float64(needed) > diskUseWarning*float64(c.node.FreeBytes):
		c.warn("disk", message, fix)
	default:
		c.ok("disk", message)
	}
}

// bytesToCopy estimates how much the selected topics will add to this node's disk. It assumes that
// new partitions are spread evenly over the nodes.
func (c *checker) bytesToCopy(topics map[string]fetch.SourceTopic, sizes map[messages.TopicPartition]int64) int64 {
	share := min(1, float64(c.node.Settings.Int(config.DefaultReplicationFactor))/float64(max(1, len(c.node.Image.Nodes()))))
	var total float64
	for tp, size := range sizes {
		if _, selected := topics[tp.Topic]; !selected {
			continue
		}
		local := c.node.Image.Topic(tp.Topic)
		if local == nil || int(tp.Partition) >= len(local.Partitions) {
			total += float64(size) * share
		} else if p, _ := local.Partition(tp.Partition); slices.Contains(p.Replicas, c.node.ID) {
			total += float64(max(0, size-c.node.LogBytes[tp]))
		}
	}
	return int64(min(math.Ceil(total), math.MaxInt64/2))
}
