// Package rebalance implements kagami cluster rebalance and drain. [Run] plans from the cluster's
// current state and starts ordinary reassignments, which the controller completes. It stores nothing
// itself, so it can be interrupted and run again at any point.
package rebalance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/cmd/internal/deadline"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
)

const (
	// movesMax limits the concurrent partition moves. Each move adds an out-of-sync replica. Nodes
	// list their out-of-sync replicas in their heartbeats, which have a size limit.
	movesMax     = 256
	pollInterval = time.Second
	pollTimeout  = 30 * time.Second
	// failingMax is how long polls may keep failing, for example during a controller failover.
	failingMax = time.Minute
)

// Options describes one run.
type Options struct {
	Drain    messages.NodeID // the node to drain, or NoNode to rebalance
	Throttle int64           // bytes per second that each node may copy; 0 leaves the limit unchanged
	DryRun   bool            // only print the plan
	Out      io.Writer
}

type runner struct {
	Options
	cl       *kgo.Client
	queued   []move // planned moves that have not started
	lastLine string
}

// Run moves replicas and prints its progress until the cluster is balanced or the node is empty.
func Run(ctx context.Context, cl *kgo.Client, o Options) error {
	r := &runner{Options: o, cl: cl}
	s, err := describe(ctx, cl, o.Drain)
	if err != nil {
		return err
	}
	if r.queued, err = s.plan(o.Drain); err != nil {
		return err
	}
	if err := s.checkQuarantine(ctx, cl, o.Drain); err != nil {
		return err
	}
	if o.DryRun {
		for _, m := range r.queued {
			r.report("%s: %v -> %v", m.TopicPartition, m.from, m.replicas)
		}
		r.reportProgress(s)
		r.report("This was a dry run. Nothing was changed.")
		return client.Wrap(cl).AuthorizeCluster(ctx, messages.ACLAlter, messages.ACLAlterConfigs)
	}
	if o.Throttle > 0 {
		err = r.alterConfig(ctx, kadm.AlterConfig{
			Name:  config.ReassignmentThrottledRate,
			Value: new(strconv.FormatInt(o.Throttle, 10)),
		})
	}
	if err == nil && o.Drain != messages.NoNode {
		err = r.alterConfig(ctx, kadm.AlterConfig{Name: config.CordonedLogDirs, Value: new("*")}, int32(o.Drain))
	}
	if err != nil {
		return err
	}
	if err := r.pollUntilDone(ctx); err != nil {
		return fmt.Errorf("%w; moves that have started continue, and running the command again completes the rest", err)
	}
	if o.Drain == messages.NoNode {
		r.report("The cluster is balanced.")
		return nil
	}
	// Meanwhile the node may have gained entries, or another drain may have cordoned the other copies.
	if s, err = describe(ctx, cl, o.Drain); err != nil {
		return err
	}
	if err := s.checkQuarantine(ctx, cl, o.Drain); err != nil {
		return err
	}
	r.report("Node %d is drained. You can stop and unregister it.", o.Drain)
	return nil
}

func (r *runner) pollUntilDone(ctx context.Context) error {
	for succeeded := time.Now(); ; {
		var done bool
		err := deadline.Run(ctx, pollTimeout, func(ctx context.Context) (err error) {
			done, err = r.poll(ctx)
			return err
		})
		switch {
		case err == nil && done:
			return nil
		case err == nil:
			succeeded = time.Now()
		case time.Since(succeeded) > failingMax, ctx.Err() != nil, errors.Is(err, messages.ErrClusterNotAuthorized):
			return err
		default:
			r.report("Retrying: %v", err)
		}
		if err := (clock.Wall{}).Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// poll reports progress. If no move is in progress, it plans and starts the next moves. done is
// true once no moves remain and the drained node, if any, has no logs or journal streams left. In
// that case poll also removes the throttle.
func (r *runner) poll(ctx context.Context) (done bool, err error) {
	s, err := describe(ctx, r.cl, r.Drain)
	if err != nil {
		return false, err
	}
	for _, p := range s.partitions {
		if p.moving {
			r.reportProgress(s)
			return false, s.checkReplicasLive()
		}
	}
	if r.queued, err = s.plan(r.Drain); err != nil {
		return false, err
	}
	r.reportProgress(s)
	switch {
	case len(r.queued) > 0:
		next := r.queued[:min(len(r.queued), movesMax)]
		r.queued = r.queued[len(next):]
		return false, r.start(ctx, next)
	case len(s.logs[r.Drain]) > 0, s.journal.Streams > 0:
		return false, nil
	}
	return true, r.alterConfig(ctx, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: config.ReassignmentThrottledRate})
}

func (r *runner) start(ctx context.Context, moves []move) error {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.AllowReplicationFactorChange = false
	req.UnknownTags.Set(messages.TagAutomaticReassignment, nil)
	for _, m := range moves {
		req.Topics = append(req.Topics, kmsg.AlterPartitionAssignmentsRequestTopic{
			Topic: m.Topic, Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{
				Partition: m.Partition, Replicas: convert[int32](m.replicas),
			}},
		})
	}
	resp, err := req.RequestWith(ctx, r.cl)
	if err == nil {
		err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
	}
	if err != nil {
		return fmt.Errorf("start reassignments: %w", err)
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if err := wire.ResponseError(p.ErrorCode, p.ErrorMessage); err != nil {
				return fmt.Errorf("reassign %s-%d: %w", t.Topic, p.Partition, err)
			}
		}
	}
	return nil
}

// alterConfig changes a config of one node, or the cluster-wide default if no node is given.
func (r *runner) alterConfig(ctx context.Context, change kadm.AlterConfig, node ...int32) error {
	results, err := kadm.NewClient(r.cl).AlterBrokerConfigs(ctx, []kadm.AlterConfig{change}, node...)
	for _, result := range results {
		err = errors.Join(err, result.Err)
	}
	if err != nil {
		return fmt.Errorf("change %s: %w", change.Name, err)
	}
	return nil
}

func (r *runner) reportProgress(s *snapshot) {
	moving := 0
	bytes := int64(0)
	for _, p := range s.partitions {
		if p.moving {
			moving++
			bytes += s.bytesLeft(p)
		}
	}
	for _, m := range r.queued {
		bytes += s.bytesLeft(m.partition)
	}
	node := ""
	if r.Drain != messages.NoNode {
		node = fmt.Sprintf(" Node %d has %s, and %s may need it.",
			r.Drain, plural.Count(len(s.logs[r.Drain]), "replica"), plural.Count(s.journal.Streams, "journal stream"))
	}
	r.report("%s moving, %d waiting, %.1f MiB left to copy.%s",
		plural.Count(moving, "partition"), len(r.queued), float64(bytes)/(1<<20), node)
}

// report prints a line unless it repeats the previous one.
func (r *runner) report(format string, args ...any) {
	if line := fmt.Sprintf(format, args...); line != r.lastLine {
		r.lastLine = line
		_, _ = fmt.Fprintln(r.Out, line) // a closed pipe must not stop the run
	}
}
