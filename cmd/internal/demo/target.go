package demo

import (
	"context"
	"fmt"
	"io"
	"time"

	"kagami/client/failover"
	"kagami/cmd/internal/handback"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
)

// addTarget does what `kagami target add` does, if the demo has a target, and waits until that has caught up.
func (d *demo) addTarget(ctx context.Context) error {
	if d.TargetBootstrap == "" {
		return nil
	}
	c := handback.Command{
		Cluster: d.clientB.mirrors, Mirror: mirrorName, Standing: true, Confirm: func(string) error { return nil }, Log: io.Discard, Clock: clock.Wall{},
	}
	request := messages.HandbackRequest{Config: map[string]string{config.BootstrapServers: d.TargetBootstrap}}
	if plan, err := c.AddTarget(ctx, request, false); err != nil {
		if plan != nil {
			d.logf("%s", plan)
		}
		return fmt.Errorf("add the target: %w", err)
	}
	topics, err := messages.CompilePatterns(d.topics)
	if err != nil {
		return err
	}
	if err := waitFor(ctx, time.Minute, func() (bool, string, error) {
		status, err := d.clientB.mirrors.Status(ctx, mirrorName, topics)
		if err != nil {
			return false, "", err
		}
		return status[0].Target.Fed() && status[0].Status == protection.Protected, status[0].Reason, nil
	}); err != nil {
		return fmt.Errorf("wait for the target: %w", err)
	}
	d.logf("   kagami target add: B feeds the Apache Kafka cluster C at %s, which has caught up.", d.TargetBootstrap)
	return nil
}

// failOverToTarget makes C writable, switches B off, and then uses C.
func (d *demo) failOverToTarget(ctx context.Context) error {
	began := time.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, 2*time.Minute, messages.ErrTimedOut)
	defer cancel()
	if _, err := failover.Failover(ctx, d.clientB.mirrors, failover.Options{Mirror: mirrorName, Topics: d.topics}); err != nil {
		return fmt.Errorf("fail over: %w", err)
	}
	d.logf("4. Failed over to C in %d ms.", time.Since(began).Milliseconds())
	want, err := d.clientB.sumEndOffsets(ctx, d.topics)
	if err != nil {
		return fmt.Errorf("list end offsets on B: %w", err)
	}
	for _, n := range d.b {
		n.kill()
	}
	d.logf("5. Switched B off.")
	c, err := connect(d.TargetBootstrap)
	if err != nil {
		return err
	}
	defer c.close()
	switch got, err := c.sumEndOffsets(ctx, d.topics); {
	case err != nil:
		return fmt.Errorf("list end offsets on C: %w", err)
	case got != want:
		return fmt.Errorf("the end offsets on C add up to %d, but those on B to %d", got, want)
	}
	if err := d.checkTotalOn(ctx, "C", c, d.TargetBootstrap); err != nil {
		return err
	}
	offset, err := produceOne(ctx, d.TargetBootstrap, d.topics[0], "first write after the failover")
	if err != nil {
		return fmt.Errorf("first write on C: %w", err)
	}
	d.logf("   C has the end offsets that B had, and accepted a write at offset %d.", offset)
	return nil
}
