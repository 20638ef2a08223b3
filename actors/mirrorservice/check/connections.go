package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	probeParallelism = 32
	fixProtocol      = "Check that the port is a Kafka listener, and that security.protocol (now %s) matches " +
		"the listener."
)

// probe is the result of connecting to one address. If the connection failed, err is set, check
// names the step that failed ("connection", "tls" or "credentials"), and fix is advice for the
// operator.
type probe struct {
	cluster fetch.Cluster
	err     error
	check   string
	fix     string
}

// checkConnections connects to the bootstrap addresses and then to every broker that the source
// advertises. It stores the brokers that responded in c.brokers.
func (c *checker) checkConnections(ctx context.Context) {
	seeds := c.probeAll(ctx, c.conn.Bootstrap, "Check "+config.BootstrapServers+
		", that the source is running, and that DNS and firewalls let the node reach it.")
	first := slices.IndexFunc(seeds, func(p probe) bool { return p.err == nil })
	if first < 0 {
		if address := c.conn.Reachable(ctx).Bootstrap[0]; address != c.conn.Bootstrap[0] {
			if learned := c.probe(ctx, address); learned.err == nil {
				first = len(seeds)
				seeds = append(seeds, learned)
			}
		}
	}
	for i, p := range seeds {
		report := c.warn
		if first < 0 {
			report = c.fail
		}
		if p.err != nil {
			report(p.check, fmt.Sprintf("bootstrap server %s: %v", c.conn.Bootstrap[i], p.err), p.fix)
		}
	}
	if first < 0 || !c.checkIdentity(seeds[first].cluster) {
		return
	}
	cluster := seeds[first].cluster
	c.clusterID = cluster.ID
	// The mirror does not need this cluster's own guests, and they may turn its user away.
	guests := metadata.GuestsIn(c.node.Image, cluster.ID)
	cluster.Brokers = slices.DeleteFunc(cluster.Brokers, func(b fetch.Broker) bool { return guests[b.ID] })
	slices.SortFunc(cluster.Brokers, func(a, b fetch.Broker) int { return cmp.Compare(a.ID, b.ID) })
	var addresses []string
	for _, b := range cluster.Brokers {
		addresses = append(addresses, b.Address())
	}
	const fixAdvertised = "Make this address lead from the node to the broker, or correct advertised.listeners " +
		"on the broker."
	for i, p := range c.probeAll(ctx, addresses, fixAdvertised) {
		name := fmt.Sprintf("broker %d at %s", cluster.Brokers[i].ID, addresses[i])
		switch {
		case p.err != nil:
			c.fail(p.check, fmt.Sprintf("%s: %v", name, p.err), p.fix)
		case p.cluster.ID != cluster.ID:
			c.fail("connection", fmt.Sprintf("%s: the address leads to another cluster, %s", name, p.cluster.ID),
				fixAdvertised)
		default:
			c.ok("connection", name+" responds")
			c.brokers = append(c.brokers, cluster.Brokers[i])
		}
	}
	if len(c.brokers) < len(addresses) {
		return
	}
	if c.usesTLS() {
		c.ok("tls", "the certificates of all brokers are trusted")
	}
	if c.conn.Auth.Mechanism != "" {
		c.ok("credentials", fmt.Sprintf("all brokers accept %s with %s", c.conn.Auth.User, c.conn.Auth.Mechanism))
	}
}

// checkIdentity records a finding and reports whether the cluster can be the mirror's source. The
// cluster must have brokers and must not be this cluster. If the mirror has stored a source cluster
// ID, the cluster must not report a different one.
func (c *checker) checkIdentity(cluster fetch.Cluster) bool {
	known := c.configs[config.MirrorSourceClusterID]
	switch {
	case cluster.ID == c.node.Image.ClusterID():
		c.fail("source", "the source is the destination cluster itself",
			"Set "+config.BootstrapServers+" to another cluster.")
	case known != "" && cluster.ID != "" && known != cluster.ID:
		c.fail("source", fmt.Sprintf("the source's cluster ID is %s, but the mirror was created for %s",
			cluster.ID, known),
			"Restore the original source at this address, or change the mirror's "+config.BootstrapServers+
				" with kafka-configs. "+
				messages.AcceptSourceAdvice(c.request.Mirror, cluster.ID))
	case len(cluster.Brokers) == 0:
		c.fail("source", "the source lists no brokers", "Try again when the source has started.")
	default:
		c.ok("source", fmt.Sprintf("cluster %s has %s",
			cmp.Or(cluster.ID, "without an ID"), plural.Count(len(cluster.Brokers), "broker")))
		return true
	}
	return false
}

func (c *checker) usesTLS() bool { return strings.HasSuffix(c.conn.Auth.Protocol, "SSL") }

func (c *checker) probeAll(ctx context.Context, addresses []string, fixUnreachable string) []probe {
	probes := make([]probe, len(addresses))
	parallel.For(len(addresses), probeParallelism, func(i int) {
		probes[i] = c.probe(ctx, addresses[i])
		probes[i].fix = cmp.Or(probes[i].fix, fixUnreachable)
	})
	return probes
}

// probe tests one address. It first only opens a connection and then sends a request, so that it
// can distinguish network and TLS errors from authentication errors. If the address is unreachable
// and there is no specific advice, the result's fix is empty, and the caller fills it in.
func (c *checker) probe(ctx context.Context, address string) probe {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	failed := func(check string, err error, fix string) probe {
		if advice := auth.Advice(err); advice != "" {
			fix = strings.ToUpper(advice[:1]) + advice[1:] + "."
		}
		if ctx.Err() != nil {
			err = fmt.Errorf("no response within %s", probeTimeout)
		} else if op, ok := errors.AsType[*net.OpError](err); ok {
			// Drop the addresses from the error. They include the local port, which differs on each
			// node and would prevent identical findings of several nodes from being merged.
			err = op.Err
		}
		return probe{check: check, err: err, fix: fix}
	}
	wrongProtocol := fmt.Sprintf(fixProtocol, c.conn.Auth.Protocol)
	conn, err := c.conn.Auth.Dial(ctx, "tcp", address)
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return failed("connection", err, "")
	} else if _, ok := errors.AsType[*auth.StoreError](err); ok {
		return failed("tls", err, "Check the ssl.* settings. The files that they name must exist on every node.")
	} else if err != nil {
		return failed("tls", err, wrongProtocol+" Then check the ssl.* settings and the broker's certificate.")
	}
	_ = conn.Close()
	source, err := c.open(ctx, address)
	if err != nil {
		return failed("credentials", err, "Correct the sasl.* settings.")
	}
	defer func() { _ = source.Close() }()
	cluster, err := source.Probe(ctx)
	switch {
	case err == nil:
		return probe{cluster: cluster}
	case fetch.IsLoginFailure(err):
		return failed("credentials", err,
			"Check the credentials, and that security.protocol and sasl.mechanism match the listener.")
	default:
		return failed("connection", err, wrongProtocol)
	}
}
