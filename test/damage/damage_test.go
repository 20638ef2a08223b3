//go:build !race

package damage

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence/faultfs"
	"kagami/test/sample"
)

var only = flag.String("damage.run", "", "run the cases whose names match this regular expression")

// sampleOneIn is the share of the cases that runs by default.
const sampleOneIn = 150

// selector returns a function that decides whether a case runs. The default is every essential case
// and a fixed sample of the others.
func selector() func(name string, essential bool) bool {
	pattern := regexp.MustCompile(*only)
	all := *only != "" || os.Getenv("KAGAMI_DAMAGE_ALL") != ""
	return func(name string, essential bool) bool {
		return (all && pattern.MatchString(name)) ||
			(!all && (essential || hash(name)%uint64(sampleOneIn*sample.Stride()) == 0))
	}
}

func hash(s string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(s))) }

// play runs a scenario, and crashes at its file system operation number crashAt unless that is 0.
// onStep receives the disk after each call.
func (s scenario) play(t *testing.T, crashAt int, onStep func(*faultfs.FS)) *writer {
	t.Helper()
	disk := faultfs.New()
	w := &writer{ctx: t.Context(), node: startNode(t.Context(), disk, false), want: emptyAt(0)}
	require.NoError(t, w.node.err)
	if onStep != nil {
		w.onStep = func() { onStep(disk) }
	}
	w.fill()
	if s.prepare != nil {
		s.prepare(w)
	}
	require.NoError(t, w.err)
	if crashAt > 0 {
		disk.CrashAt = disk.Effects() + crashAt
	}
	s.run(w)
	require.True(t, w.err == nil || disk.Crashed(), w.err)
	return w
}

// crash is what a crash has left on a disk.
type crash struct {
	name     string
	disk     *faultfs.FS // crashed, so it can only be copied
	files    files
	loss     faultfs.Loss
	possible []contents // the state after the last call and, if that was interrupted, the state before it
	// abandoned names the files of a compaction that was not committed. They never were part of the log.
	abandoned []string
}

// crashes returns the distinct results of a crash at each point of the scenario, and the sizes that
// each file has had.
func (s scenario) crashes(t *testing.T) (all []crash, sizes map[string][]int) {
	t.Helper()
	sizes = map[string][]int{}
	seen := map[string]bool{}
	noteSizes := func(f files) {
		for name, content := range f {
			if !slices.Contains(sizes[name], len(content)) {
				sizes[name] = append(sizes[name], len(content))
			}
		}
	}
	s.play(t, 0, func(disk *faultfs.FS) { noteSizes(listFiles(disk, dataDir)) })
	for at, crashed := 1, true; crashed; at++ {
		w := s.play(t, at, nil)
		point := "end"
		possible := []contents{w.want}
		if crashed = w.node.disk.Crashed(); crashed {
			point = fmt.Sprint("operation ", at)
		}
		if w.err != nil {
			possible = append(possible, w.before)
		}
		for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
			c := crash{name: fmt.Sprint(s.name, "/", point, "/", loss), loss: loss, possible: possible}
			c.disk = w.node.disk.Restart(loss, rand.New(rand.NewPCG(hash(c.name), 0)))
			c.files = listFiles(c.disk, dataDir)
			if id := c.identity(); !seen[id] || !crashed {
				c.abandoned = c.findAbandoned(t.Context())
				seen[id] = true
				all = append(all, c)
				noteSizes(c.files)
			}
		}
	}
	return all, sizes
}

// findAbandoned returns the compacted files whose content a recovery without damage does not keep.
func (c crash) findAbandoned(ctx context.Context) (names []string) {
	for name, content := range c.files {
		if strings.HasSuffix(name, ".log.cleaned") {
			n := startNode(ctx, c.disk.Restart(faultfs.LoseNothing, nil), false)
			if kept, _ := n.disk.ReadFile(strings.TrimSuffix(name, ".cleaned")); !bytes.Equal(kept, content) {
				names = append(names, name)
			}
		}
	}
	return names
}

func (c crash) isAtEnd() bool { return strings.Contains(c.name, "/end/") }

func (c crash) identity() string {
	id := fmt.Appendln(nil, c.loss == faultfs.LoseNothing)
	for _, p := range c.possible {
		id = fmt.Appendln(id, p.start, p.durableStart, p.flushed, p.sealed, p.end())
	}
	for _, name := range slices.Sorted(maps.Keys(c.files)) {
		id = append(fmt.Appendln(id, name, len(c.files[name])), c.files[name]...)
	}
	return string(id)
}

// verifiedTo returns the offset below which damage to a segment must be detected. Above it, damage
// looks like the effect of a power loss on unflushed batches. A power loss can also erase the record
// of the last flush, which is written without a sync.
func (c crash) verifiedTo(p contents) int64 {
	if c.loss == faultfs.LoseNothing {
		return p.flushed
	}
	return p.sealed
}

func (c crash) expectations(d damage) (all []expectation) {
	for _, p := range c.possible {
		e := exactly(p)
		if c.loss != faultfs.LoseNothing {
			e.startMin = p.durableStart
			e.endMin = p.flushed
		}
		if base, ok := d.segmentBase(); ok && base >= p.sealed {
			e.endMin = c.verifiedTo(p)
		}
		all = append(all, e)
	}
	return all
}

func (c crash) damages(sizes map[string][]int, everyByte bool) []damage {
	unverified := min(c.verifiedTo(c.possible[0]), c.verifiedTo(c.possible[len(c.possible)-1]))
	all := []damage{{how: "nothing"}}
	for _, name := range slices.Sorted(maps.Keys(c.files)) {
		// No scenario changes meta.properties, so one crash point is enough for it.
		if !strings.HasSuffix(name, "meta.properties") || c.isAtEnd() {
			all = append(all, damagesOf(name, c.files[name], variations{sizes[name], unverified, everyByte})...)
		}
	}
	return all
}

// trial is one kind of damage after one crash.
type trial struct {
	crash
	damage   damage
	ctx      context.Context
	rng      *rand.Rand
	expected []expectation
	// Also test a second crash, a second start, an offline scan, the repair and the acceptance of a loss.
	followUp bool
	scratch  string // a directory for the offline scan
}

func (tr trial) damagedDisk() *faultfs.FS {
	disk := tr.disk.Restart(faultfs.LoseNothing, nil)
	if err := tr.damage.apply(disk); err != nil {
		panic(err)
	}
	return disk
}

// run tests a single node. If that reports damage, run also tests the ways out.
func (tr trial) run() (reported bool, err error) {
	if reported, err = tr.runAlone(); err != nil || !reported || !tr.followUp ||
		strings.HasSuffix(tr.damage.file, "meta.properties") {
		return reported, err
	}
	if err := tr.runWithPeer(); err != nil {
		return true, fmt.Errorf("with a peer: %w", err)
	}
	if err := tr.acceptLoss(); err != nil {
		return true, fmt.Errorf("after accepting the loss: %w", err)
	}
	return true, checkOfflineScan(listFiles(tr.damagedDisk(), dataDir), tr.scratch, tr.expected)
}

// recover opens the damaged log twice: once undisturbed, and once with a second crash at a random
// point of the recovery. It returns the first of the two nodes.
func (tr trial) recover(replicated bool) (*node, outcome, error) {
	disk := tr.damagedDisk()
	before := listFiles(disk, dataDir)
	effects := disk.Effects()
	maps.DeleteFunc(before, func(name string, _ []byte) bool { return slices.Contains(tr.abandoned, name) })
	judge := func(n *node) (outcome, error) {
		judge := n.judge
		if tr.damage.isHarmless() {
			judge = n.judgeIntact
		}
		o, err := judge(tr.expected)
		return o, errors.Join(err, n.checkNothingDeleted(before, tr.expected))
	}
	n := startNode(tr.ctx, disk, replicated)
	crashAt := effects + 1 + tr.rng.IntN(disk.Effects()-effects)
	o, err := judge(n)
	if err != nil || !tr.followUp {
		return n, o, err
	}
	second := tr.damagedDisk()
	second.CrashAt = crashAt
	startNode(tr.ctx, second, replicated)
	if _, err := judge(startNode(tr.ctx, second.Restart(tr.loss, tr.rng), replicated)); err != nil {
		return n, o, fmt.Errorf("after a crash during recovery: %w", err)
	}
	return n, o, nil
}

// runAlone also checks that neither a new write nor another restart hides the damage.
func (tr trial) runAlone() (reported bool, err error) {
	n, first, err := tr.recover(false)
	if err != nil || !tr.followUp {
		return first.reported, err
	}
	expected := tr.expected
	if n.err == nil {
		w := &writer{node: n, want: first.matched.contents}
		w.want.start = n.log.LogStart()
		w.want.truncate(n.log.End())
		w.write(record{
			offset: w.want.end(), epoch: 99, producer: batch.NoProducer, key: "new key", value: "<new value>",
		})
		if w.err != nil {
			return false, fmt.Errorf("the recovered log rejects a write: %w", w.err)
		}
		expected = []expectation{exactly(w.want)}
	}
	n = n.restart(tr.ctx, tr.rng.IntN(2) == 0)
	judge := n.judge
	if !first.reported {
		judge = n.judgeIntact
	}
	if _, err := judge(expected); err != nil {
		return false, fmt.Errorf("at the second start: %w", err)
	}
	return first.reported, nil
}

// runWithPeer checks that a replica reports the damage until it is repaired, and is then complete.
func (tr trial) runWithPeer() error {
	n, _, err := tr.recover(true)
	if err != nil {
		return err
	}
	n = n.restart(tr.ctx, tr.rng.IntN(2) == 0)
	if _, err := n.judge(tr.expected); err != nil {
		return fmt.Errorf("at the second start: %w", err)
	}
	peer := startNode(tr.ctx, tr.disk.Restart(faultfs.LoseNothing, nil), true)
	// The peer cannot supply the original bytes if its interrupted operation ended differently, or if
	// they lie below its log start.
	mayCopy := len(tr.possible) > 1 || !slices.Contains(tr.possible[0].bases, peer.log.LogStart())
	return checkRepair(tr.ctx, n, peer, tr.expectations(damage{}), mayCopy)
}

func checkRepair(ctx context.Context, n, peer *node, expected []expectation, mayCopy bool) error {
	if err := n.repairFrom(peer, mayCopy); err != nil {
		return err
	}
	if _, err := n.judgeIntact(expected); err != nil {
		return fmt.Errorf("after the repair: %w", err)
	}
	if n = n.restart(ctx, false); n.err == nil {
		_ = n.manager.DiscardPreserved(partition) // the first call need not survive a power loss
	}
	if _, err := n.judgeIntact(expected); err != nil {
		return fmt.Errorf("after the repair and a restart: %w", err)
	}
	return nil
}

// acceptLoss follows the operator's instructions for a single node. The log must then be readable,
// and have lost only records of the damaged file.
func (tr trial) acceptLoss() error {
	disk := tr.damagedDisk()
	if err := acceptance.apply(disk); err != nil {
		return err
	}
	n := startNode(tr.ctx, disk, false)
	if n.err != nil {
		return n.err
	}
	served, err := n.readAll()
	if err != nil {
		return err
	}
	lost := files{"": tr.files[tr.damage.file]}
	for _, e := range tr.expected {
		isMissing := func(r record) bool {
			return !slices.Contains(served, r) && !lost.hold(r) && e.isNeeded(r, e.end())
		}
		if slices.ContainsFunc(e.between(e.start, e.endMin), isMissing) {
			err = errors.New("lost records: intact files are not served")
		} else if _, isSegment := tr.damage.segmentBase(); isSegment && n.log.End() < e.endMin {
			err = fmt.Errorf("reused offsets: the log ends at %d, before %d", n.log.End(), e.endMin)
		} else {
			return nil
		}
	}
	return err
}

// tally counts cases, and reports the first few failures of each kind.
type tally struct {
	t               *testing.T
	cases, reported int
	failures        map[string]int
}

var digits = regexp.MustCompile(`\d+`)

func newTally(t *testing.T) *tally {
	t.Helper()
	ta := &tally{t: t, failures: map[string]int{}}
	t.Cleanup(func() {
		t.Logf("%d cases, of which %d reported damage", ta.cases, ta.reported)
		for _, kind := range slices.Sorted(maps.Keys(ta.failures)) {
			t.Logf("%d failures like: %s", ta.failures[kind], kind)
		}
	})
	return ta
}

func (ta *tally) add(name string, d damage, reported bool, err error) {
	ta.cases++
	if reported {
		ta.reported++
	}
	if err == nil {
		return
	}
	kind := digits.ReplaceAllString(fmt.Sprintf("%s: %.70s", d.file, strings.SplitN(err.Error(), "\n", 2)[0]), "N")
	if ta.failures[kind]++; ta.failures[kind] <= 2 {
		ta.t.Errorf("-damage.run='%s$': %v", name, err)
	}
}

func (d damage) String() string { return strings.TrimPrefix(d.file, dataDir+"/") + "/" + d.how }

// The default sample always includes the deletion of each segment right after each operation.
// Compaction once left its new segments unlisted until the next flush, and consumers skipped the
// records of a segment that was lost in that time.
func TestDamageAfterCrashGivesRightDataOrClearError(t *testing.T) {
	t.Parallel()
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			results := newTally(t)
			isSelected := selector()
			scratch := t.TempDir()
			crashes, sizes := s.crashes(t)
			for _, c := range crashes {
				for _, d := range c.damages(sizes, s.everyByte && c.isAtEnd() && c.loss == faultfs.LoseNothing) {
					name := c.name + "/" + d.String()
					if _, isSegment := d.segmentBase(); isSelected(name, isSegment && d.content == nil && c.isAtEnd()) {
						// To save time, most cases end after the first recovery.
						followUp := (d.content == nil && !d.isHarmless()) || d.file == "" ||
							hash(name)%7 == 0 || *only != ""
						reported, err := trial{
							c, d, t.Context(), rand.New(rand.NewPCG(hash(name), 0)), c.expectations(d),
							followUp, scratch,
						}.run()
						results.add(name, d, reported, err)
					}
				}
			}
		})
	}
}

// A flush is noted in the manifest without a sync. If a power loss after a clean shutdown undid that note,
// damage to the last batches would look like a torn write, and they would be dropped without an error.
func TestDamageIsFoundAfterCleanShutdownAndPowerLoss(t *testing.T) {
	w := scenario{run: func(w *writer) { w.append(); w.shutDown() }}.play(t, 0, nil)
	disk := w.node.disk.Restart(faultfs.LoseUnsynced, nil)
	name := fmt.Sprintf("%s/%s/%020d.log", dataDir, partition, w.want.bases[len(w.want.bases)-1])
	content := bytes.Clone(listFiles(disk, dataDir)[name])
	content[len(content)-1]++
	require.NoError(t, damage{file: name, content: content}.apply(disk))
	found, err := startNode(t.Context(), disk, false).judge([]expectation{exactly(w.want)})
	require.NoError(t, err)
	require.True(t, found.reported)
}
