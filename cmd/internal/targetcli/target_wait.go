package targetcli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/client"
	"kagami/cmd/internal/progress"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

const (
	// fetchLifetime is how long the last Fetch request of a broker that has died can still count as a sign of life. It
	// exceeds the default of replica.fetch.wait.max.ms.
	fetchLifetime = 2 * time.Second
	// hostsPollInterval is long, because each report has all partitions.
	hostsPollInterval = time.Second
)

// Wait returns once every replica of the fed topics on the target's own brokers is in the ISR, and has fetched since
// the call. It returns at once if the guest has left the target, whose own metrics then count all partitions.
func (c Command) Wait(ctx context.Context) (*Report, error) {
	meter := progress.New(c.Log)
	defer meter.Clear()
	var first *Report // from the node that runs the guest now, whose clock has set the times in the reports
	obstacle := "the cluster does not respond"
	for {
		switch r, err := c.find(ctx); {
		case ctx.Err() != nil:
		case errors.Is(err, errSelection), err != nil && !client.IsTransient(err):
			return nil, err
		case err != nil:
			obstacle = err.Error()
		case r.Phase.Ended():
			return r, nil
		default:
			if first == nil || first.Node != r.Node {
				first = r
			}
			if obstacle = r.describeUnconfirmed(first.At + fetchLifetime.Milliseconds()); obstacle == "" {
				r.allInSync = true
				return r, nil
			}
		}
		meter.Show("Waiting: "+escape.OneLine(obstacle), -1, "")
		if c.Clock.Sleep(ctx, hostsPollInterval) != nil {
			return nil, fmt.Errorf("%w; restart no other broker of the target, because %s",
				context.Cause(ctx), escape.OneLine(obstacle))
		}
	}
}

// describeUnconfirmed returns "" if all hosts have been in sync since a Unix time in milliseconds, and otherwise a
// clause.
func (r *Report) describeUnconfirmed(since int64) string {
	var fed, unconfirmed int
	behind := map[int32]bool{}
	for _, p := range r.Partitions {
		if len(p.Hosts) == 0 {
			continue
		}
		fed++
		if p.InSyncAt < since {
			unconfirmed++
		}
		for _, host := range p.Hosts {
			if isKnown := p.MinISR > 0; isKnown && !slices.Contains(p.InSync, host) {
				behind[host] = true
			}
		}
	}
	switch {
	case len(behind) > 0:
		return "replicas are out of sync on " + messages.NameBrokers(slices.Collect(maps.Keys(behind)))
	case fed > 0 && unconfirmed == 0:
		return ""
	case r.Problem != "":
		return "the target has a problem: " + r.Problem
	case fed == 0:
		return "the guest feeds no partition yet"
	}
	return "not all replicas of " + plural.Count(unconfirmed, "partition") +
		" have fetched from the guest since the wait began"
}
