package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"kagami/messages"
)

// generator produces the commands of one seed. Each seed uses different command weights and fault
// rates, which makes rare histories more likely.
type generator struct {
	w          *simulation
	rng        *rand.Rand
	partitions int
	weights    []int
	sum        int
	// The percentage of commands that inject an event, such as a write or crash, instead of running a pending action.
	external int
	fail     int // One in this many actions fails; 0 means none.
	lose     int
	twice    int
	inOrder  int // How often, in percent, the oldest pending action is chosen instead of a random one.
}

// commandKind is a kind of external command that the generator can draw.
type commandKind struct {
	weight int
	always bool // Every run uses this kind of command, whatever its random seed.
	storm  bool // Runs that simulate frequent faults use this kind of command more often.
	make   func(g *generator) string
}

var commandKinds = []commandKind{
	{12, true, false, func(g *generator) string { return "write " + g.randomPartition(g.isProduceTarget) }},
	{3, false, false, func(g *generator) string { return "begin " + g.randomPartition(g.isProduceTarget) }},
	{3, false, false, func(g *generator) string { return "commit " + g.randomPartition(g.isProduceTarget) }},
	{10, true, false, (*generator).desiredStateCommand},
	{2, false, false, func(g *generator) string {
		return "all " + g.randomCluster().name + " " + []string{"active", "stopped"}[g.rng.IntN(2)]
	}},
	{14, true, false, func(g *generator) string { return "fetch " + g.randomLeader() }},
	{3, true, true, func(g *generator) string { return "resend " + g.randomNode().name }},
	{3, true, false, func(g *generator) string { return "timer " + g.randomLeader() }},
	{2, true, false, func(g *generator) string { return "refresh " + g.randomCluster().name }},
	{2, false, true, func(g *generator) string { return "crash " + g.randomNode().name }},
	{2, false, true, func(g *generator) string { return "crash " + g.randomCluster().name }},
	{
		2, false, true, func(g *generator) string {
			return fmt.Sprintf("elect %s %d", g.randomPartition(nil), 1+g.rng.IntN(3))
		},
	},
	{
		1, false, true, func(g *generator) string {
			return fmt.Sprintf("elect %s %d", g.randomPartition(nil), 1+g.rng.IntN(15))
		},
	},
	{2, false, false, func(g *generator) string {
		return fmt.Sprintf("unclean %s %d", g.randomPartition(g.isProduceTarget), 1+g.rng.IntN(4))
	}},
	{1, false, false, func(g *generator) string {
		return fmt.Sprintf("retain %s %d", g.randomPartition(g.isProduceTarget), 1+g.rng.IntN(6))
	}},
	{2, false, false, func(g *generator) string { return "link " + g.randomCluster().name + " down" }},
	{3, true, false, func(g *generator) string { return "link " + g.randomCluster().name + " up" }},
	{1, false, false, func(g *generator) string { return "link " + g.randomCluster().name + " foreign" }},
	{1, false, false, func(g *generator) string {
		return "lookup " + g.randomCluster().name + " " + []string{"ok", "blind", "silent"}[g.rng.IntN(3)]
	}},
	{1, false, false, func(g *generator) string { return "hints " + g.randomCluster().name + " " + g.randomOnOff() }},
	{1, false, false, func(g *generator) string {
		return "follower " + g.randomCluster().name + " " + []string{"up", "up", "lagging", "down"}[g.rng.IntN(4)]
	}},
	{1, false, false, func(g *generator) string { return "support " + g.randomCluster().name + " " + g.randomOnOff() }},
	{2, true, false, func(g *generator) string { return "recover " + g.randomPartition(nil) }},
	{1, false, false, func(g *generator) string { return "fault " + g.randomPartition(nil) }},
	{1, false, false, func(g *generator) string { return "over " + g.randomPartition(nil) }},
	{1, false, false, func(g *generator) string { return "policy " + g.randomPartition(nil) }},
	{1, false, false, func(g *generator) string { return "reconn " + g.randomCluster().name }},
}

func newGenerator(w *simulation, seed uint64) *generator {
	g := &generator{w: w, rng: rand.New(rand.NewPCG(seed, 78))}
	g.partitions = 1 + g.rng.IntN(simPartitions)
	stormy := g.rng.IntN(3) == 0
	for _, k := range commandKinds {
		weight := k.weight * []int{0, 1, 2, 4}[g.rng.IntN(4)]
		if k.always {
			weight = max(weight, k.weight)
		}
		if k.storm && stormy {
			weight = 4 * k.weight
		}
		g.weights = append(g.weights, weight)
		g.sum += weight
	}
	g.external = 8 + g.rng.IntN(20)
	g.fail = []int{0, 60, 20}[g.rng.IntN(3)]
	g.lose = []int{0, 30, 10}[g.rng.IntN(3)]
	g.twice = []int{0, 30, 10}[g.rng.IntN(3)]
	g.inOrder = []int{0, 50, 90}[g.rng.IntN(3)]
	if stormy {
		g.partitions = 1
		g.lose = 8
		g.twice = 6
		g.inOrder = 20
	}
	return g
}

func (g *generator) nextCommand() string {
	if len(g.w.actions) == 0 || g.rng.IntN(100) < g.external {
		return g.nextExternal()
	}
	i := g.rng.IntN(len(g.w.actions))
	if g.rng.IntN(100) < g.inOrder {
		i = 0
	}
	how := "run"
	switch {
	case g.oneIn(g.fail):
		how = "fail"
	case g.w.actions[i].net && g.oneIn(g.lose):
		how = "lose"
	case g.w.actions[i].net && g.oneIn(g.twice):
		how = "twice"
	}
	return how + " " + g.w.nameOf(i)
}

func (g *generator) oneIn(n int) bool { return n > 0 && g.rng.IntN(n) == 0 }

func (g *generator) nextExternal() string {
	at := g.rng.IntN(g.sum)
	for i, weight := range g.weights {
		if at -= weight; at < 0 {
			return commandKinds[i].make(g)
		}
	}
	return ""
}

func (g *generator) randomCluster() *cluster { return g.w.clusters[g.rng.IntN(2)] }

func (g *generator) randomNode() *node { return g.randomCluster().nodes[g.rng.IntN(simNodes)] }

func (g *generator) randomOnOff() string { return []string{"on", "on", "off"}[g.rng.IntN(3)] }

// randomPartition returns "CLUSTER TOPIC", preferring a cluster for which fits is true.
func (g *generator) randomPartition(fits func(c *cluster, p int) bool) string {
	p := g.rng.IntN(g.partitions)
	i := g.rng.IntN(2)
	if fits != nil && !fits(g.w.clusters[i], p) {
		i = 1 - i
	}
	return g.w.clusters[i].name + " " + topics[p]
}

// isProduceTarget reports whether clients should write to c. Clients start on cluster "a" and use
// cluster "b" only after a failover.
func (g *generator) isProduceTarget(c *cluster, p int) bool {
	return c.writable(p) && (c.name == "a" || c.image[p].desired != messages.DesiredNone)
}

// randomLeader returns "NODE TOPIC" for a partition leader, preferring one with a fetcher.
func (g *generator) randomLeader() string {
	p := g.rng.IntN(g.partitions)
	c := g.randomCluster()
	i := c.image[p].leader
	if at := slices.IndexFunc(c.nodes, func(n *node) bool { return n.parts[p].fetcher != nil }); at >= 0 {
		i = at
	}
	return c.nodes[i].name + " " + topics[p]
}

// desiredStateCommand returns a command that starts, pauses or stops a topic. The first such
// command for a topic always starts mirroring it from cluster "a" to cluster "b".
func (g *generator) desiredStateCommand() string {
	p := g.rng.IntN(g.partitions)
	c := g.randomCluster()
	to := []string{"active", "active", "paused", "stopped", "stopped"}[g.rng.IntN(5)]
	if c.name == "a" && c.image[p].desired == messages.DesiredNone &&
		g.w.clusters[1].image[p].desired == messages.DesiredNone {
		c = g.w.clusters[1]
		to = "active"
	}
	return "want " + c.name + " " + topics[p] + " " + to
}
