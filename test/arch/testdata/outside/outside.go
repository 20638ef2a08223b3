// Package outside uses the public client as a program in another module does, and names the types that it gets.
package outside

import (
	"context"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/messages"
)

// FailOverIfDown fails a mirror over if its source is down, and returns the warnings.
func FailOverIfDown(ctx context.Context, cl *client.Client, mirror string) ([]protection.Finding, error) {
	all, err := messages.CompilePatterns([]string{".*"})
	if err != nil {
		return nil, err
	}
	status, err := cl.Status(ctx, mirror, all)
	if err != nil {
		return nil, err
	}
	if _, isDown := protection.Find(status[0].Findings, protection.KindSourceDown); !isDown {
		return nil, nil
	}
	report, err := failover.Failover(ctx, cl, failover.Options{Mirror: mirror, Topics: all.Items()})
	if err != nil {
		return nil, err
	}
	return report.Warnings, nil
}

// Describe returns how well a topic is protected, and where its writes belong.
func Describe(t client.TopicStatus) (protection.Level, cycle.State) { return t.Status, t.State }
