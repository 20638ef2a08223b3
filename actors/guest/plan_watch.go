package guest

import (
	"cmp"
	"context"
	"time"

	"kagami/fetch/kraft"
	"kagami/fsm/plan"
	"kagami/internal/parallel"
	"kagami/messages"
)

// parallelScans limits the topics whose new batches are read at once.
const parallelScans = 8

// Watch looks for clients and open transactions in the admitted topics that are no longer in use. It runs compare
// meanwhile. If there are such topics, it takes as long as [plan.Survey.WatchLeft] says.
func (p *Plan) Watch(ctx context.Context, compare func() error) error {
	var leaders []kraft.Replica
	for _, t := range p.Survey.Topics {
		if !t.InUse && p.Survey.Admits(t) {
			leaders = append(leaders, p.Leaders(t)...)
		}
	}
	before, err := p.Offsets(ctx, leaders)
	if err != nil {
		return err
	}
	began := p.Clock.Now()
	if err := compare(); err != nil || len(leaders) == 0 {
		return err
	}
	for left := max(time.Millisecond, p.Survey.WatchLeft(began, p.Clock.Now())); left > 0; {
		if err := p.Clock.Sleep(ctx, min(left, plan.WatchMin)); err != nil {
			return err
		}
		after, err := p.Offsets(ctx, leaders)
		if err != nil {
			return err
		}
		if err := p.Retry(ctx, func() error { return p.surveyWrites(ctx, before, after) }); err != nil {
			return err
		}
		before = after
		p.surveyClients(ctx)
		left = p.Survey.WatchLeft(began, p.Clock.Now())
	}
	return p.surveyTransactions(ctx)
}

// surveyWrites adds what has happened between two readings. A log also grows by the markers of transactions that time
// out, which are no writes.
func (p *Plan) surveyWrites(ctx context.Context, before, after map[messages.TopicPartition]kraft.Offsets) error {
	errs := make([]error, len(p.Survey.Topics))
	parallel.For(len(errs), parallelScans, func(i int) {
		t := p.Survey.Topics[i]
		t.Log.Open = false
		for n := range int32(len(t.There)) {
			tp := messages.TopicPartition{Topic: t.Name, Partition: n}
			t.Log.Open = t.Log.Open || after[tp].Stable < after[tp].End
			if !t.Log.Written && errs[i] == nil {
				t.Log.Written, errs[i] = p.Cluster.HasRecords(ctx, tp, before[tp].End, after[tp].End)
			}
		}
	})
	return cmp.Or(errs...)
}

func (p *Plan) surveyClients(ctx context.Context) {
	clients := p.OldSourceClients(ctx, p.Survey.Mirror, p.Description.ClusterID)
	for _, t := range p.Survey.Topics {
		t.Clients = clients[t.Name]
	}
}
