// Package check is a node's part of "kagami check". Every node tests its own connections to the source and its
// disk space. The list of checks in package protection is run by the mirror's coordinator, or as a preview if the
// mirror does not copy the topics yet. A preview changes nothing on either cluster.
package check

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/internal/security/secrets"
	"kagami/internal/timefmt"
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
	// passTimeout limits the wait for the coordinator's checks, and leaves time for that of the disk.
	passTimeout = 15 * time.Second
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
	// CheckNow runs the checks of a mirror if the node coordinates it, and waits for their results.
	CheckNow func(ctx context.Context, mirror string) error
}

type checker struct {
	node      Node
	request   messages.SourceCheck
	configs   map[string]string
	conn      fetch.Config
	local     source.Local
	clusterID string // of the source
	source    *fetch.Source
	brokers   []fetch.Broker // the source brokers that responded
	findings  []messages.Finding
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
	} else if c.configs, err = metadata.OpenConfigs(node.Secrets, messages.ResourceClusterMirror, m.Name,
		m.Configs); err != nil {
		c.fail("credentials", err.Error(), "Add the encryption key to the node's "+config.SecretsKeyFile+".")
		return c.findings, nil
	}
	if c.conn, err = fetch.ParseConfig(c.configs); err != nil {
		return nil, err
	}
	if request.ConnectionOnly {
		c.checkConnections(ctx)
		return c.findings, nil
	}
	running, err := c.selectTopics()
	if err != nil {
		return nil, err
	}
	var coordinator sync.WaitGroup
	var late error
	if running {
		coordinator.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, passTimeout)
			defer cancel()
			late = node.CheckNow(ctx, request.Mirror)
		})
	}
	c.checkConnections(ctx)
	coordinator.Wait()
	switch {
	case len(c.brokers) == 0 && running:
		return c.findings, nil
	case len(c.brokers) == 0:
		return append(c.findings, protection.Results(nil, protection.Checks())...), nil
	case late != nil:
		c.warn("source", "not all checks have finished within "+timefmt.Duration(passTimeout)+
			", so some results below are from an earlier run", "Repeat the command in a minute.")
	}
	if c.source, err = c.open(ctx, c.brokers[0].Address()); err != nil {
		return nil, err
	}
	defer func() { _ = c.source.Close() }()
	wanted := c.local.Wants
	if !running {
		topics := c.preview(ctx)
		wanted = func(name string) bool {
			_, found := slices.BinarySearch(topics, name)
			return found
		}
	}
	c.checkDisk(ctx, wanted)
	c.checkWindow(ctx, wanted)
	c.checkClients(ctx, wanted)
	return c.findings, nil
}

// selectTopics sets c.local. running means that the request is about what an existing mirror copies now.
func (c *checker) selectTopics() (running bool, err error) {
	image := c.node.Image
	name := c.request.Mirror
	if c.request.Configs != nil {
		image = image.WithMirrorConfigs(name, c.request.Configs)
	}
	if c.local, err = source.NewLocal(image, name); err != nil {
		return false, err
	}
	include := c.request.Topics
	if len(include) == 0 && len(c.local.Included().Items()) == 0 && len(image.TopicsOfMirror(name)) == 0 {
		include = []string{".*"}
	}
	if len(include) == 0 {
		return c.request.Configs == nil, nil
	}
	selector, err := image.Mirror(name).Patterns().StartSelector(include, nil)
	c.local = source.NewPreview(image, name, selector)
	return false, err
}

func (c *checker) open(ctx context.Context, address string) (*fetch.Source, error) {
	conn := c.conn
	conn.Bootstrap = []string{address}
	return fetch.NewSource(ctx, fetch.SourceConfig{
		Source: conn,
		Mirror: c.request.Mirror,
		Node:   c.node.ID,
		Log:    zap.NewNop(),
	})
}

func (c *checker) ok(check, message string) {
	c.findings = append(c.findings, messages.Finding{Check: check, Status: messages.CheckOK, Message: message})
}

func (c *checker) warn(check, message, fix string) {
	c.findings = append(c.findings, messages.Finding{
		Check:   check,
		Status:  messages.CheckWarning,
		Message: message,
		Fix:     fix,
	})
}

func (c *checker) fail(check, message, fix string) {
	c.findings = append(c.findings, messages.Finding{
		Check:   check,
		Status:  messages.CheckFailed,
		Message: message,
		Fix:     fix,
	})
}

// incomplete records that a check could not finish. It reports a failure rather than a warning,
// because the source may have the problem that the check looks for.
func (c *checker) incomplete(err error) {
	c.fail("source", "a check did not finish: "+err.Error(),
		"Check that all source brokers are reachable and healthy, and try again.")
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
	return fmt.Sprintf("%s (%s)", plural.Count(len(names), noun), strings.Join(shown, ", "))
}
