package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/source"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// roundTimeout is how long a round waits for more metadata before it calls the source unreachable.
	roundTimeout = 15 * time.Second
	// diagnosisDelay is how long a round waits for metadata before it begins to look for the reason.
	diagnosisDelay = 4 * time.Second
	// leaderPatience limits how long a round waits for a partition leader of either cluster, so that a leader which
	// hangs barely delays the other partitions. For the source's leaders, a multiple of the metadata's response time is
	// added.
	leaderPatience = 2 * time.Second
	// After a round, the coordinator waits for the interval divided by firstPollDivisor before it asks again about the
	// partitions that are behind. The pause doubles with each further poll.
	firstPollDivisor = 16
	// coordinatorPoll is how often the other nodes check whether they have become the coordinator.
	coordinatorPoll = 250 * time.Millisecond
	// coverChunk limits the partitions in a CoverRequest, and thus the size of a bus message.
	coverChunk = 2000
	// outageWriteTimeout limits the wait for the controller.
	outageWriteTimeout = 10 * time.Second
)

var errUnusableSettings = fmt.Errorf("%w of the mirror", messages.ErrInvalidConfig)

// observer runs a mirror's rounds on one connection to the source, while this node is the mirror's
// coordinator. It does the I/O, and [source.State] decides. One goroutine owns it.
type observer struct {
	Config
	*roundState
	mirror  string
	address string        // the bootstrap servers of the connection
	source  *fetch.Source // nil if connErr is set
	config  func() fetch.Config
	connErr error
	view    *atomic.Pointer[SourceView]
	results *syncrun.Results
	// refresh requests a metadata refresh, which makes and carries out a plan. It does not block, so the controller
	// never delays a round.
	refresh func()

	state source.State
}

// run takes rounds until ctx ends.
func (o *observer) run(ctx context.Context) {
	if previous := o.Latest(); previous != nil {
		o.state.Rounds = *previous
	}
	storing := make(chan struct{}, 1) // full while an outage is being stored
	defer func() { storing <- struct{}{} }()
	for ctx.Err() == nil {
		image := o.Host.Image()
		if image.Mirror(o.mirror) == nil || !o.Host.Coordinates(o.mirror) {
			if !o.state.IsEmpty() {
				o.state = source.State{}
				o.listing.Store(nil)
				o.results.Reset()
				o.publish(o.state.Rounds, o.address)
			}
			_ = clock.Tick(ctx, o.Clock, coordinatorPoll) // the loop ends if ctx does
			continue
		}
		began := time.UnixMilli(o.Clock.Now().UnixMilli())
		interval := o.round(ctx, image, source.Round{Began: began, Refresh: o.Settings().Refresh})
		o.cover(ctx, true)
		o.storeOutage(ctx, storing)
		for step := interval / firstPollDivisor; o.pause(ctx, began.Add(interval), step); step *= 2 {
			o.cover(ctx, false)
		}
	}
}

// pause waits for at most step and reports whether there is time left before the next round.
func (o *observer) pause(ctx context.Context, next time.Time, step time.Duration) bool {
	if o.Clock.Sleep(ctx, refreshPause/2) != nil { // limits the rate of hurried rounds
		return false
	}
	expired := make(chan struct{})
	stop := o.Clock.AfterFunc(max(0, min(step-refreshPause/2, next.Sub(o.Clock.Now()))), func() { close(expired) })
	defer stop()
	select {
	case <-expired:
		return o.Clock.Now().Before(next)
	case <-o.hurried:
	case <-ctx.Done():
	}
	return false
}

// round observes the source once and returns the interval until the next round.
func (o *observer) round(ctx context.Context, image *metadata.Image, r source.Round) time.Duration {
	local, err := source.NewLocal(image, o.mirror)
	if err != nil {
		return o.state.Fail(r, err, outageCause(err))
	}
	seen, err := o.survey(ctx, image, o.state.Query(local, r))
	if err = cmp.Or(err, ctx.Err()); err != nil { // a former connection must not publish its listing
		return o.state.Fail(r, err, outageCause(err))
	}
	delay := o.Clock.Now().Sub(r.Began)
	local.Image = o.Host.Image()
	first := o.state.IsEmpty() // the checks must run again, even if this node was the coordinator a moment ago
	topics, act := o.state.Observe(local, r, seen, o.view.Load().checked())
	o.listing.Store(o.state.Listing)
	if act || first {
		o.refresh()
	}
	ctx, cancel := context.WithTimeoutCause(ctx, leaderPatience+source.IntervalPerDelay*delay, messages.ErrTimedOut)
	defer cancel()
	var ends map[string][]int64
	var reading sync.WaitGroup
	if seen.Confirmed {
		reading.Go(func() { ends = o.source.EndOffsets(ctx, topics) })
	}
	shortfalls := o.source.ISRShortfalls(ctx, topics)
	reading.Wait()
	o.state.Record(o.Host.Image(), topics, ends, shortfalls)
	return o.state.Interval(r, delay)
}

// survey reads the metadata of the named topics, or of all if names is nil. It fails if that comes from
// another cluster than the mirror's.
func (o *observer) survey(ctx context.Context, image *metadata.Image, names []string) (source.Observation, error) {
	if o.connErr != nil {
		return source.Observation{}, fmt.Errorf("%w: %w", errUnusableSettings, o.connErr)
	}
	configs := image.Mirror(o.mirror).Configs
	asked := o.Clock.Now()
	c, confirmed, err := o.surveyOrDiagnose(ctx, names)
	if err == nil {
		err = checkSourceIdentity(o.mirror, configs[config.MirrorSourceClusterID], c.ID, image.ClusterID())
	}
	if err == nil && names == nil {
		o.explainUnlisted(ctx, image, c, leaderPatience+source.IntervalPerDelay*o.Clock.Now().Sub(asked))
	}
	return source.Observation{Cluster: c, Listed: names == nil, Confirmed: confirmed}, err
}

// surveyOrDiagnose surveys the source. Its error passes [fetch.IsSilence] only if no known address responds. The
// diagnosis runs beside a slow survey, so that it does not delay the news of an outage.
func (o *observer) surveyOrDiagnose(ctx context.Context, names []string) (fetch.Cluster, bool, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	diagnosis := make(chan error, 1)
	diagnose := func() { diagnosis <- o.config().Diagnose(ctx) }
	stopTimer := o.Clock.AfterFunc(diagnosisDelay, diagnose)
	defer stopTimer()
	limited, stop := o.source.WithTimeout(ctx, roundTimeout)
	defer stop()
	c, confirmed, err := o.source.Survey(limited, names)
	if err == nil || fetch.IsLoginFailure(err) {
		return c, confirmed, err
	}
	if stopTimer() {
		diagnose()
	}
	if cause := <-diagnosis; cause != nil {
		return c, false, cause
	}
	if limited.Err() == nil { // the source may just have returned
		c, confirmed, err = o.source.Survey(limited, names)
	}
	switch {
	case err == nil, fetch.IsLoginFailure(err):
		return c, confirmed, err
	case limited.Err() != nil:
		return c, false, fmt.Errorf("a broker responds, but the source's topics were not read within %s", roundTimeout)
	}
	return c, false, fmt.Errorf("a broker responds, but the source's topics cannot be read: %s", err.Error())
}

// explainUnlisted asks the source about the mirrored topics that are missing from its list of all topics, and adds the
// source's errors for them to c. Only a request by name tells a deleted topic from one that the mirror's user may not
// describe. If that request fails, the topics stay unlisted.
func (o *observer) explainUnlisted(ctx context.Context, image *metadata.Image, c fetch.Cluster, timeout time.Duration) {
	var unlisted []string
	for _, t := range image.TopicsOfMirror(o.mirror) {
		if _, listed := c.Topics[t.Name]; !listed && t.Desired != messages.DesiredStopped {
			unlisted = append(unlisted, t.Name)
		}
	}
	if len(unlisted) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()
	named, _, err := o.source.Survey(ctx, unlisted)
	if err != nil || named.ID != c.ID {
		return
	}
	for _, name := range unlisted {
		if t := named.Topics[name]; t.Err != nil {
			c.Topics[name] = t
		}
	}
}

// cover sends the newest round to the partitions' leaders and publishes their answers. Unless all is
// set, it asks only about the partitions that have not reached that round.
func (o *observer) cover(ctx context.Context, all bool) {
	poll, ok := o.state.Poll(o.Host.Image(), o.mirror, all)
	if !ok {
		return
	}
	o.state.Cover(poll, o.askLeaders(ctx, poll.ByLeader))
	if ctx.Err() == nil {
		o.publish(o.state.Rounds, o.address)
	}
}

// askLeaders sends each node its partitions. The result lacks those for which no answer arrived in time.
func (o *observer) askLeaders(
	ctx context.Context, byLeader map[messages.NodeID][]source.ObservedPartition,
) map[messages.TopicPartition]source.CoveredPartition {
	ctx, cancel := context.WithTimeoutCause(ctx, leaderPatience, messages.ErrTimedOut)
	defer cancel()
	results := make(chan map[messages.TopicPartition]source.CoveredPartition, len(byLeader))
	for node, led := range byLeader {
		go func() {
			answers := make(map[messages.TopicPartition]source.CoveredPartition, len(led))
			for part := range slices.Chunk(led, coverChunk) {
				// After an error the partitions stay uncovered, which their window shows.
				response, _ := o.Cover(ctx, node, CoverRequest{
					Mirror:     o.mirror,
					SentAt:     o.Clock.Now().UnixMilli(),
					Partitions: part,
				})
				for i, answer := range response[:min(len(response), len(part))] {
					if answer != nil {
						answers[part[i].TopicPartition] = *answer
					}
				}
			}
			results <- answers
		}()
	}
	all := map[messages.TopicPartition]source.CoveredPartition{}
	for range byLeader {
		maps.Copy(all, <-results)
	}
	return all
}

// storeOutage records that the source was lost or regained. It does not wait for the controller.
func (o *observer) storeOutage(ctx context.Context, storing chan struct{}) {
	mi := o.Host.Image().Mirror(o.mirror)
	isCurrent := hasAddress(mi, o.address) && ctx.Err() == nil
	if !isCurrent || len(storing) > 0 || !o.Host.Coordinates(o.mirror) {
		return
	}
	outage, due := o.state.OutageToStore(mi.State.Outage, o.Clock.Now())
	if !due {
		return
	}
	storing <- struct{}{}
	go func() {
		defer func() { <-storing }()
		limited, cancel := context.WithTimeoutCause(ctx, outageWriteTimeout, messages.ErrTimedOut)
		defer cancel()
		who := messages.Requester{Principal: fmt.Sprintf("User:node-%d", o.Node), ClientID: "mirror-" + o.mirror}
		err := o.Host.Submit(limited, who, messages.UpdateMirrorState{Mirror: o.mirror, Outage: &outage}).Failure()
		if err != nil && ctx.Err() == nil {
			o.Log.Warn("cannot record that the source was lost or regained; this will be retried",
				zap.String(messages.FieldMirror, o.mirror), zap.Error(err))
		}
	}()
}

// outageCause classifies the error of a round. It returns OutageDown only if the error shows that nothing responds,
// because that cause makes the status recommend a failover.
func outageCause(err error) messages.OutageCause {
	switch {
	case errors.Is(err, fetch.ErrWrongCluster),
		errors.Is(err, fetch.ErrOtherCluster),
		errors.Is(err, fetch.ErrMirrorLoop):
		return messages.OutageReplaced
	case fetch.IsLoginFailure(err):
		return messages.OutageRefused
	case fetch.IsSilence(err):
		return messages.OutageDown
	}
	return messages.OutageUnreadable
}
