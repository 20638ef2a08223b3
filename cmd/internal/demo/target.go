package demo

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client/failover"
	"kagami/cmd/internal/targetcli"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
)

func (d *demo) targetCommand() targetcli.Command {
	return targetcli.Command{
		Cluster: d.clientB.mirrors,
		Mirror:  mirrorName,
		Confirm: func(string) error { return nil },
		Log:     io.Discard,
		Clock:   clock.Wall{},
	}
}

// addTarget does what `kagami target add` does, if the demo has a target, and waits until that has caught up.
func (d *demo) addTarget(ctx context.Context) error {
	if d.TargetBootstrap == "" {
		return nil
	}
	request := messages.TargetRequest{Config: map[string]string{config.BootstrapServers: d.TargetBootstrap}}
	if plan, err := d.targetCommand().Add(ctx, request); err != nil {
		if plan != nil {
			d.logf("%s", plan)
		}
		return fmt.Errorf("add the target: %w", err)
	}
	if err := d.awaitTarget(ctx); err != nil {
		return err
	}
	d.logf("   kagami target add: B feeds the Apache Kafka cluster C at %s, which has caught up.", d.TargetBootstrap)
	return nil
}

func (d *demo) awaitTarget(ctx context.Context) error {
	topics, err := messages.CompilePatterns(d.topics)
	if err != nil {
		return err
	}
	isReady := func() (bool, string, error) {
		status, err := d.clientB.mirrors.Status(ctx, mirrorName, topics)
		if err != nil {
			return false, "", err
		}
		m := status[0]
		if m.Return.Runs() {
			return m.Return.Ready, m.Return.Problem, nil
		}
		hasStandby := m.Target.Fed() || d.TargetBootstrap == ""
		return hasStandby && m.Status == protection.Protected, m.Reason, nil
	}
	if err := waitFor(ctx, time.Minute, isReady); err != nil {
		return fmt.Errorf("wait for the target: %w", err)
	}
	return nil
}

// failOverToTarget makes C writable, and then uses it.
func (d *demo) failOverToTarget(ctx context.Context) error {
	began := time.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, 2*time.Minute, messages.ErrTimedOut)
	defer cancel()
	options := failover.Options{Mirror: mirrorName, Topics: d.topics}
	if _, err := failover.Failover(ctx, d.clientB.mirrors, options); err != nil {
		return fmt.Errorf("fail over: %w", err)
	}
	d.logf("4. Failed over to C in %d ms.", time.Since(began).Milliseconds())
	want, err := d.clientB.sumEndOffsets(ctx, d.topics)
	if err != nil {
		return fmt.Errorf("list end offsets on B: %w", err)
	}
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
	d.logf("   C has the end offsets that B has, and accepted a write at offset %d.", offset)
	return nil
}

// returnFromTarget makes A the standby, moves the topics back there, and restores the first arrangement.
func (d *demo) returnFromTarget(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, returnTimeout, messages.ErrTimedOut)
	defer cancel()
	late, err := produceOne(ctx, d.sourceAddr(), groupTopic, lateWrite)
	if err != nil {
		return fmt.Errorf("write to A after its restart: %w", err)
	}
	d.logf("   A producer that missed the failover wrote to A at offset %d of %s-0. C does not have that record.",
		late, groupTopic)
	d.logf("6. kagami reverse: B mirrors C, and feeds A.")
	if err := d.reverse(ctx, "A", map[string]string{config.BootstrapServers: d.sourceAddr()}); err != nil {
		return err
	}
	if err := d.checkQuarantined(ctx, late); err != nil {
		return fmt.Errorf("read the quarantine on B: %w", err)
	}
	switchover := failover.SwitchoverOptions{
		Options: failover.Options{Mirror: mirrorName, Topics: d.topics},
		Quiet:   time.Second,
	}
	switchover.ConnectSource = func(context.Context, string, map[string]string) (*kgo.Client, error) {
		return kgo.NewClient(kgo.SeedBrokers(messages.ParseList(d.TargetBootstrap)...))
	}
	if _, err := failover.Switchover(ctx, d.clientB.mirrors, switchover); err != nil {
		return fmt.Errorf("switch over: %w", err)
	}
	d.logf("7. kagami switchover: A is writable again.")
	if err := d.checkTotalOn(ctx, "A", d.clientA, d.sourceAddr()); err != nil {
		return err
	}
	offset, err := produceOne(ctx, d.sourceAddr(), groupTopic, "first write after the return")
	if err != nil {
		return fmt.Errorf("first write on A: %w", err)
	}
	d.logf("8. A accepted a write at offset %d. kagami reverse: B mirrors A, and feeds C, as at the beginning.", offset)
	return d.reverse(ctx, "C", nil)
}

// reverse does what `kagami reverse` does, and waits until the new target has caught up. settings is nil if the mirror
// has kept them.
func (d *demo) reverse(ctx context.Context, name string, settings map[string]string) error {
	c := d.targetCommand()
	request := messages.TargetRequest{Config: settings, Reverse: &messages.ReverseOptions{}}
	plan, err := c.Plan(ctx, request)
	if err == nil {
		for _, a := range plan.Adoptions {
			d.logf("   %-10s  %s keeps %s, loses %d to the quarantine, and gets %d.",
				a.Name, name, plural.Count(a.Kept, "offset"), a.Quarantined, a.ToSend)
		}
		plan, err = c.Add(ctx, request)
	}
	if err != nil {
		if plan != nil {
			d.logf("%s", plan)
		}
		return fmt.Errorf("reverse the mirror: %w", err)
	}
	return d.awaitTarget(ctx)
}
