package audit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/admin/history"
	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/internal/clock"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// connectTimeout limits the initial requests to a cluster.
const connectTimeout = 15 * time.Second

// liveStateLog reads the mirror's __mirror_state partition from a running cluster.
type liveStateLog struct {
	client *kgo.Client
	mirror string
	// nil at first and after a failed fetch, so that the next read looks up the partition leader again.
	log  *kafkacli.StateLog
	next int64
}

// openMetadataLog adds a node's metadata log to h.
func openMetadataLog(ctx context.Context, node kmsg.Requestor, h *source) error {
	log := kafkacli.NewMetadataLog(node)
	snapshot, offset, err := log.Snapshot(ctx)
	if err != nil {
		return err
	}
	base := metadata.EmptyImage()
	if offset > 0 {
		if base, err = metadata.ReplaySnapshot(snapshot, offset); err != nil {
			return fmt.Errorf("read snapshot of the metadata log: %w", err)
		}
	}
	// The reads do not wait for new batches, because the fetch of __mirror_state already waits.
	h.AddMetadataLog(base, history.PagedBatches(base.Offset()+1, log.Read))
	return nil
}

// openCluster connects to a cluster and opens the mirror's history. The caller must call the
// returned function to disconnect.
func (o Options) openCluster(ctx context.Context) (h *source, closeFn func(), err error) {
	cl, err := kafkacli.Connect(ctx, o.Bootstrap, o.CommandConfig)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, connectTimeout,
		fmt.Errorf("no response from %s within %s", o.Bootstrap, connectTimeout))
	defer cancel()
	known, err := mirrorNames(ctx, cl)
	if err != nil {
		cl.Close()
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return nil, nil, err
	}
	h = &source{History: history.New(o.Mirror)}
	h.reopenMetadata = func(ctx context.Context) error {
		states, err := kafkacli.OpenStateLog(ctx, cl, o.Mirror)
		if err != nil {
			return err
		}
		return openMetadataLog(ctx, states.Leader(), h)
	}
	switch err = retryDuringElection(ctx, o.Clock, h.reopenMetadata); {
	case err == nil:
		// The readers look up the end of the log again, which must be later than the snapshot.
		h.AddStateLog(func() history.Batches { return (&liveStateLog{client: cl, mirror: o.Mirror}).batches })
	case errors.Is(err, kerr.UnknownTopicOrPartition) && !slices.Contains(known, o.Mirror):
		err = openMetadataLog(ctx, cl, h)
	}
	if err != nil {
		cl.Close()
		return nil, nil, err
	}
	return h, cl.Close, nil
}

// retryDuringElection repeats a read that has failed for lack of a leader, until ctx ends. It returns the last error.
func retryDuringElection(ctx context.Context, clk clock.Clock, read func(context.Context) error) error {
	for {
		err := read(ctx)
		_, lacksNode := errors.AsType[*kadm.ShardErrors](err)
		_, isBroken := errors.AsType[*net.OpError](err)
		isUnreachable := lacksNode || isBroken || errors.Is(err, io.EOF)
		isMoving := kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownTopicOrPartition)
		if (!isUnreachable && !isMoving) || clk.Sleep(ctx, retryInterval) != nil {
			return err
		}
	}
}

func mirrorNames(ctx context.Context, cl *kgo.Client) ([]string, error) {
	mirrors, err := client.Wrap(cl).ListClusterMirrors(ctx)
	if err != nil {
		return nil, fmt.Errorf("list mirrors: %w", err)
	}
	var out []string
	for _, m := range mirrors {
		out = append(out, m.Name)
	}
	return out, nil
}

// batches yields the batches that have not been read yet. If there are none, it waits up to 500
// ms.
func (l *liveStateLog) batches(ctx context.Context) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		if l.log == nil {
			log, err := kafkacli.OpenStateLog(ctx, l.client, l.mirror)
			if err != nil {
				yield(nil, err)
				return
			}
			l.log = log
		}
		l.next = max(l.next, l.log.Start)
		for {
			before := l.next
			fetched, err := l.log.Fetch(ctx, l.next)
			if err != nil {
				l.log = nil // Look up the partition leader again on the next read, in case it has changed.
				yield(nil, err)
				return
			}
			for len(fetched) > 0 {
				h, raw, rest, err := batch.Next(fetched)
				if err != nil {
					break // The last batch of a response may be incomplete.
				}
				fetched = rest
				if h.LastOffset() < l.next {
					continue
				}
				if err := batch.CheckCRC(raw); err != nil {
					yield(nil, err)
					return
				}
				l.next = h.LastOffset() + 1
				if !yield(raw, nil) {
					return
				}
			}
			if l.next == before || l.next >= l.log.End {
				return
			}
		}
	}
}
