// Package check tests whether this node can mirror from a source: connections, TLS, credentials,
// ACLs, topic names and disk space. It uses its own connections and changes nothing on either
// cluster.
package check

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// probeTimeout limits the connection test of one address.
	probeTimeout = 5 * time.Second
	// totalTimeout limits all checks together. It is shorter than the 30 s that clients wait for a
	// response, so that they receive the findings.
	totalTimeout = 25 * time.Second
	namesShown   = 5
	// importTimeout keeps an unreachable controller from using up totalTimeout.
	importTimeout = 15 * time.Second
)

// Node describes the node that runs the checks.
type Node struct {
	ID       messages.NodeID
	Image    *metadata.Image
	Settings config.Values
	Static   map[string]string // the settings in the node's file
	Secrets  *secrets.Ring
	Clock    clock.Clock
	// FreeBytes is the free space in the data directory above the mirror reserve, or -1 if it is unknown.
	FreeBytes int64
	// LogBytes holds the size of each replica on the node.
	LogBytes map[messages.TopicPartition]int64
}

type checker struct {
	node     Node
	request  messages.SourceCheck
	configs  map[string]string
	conn     fetch.Config
	source   *fetch.Source
	brokers  []fetch.Broker // the source brokers that responded
	findings []messages.Finding
}

// Run tests the source and returns the findings in the order in which the checks ran. A check is
// skipped if it depends on an earlier one that failed. Run returns an error only if the request is
// invalid, for example if it names an unknown mirror.
func Run(ctx context.Context, node Node, request messages.SourceCheck) ([]messages.Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, totalTimeout)
	defer cancel()
	c := &checker{node: node, request: request, configs: request.Configs}
	var err error
	if c.configs != nil {
		if err := config.Mirror().Validate(c.configs); err != nil {
			return nil, err
		}
	} else if m := node.Image.Mirror(request.Mirror); m == nil {
		return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, request.Mirror)
	} else if c.configs, err = metadata.OpenConfigs(node.Secrets, messages.ResourceClusterMirror, m.Name, m.Configs); err != nil {
		c.fail("credentials", err.Error(), "Add the encryption key to the node's "+config.SecretsKeyFile+".")
		return c.findings, nil
	}
	if c.conn, err = fetch.ParseConfig(c.configs); err != nil {
		return nil, err
	}
	selector, err := c.topicSelector()
	if err != nil {
		return nil, err
	}
	c.checkConnections(ctx)
	if len(c.brokers) == 0 || request.ConnectionOnly {
		return c.findings, nil
	}
	if c.source, err = c.open(ctx, c.brokers[0].Address()); err != nil {
		return nil, err
	}
	defer func() { _ = c.source.Close() }()
	topics := c.checkTopics(ctx, selector)
	if len(topics) > 0 {
		c.checkTopicPermissions(ctx, topics)
		c.checkConflicts(topics)
		c.checkLoops(ctx, topics)
	}
	c.checkConsistentPoint(ctx)
	c.checkGroups(ctx)
	c.checkACLs(ctx)
	c.checkSettings(ctx)
	c.checkUsers(ctx, slices.Sorted(maps.Keys(topics)))
	c.checkDisk(ctx, topics)
	return c.findings, nil
}

func (c *checker) open(ctx context.Context, address string) (*fetch.Source, error) {
	conn := c.conn
	conn.Bootstrap = []string{address}
	return fetch.NewSource(ctx, fetch.SourceConfig{Source: conn, Mirror: c.request.Mirror, Node: c.node.ID, Log: zap.NewNop()})
}

func (c *checker) ok(check, message string) {
	c.findings = append(c.findings, messages.Finding{Check: check, Status: messages.CheckOK, Message: message})
}

func (c *checker) warn(check, message, fix string) {
	c.findings = append(c.findings, messages.Finding{Check: check, Status: messages.CheckWarning, Message: message, Fix: fix})
}

func (c *checker) fail(check, message, fix string) {
	c.findings = append(c.findings, messages.Finding{Check: check, Status: messages.CheckFailed, Message: message, Fix: fix})
}

// incomplete records that a check could not finish. It reports a failure rather than a warning,
// because the source may have the problem that the check looks for.
func (c *checker) incomplete(check string, err error) {
	c.fail(check, "the check did not finish: "+err.Error(), "Check that all source brokers are reachable and healthy, and try again.")
}

// list formats a count and the first few names, such as "2 topics (a, b)". A single name is
// formatted as "topic a".
func list(noun string, names []string) string {
	shown := slices.Sorted(slices.Values(names))
	if len(shown) > namesShown {
		shown = append(shown[:namesShown], fmt.Sprintf("and %d more", len(names)-namesShown))
	}
	if len(names) == 1 {
		return noun + " " + names[0]
	}
	return fmt.Sprintf("%d %ss (%s)", len(names), noun, strings.Join(shown, ", "))
}
