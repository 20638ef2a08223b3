package kafkacli

import (
	"context"
	"fmt"
	"time"

	"kagami/internal/clock"
	"kagami/internal/plural"
	"kagami/messages"
)

// --wait polls every waitPollInterval. It gives up when all unfinished partitions have been FAILED
// for waitFailedPollsMax consecutive polls.
const (
	waitPollInterval   = time.Second
	waitFailedPollsMax = 10
)

// waitForState polls until every partition of the topics is in the given state, and prints progress to
// standard error. It returns an error if the remaining partitions stay FAILED.
func (t *mirrorsTool) waitForState(ctx context.Context, topics []string, state messages.State) error {
	want := make(map[string]struct{}, len(topics))
	for _, topic := range topics {
		want[topic] = struct{}{}
	}
	var last waitCount
	failedPolls := 0
	for polls := 0; ; polls++ {
		now, err := t.countPartitionStates(ctx, want, state)
		if err != nil {
			return last.explain(state, err)
		}
		if polls == 0 || now.done != last.done || now.total != last.total {
			t.errf("%s %d / %d\n", state, now.done, now.total)
		}
		failedPolls++
		if now != last || now.failed == 0 || now.failed < now.total-now.done {
			failedPolls = 0
		}
		switch {
		case now.done == now.total && now.total > 0:
			return nil
		case failedPolls == waitFailedPollsMax:
			return fmt.Errorf("%s FAILED, such as %s; --describe --failed shows why, --recover tries again",
				plural.Phrase(now.failed, "partition is", "partitions are"), now.example)
		}
		last = now
		if err := (clock.Wall{}).Sleep(ctx, t.pollInterval); err != nil {
			return last.explain(state, err)
		}
	}
}

// waitCount holds the partition counts from one poll.
type waitCount struct {
	done, failed, total int
	example             string // one of the failed partitions
	pending             string // describes one of the partitions that are not done
}

// explain adds to the error that has ended a wait what the wait was for.
func (n waitCount) explain(state messages.State, err error) error {
	return fmt.Errorf("wait for %s: %w; the operation continues on the cluster%s", state, err, n.pending)
}

func (t *mirrorsTool) countPartitionStates(
	ctx context.Context, topics map[string]struct{}, state messages.State,
) (waitCount, error) {
	var n waitCount
	m, err := t.describeMirror(ctx)
	if err != nil {
		return n, err
	}
	for _, p := range m.Partitions {
		if _, wanted := topics[p.Topic]; !wanted {
			continue
		}
		n.total++
		if n.pending == "" && p.State != state.String() {
			n.pending = fmt.Sprintf(", where %s-%d is %s", p.Topic, p.Partition, p.State)
		}
		switch p.State {
		case state.String():
			n.done++
		case messages.StateFailed.String():
			if n.failed++; n.failed == 1 {
				n.example = messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}.String()
			}
		}
	}
	return n, nil
}
