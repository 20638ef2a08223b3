package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/internal/parallel"
	"kagami/messages"
)

// saveTopics carries out a [feed.SaveTopics] action.
func (r *run) saveTopics(ctx context.Context, a *feed.SaveTopics) {
	readRanges := func() map[kraft.Replica]kraft.Range {
		ctx, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
		defer cancel()
		return r.conn.Cluster.Readable(ctx, a.Leaders)
	}
	before := readRanges()
	errs := make([]error, len(a.Leaders))
	parallel.For(len(a.Leaders), parallelAdoptions, func(i int) {
		errs[i] = r.savePartition(ctx, before[a.Leaders[i]])
	})

	after := readRanges()
	for i, leader := range a.Leaders {
		a.Fail(leader.Topic, cmp.Or(errs[i], after[leader].Err))
		if after[leader].End != before[leader].End { // a broker applies the lock a moment after the controller
			a.Fail(leader.Topic, errors.New("it has grown on the target while its records were being quarantined"))
		}
	}
}

func (r *run) savePartition(ctx context.Context, host kraft.Range) error {
	if host.Err != nil || host.Start == host.End {
		return host.Err
	}

	// Without a local log, as when the old topic has more partitions, all batches are saved.
	bounded, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
	defer cancel()
	local := ReadLogs(bounded, r.node, []messages.TopicPartition{host.TopicPartition})[0].Value
	return r.node.SaveTail(ctx, guest.Tail{
		Client:     r.conn.Settings.Brokers,
		Host:       host.Replica,
		HostStart:  host.Start,
		From:       host.Start,
		To:         host.End,
		LocalStart: local.Start,
		LocalEnd:   local.End,
		Mirror:     r.first.Mirror,
		ID:         r.first.ID,
		Principal:  r.first.Principal,
		Cluster:    r.first.ClusterID,
		Namesake:   true,
		Detail:     fmt.Sprintf("cluster %s had these records in a topic that was replaced", r.first.ClusterID),
	})
}
