//go:build integration

package cli

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

const chainSteps = 25

// chainSite is one of three clusters that pass the topic "t" around. It has a mirror of each of the others,
// named after that cluster.
type chainSite struct {
	*site
	name   string
	source *chainSite // nil unless the topic is being mirrored
	mirror string     // the mirror that the topic belongs to, also after a stop
	acked  []string   // the values that it has acknowledged
}

// TestRandomOperationsOnThreeClusters starts and stops a topic in random directions. A start is refused exactly if
// it would close a loop, every copy converges to its source, and no acknowledged record leaves both the log and the
// quarantine.
func TestRandomOperationsOnThreeClusters(t *testing.T) {
	t.Parallel()
	first := numberFromEnv(t, "KAGAMI_RANDOM_SEED", 1)
	for i := range numberFromEnv(t, "KAGAMI_RANDOM_SEEDS", 2) {
		t.Run(fmt.Sprint("seed=", first+i), func(t *testing.T) {
			t.Parallel()
			runChains(t, rand.New(rand.NewPCG(first+i, 0)))
		})
	}
}

func runChains(t *testing.T, rng *rand.Rand) {
	t.Helper()
	var sites []*chainSite
	for _, name := range []string{"A", "B", "C"} {
		sites = append(sites, &chainSite{site: newSite(t), name: name})
	}
	a, b, c := sites[0], sites[1], sites[2]
	nodetest.CreateTopic(t, a.cl, "t", 1, 0, nil)
	a.write("first")
	b.startFrom(a)
	c.startFrom(b)
	a.startFrom(c)
	for step := range chainSteps {
		x, y := sites[rng.IntN(3)], sites[rng.IntN(3)]
		switch choice := rng.IntN(10); {
		case choice == 0:
			t.Logf("restart %s", x.name)
			nodetest.Stop(t, x.node)
			x.start()
		case x.source != nil && choice < 6:
			x.stop()
		case x.source == nil && x != y && choice > 2:
			x.startFrom(y)
		}
		for _, s := range sites {
			s.write(fmt.Sprint(s.name, step))
		}
		for _, s := range sites {
			s.converge()
			s.requireAcknowledged()
		}
	}
}

func (s *chainSite) startFrom(source *chainSite) {
	loop := false
	for upstream := source; upstream != nil; upstream = upstream.source {
		loop = loop || upstream == s
	}
	s.t.Logf("start %s from %s (loop: %t)", s.name, source.name, loop)
	if s.mirror != source.name {
		if s.mirror != "" {
			require.NoError(s.t, s.mirrors.DeleteClusterMirror(s.t.Context(), s.mirror))
		}
		s.mirror = source.name
		nodetest.CreateMirror(s.t, s.mirrors, s.mirror, map[string]*string{"bootstrap.servers": &source.address})
	}
	if start := "mirror start --topics t --force"; loop {
		s.kagami(exitFailed, "", start, "on the source")
	} else {
		s.kagami(exitOK, "", start)
		s.source = source
		s.converge()
	}
}

func (s *chainSite) stop() {
	s.t.Logf("stop %s", s.name)
	s.kagami(exitOK, "", "failover --yes")
	s.source = nil
}

// write requires that the topic accepts the value exactly if it is not being mirrored.
func (s *chainSite) write(value string) {
	cl := testkit.Client(s.t, s.address)
	defer cl.Close()
	err := cl.ProduceSync(s.t.Context(), &kgo.Record{Topic: "t", Value: []byte(value)}).FirstErr()
	if s.source != nil {
		require.ErrorIs(s.t, err, kerr.PolicyViolation, s.name)
		return
	}
	require.NoError(s.t, err, s.name)
	s.acked = append(s.acked, value)
}

func (s *chainSite) records() string { return s.kagami(exitOK, "", "topic consume t") }

// converge waits until the copy equals its source. It may be held, because a forced start can shorten that source.
func (s *chainSite) converge() {
	if s.source == nil {
		return
	}
	s.source.converge()
	testkit.Await(s.t, s.name+" equals "+s.source.name, func() error {
		d, err := s.mirrors.DescribeClusterMirrors(s.t.Context(), []string{s.mirror}, client.DescribeOptions{})
		if err != nil || len(d.Mirrors[s.mirror].Partitions) == 0 {
			return errors.Join(errors.New("not described"), err)
		}
		p := d.Mirrors[s.mirror].Partitions[0]
		if p.Hold.NeedsOperator() { // other holds can end before the command arrives
			s.kagami(exitOK, "", "mirror recover --topics t --force")
		}
		if p.State != "MIRRORING" || p.LogEnd != nodetest.EndOffset(s.t, s.source.adm, "t") || s.records() != s.source.records() {
			return fmt.Errorf("the status is %+v", p)
		}
		return nil
	})
}

func (s *chainSite) requireAcknowledged() {
	kept := strings.Fields(s.records())
	q, err := s.mirrors.ListQuarantine(s.t.Context(), "t")
	require.NoError(s.t, err)
	for _, e := range q.Entries {
		require.NoError(s.t, s.mirrors.ExportQuarantine(s.t.Context(), e, client.ReadUncommitted, func(r *kgo.Record) error {
			kept = append(kept, string(r.Value))
			return nil
		}))
	}
	for _, value := range s.acked {
		require.True(s.t, slices.Contains(kept, value), "%s has lost %s", s.name, value)
	}
}
