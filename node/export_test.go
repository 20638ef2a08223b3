package node

import (
	"context"

	"kagami/admin"
	"kagami/cluster/bus"
	"kagami/internal/security/secrets"
)

// Internals that the tests in package node_test use.
const JournalDir = journalDir

func (n *Node) Queries() admin.Queries                { return n.queries }
func (n *Node) Sample() admin.Sample                  { return n.sampler.Sample(context.Background()) }
func (n *Node) Secrets() *secrets.Ring                { return n.cfg.secrets }
func (c *Config) ClusterOptions() *bus.ClusterOptions { return c.cluster }
