package world

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// TestTopicIsPassedAroundThreeSites starts and stops a topic in random directions. A start is refused exactly if
// it would close a loop, every copy converges to its source, and no record leaves both the log and the quarantine.
func TestTopicIsPassedAroundThreeSites(t *testing.T) {
	t.Parallel()
	first := numberFromEnv(t, "WORLD_SEED", 1)
	for i := range numberFromEnv(t, "WORLD_SEEDS", sample.Count[uint64](2)) {
		t.Run(fmt.Sprint("seed=", first+i), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newWorld(t, first+i)
				w.c = w.newSite("c", 3, nil)
				r := &relay{world: w, topic: w.addTeam("red", workload{}).input(), mirroring: map[*site]bool{}}
				r.write(w.a)
				r.start(w.b, w.a)
				r.start(w.c, w.b)
				r.start(w.a, w.c)
				for range 25 {
					r.takeRandomStep()
				}
			})
		})
	}
}

// relay is one topic that any site may mirror from any other.
type relay struct {
	*world
	topic     string
	mirroring map[*site]bool
}

func (r *relay) takeRandomStep() {
	x := pick(r.world, r.sites()...)
	y := pick(r.world, r.sites()...)
	switch choice := r.rand.IntN(10); {
	case choice == 0:
		r.endFault(x.crashFor(0))
	case r.mirroring[x] && choice < 6:
		x.mustRun("failover --yes")
		r.mirroring[x] = false
	case !r.mirroring[x] && x != y && choice > 2:
		r.start(x, y)
	}
	for _, s := range r.sites() {
		r.write(s)
	}
	for _, s := range r.sites() {
		r.converge(s)
	}
	r.checkRemovals("")
	for _, s := range r.sites() {
		clear(s.truncatable)
	}
}

func (r *relay) start(s, source *site) {
	closesLoop := source == s
	for upstream := source; r.mirroring[upstream]; upstream = upstream.source {
		closesLoop = closesLoop || upstream.source == s
	}
	if s.hasMirror && s.source != source {
		s.mustRun("mirror delete --mirror %s", mirrorName)
		s.hasMirror = false
	}
	s.source = source
	s.createMirror()
	started := s.run("mirror start --topics %s --force", r.topic)
	require.Equal(r.t, !closesLoop, started.ok(), "%s", started)
	if closesLoop {
		require.Contains(r.t, started.err, "on the source")
		return
	}
	r.mirroring[s] = true
	s.truncatable[r.topic] = true
	r.converge(s)
}

// write requires that the topic accepts a record exactly if it is not being mirrored.
func (r *relay) write(s *site) {
	cl := testkit.Client(r.t, s.address)
	defer cl.Close()
	written, err := cl.ProduceSync(r.t.Context(), &kgo.Record{
		Topic: r.topic, Value: fmt.Append(nil, s.name, r.serial.Add(1)),
	}).First()
	if r.mirroring[s] {
		require.ErrorIs(r.t, err, kerr.PolicyViolation, "write to %s", s)
		return
	}
	require.NoError(r.t, err, "write to %s", s)
	s.remember(r.topic, newRecord(written))
}

// converge waits until the copy equals its source. It may be held, because a forced start can shorten that source.
func (r *relay) converge(s *site) {
	if !r.mirroring[s] {
		return
	}
	r.converge(s.source)
	values := func(s *site) []string { return slices.Sorted(maps.Keys(s.read(r.topic).readable)) }
	for range testkit.Timeout / time.Second {
		time.Sleep(time.Second)
		if slices.Equal(values(s), values(s.source)) {
			return
		}
		s.followAdvice()
	}
	r.violate(violation{rule: ruleRecovery, site: s}, "the copy differs from %s: %s", s.source, s.status(".*").Reason)
}
