package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"kagami/client"
	"kagami/test/testkit"
)

// AwaitStates waits until every partition of the topics is in one of the states. The mirror must
// report at least one partition of each topic, and at least minPartitions in total.
func AwaitStates(
	ctx context.Context, adm *client.Client, mirror string, topics []string, minPartitions int, states ...string,
) error {
	return testkit.Poll(ctx, func() error {
		ps, err := Partitions(ctx, adm, mirror)
		if err != nil {
			return err
		}
		seen := 0
		for _, topic := range topics {
			some := false
			for _, p := range ps {
				if p.Topic != topic {
					continue
				}
				some = true
				seen++
				if !slices.Contains(states, p.State) {
					return fmt.Errorf("%s-%d is %s (%s), want %s",
						p.Topic, p.Partition, p.State, p.ErrorText, strings.Join(states, " or "))
				}
			}
			if !some {
				return fmt.Errorf("%s isn't in mirror %s", topic, mirror)
			}
		}
		if seen < minPartitions {
			return fmt.Errorf("%d partitions, want %d", seen, minPartitions)
		}
		return nil
	})
}

// Partitions returns a mirror's partitions from DescribeClusterMirrors.
func Partitions(ctx context.Context, adm *client.Client, mirror string) ([]client.DescribedPartition, error) {
	d, err := adm.DescribeClusterMirrors(ctx, []string{mirror}, client.DescribeOptions{})
	if err != nil {
		return nil, err
	}
	var all []client.DescribedPartition
	for _, m := range d.Mirrors {
		if m.Err != nil {
			return nil, m.Err
		}
		all = append(all, m.Partitions...)
	}
	return all, nil
}

// AwaitEnds waits until the topics have the same start and end offsets on both clusters.
func AwaitEnds(ctx context.Context, a, b *Side, topics ...string) error {
	for _, topic := range topics {
		err := testkit.Poll(ctx, func() error {
			ea, err := a.TopicEnds(ctx, topic)
			if err != nil {
				return err
			}
			eb, err := b.TopicEnds(ctx, topic)
			if err != nil {
				return err
			}
			for p, e := range ea {
				if eb[p] != e {
					return fmt.Errorf("%s-%d: %v on %s, %v on %s", topic, p, e, a.Name, eb[p], b.Name)
				}
			}
			if len(eb) != len(ea) {
				return fmt.Errorf("%s: %d partitions on %s, %d on %s", topic, len(ea), a.Name, len(eb), b.Name)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// truncationTimeout bounds the wait for a diverged destination to truncate and catch up.
const truncationTimeout = time.Minute

// AwaitConverged is like [AwaitEqual] but retries while the contents differ. Use it for a diverged
// destination, whose end offset can match the source's before it has truncated its log.
func AwaitConverged(ctx context.Context, a, b *Side, topics ...string) error {
	ctx, cancel := context.WithTimeout(ctx, truncationTimeout)
	defer cancel()
	return testkit.Poll(ctx, func() error { return AwaitEqual(ctx, a, b, topics...) })
}

// AwaitEqual waits until the topics have the same start and end offsets on both clusters. It then
// runs [Compare] once, including topic ids.
func AwaitEqual(ctx context.Context, a, b *Side, topics ...string) error {
	if err := AwaitEnds(ctx, a, b, topics...); err != nil {
		return err
	}
	for _, topic := range topics {
		if err := Compare(ctx, a, b, topic, true); err != nil {
			return err
		}
	}
	return nil
}
