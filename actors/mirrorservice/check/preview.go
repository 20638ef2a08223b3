package check

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror/access"
	"kagami/actors/mirror/inspect"
	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
)

// preview runs the list of checks with the code of a mirror's coordinator, and returns the topics that would be copied.
func (c *checker) preview(ctx context.Context) []string {
	// The run has no Host, because the mirror may not exist and a check must change nothing.
	run := syncrun.Run{
		Shared: &syncrun.Shared{
			Mirror: c.request.Mirror,
			Node:   c.node.ID,
			Clock:  c.node.Clock,
			Counts: &syncrun.Counts{},
		},
		Source: c.source, Connection: actors.ConnectionConfigs(c.local.Image.Mirror(c.request.Mirror).Configs),
		Login: c.conn, ClusterID: c.clusterID,
		Brokers: c.brokers, Log: zap.NewNop(),
	}
	topics, found, err := c.previewTopics(ctx)
	if err != nil {
		c.incomplete(err)
		c.findings = append(c.findings, protection.Results(nil, protection.Checks())...)
		return nil
	}
	var notRun []protection.Check
	inspected, err := inspect.Source(ctx, run, c.local, topics, nil)
	if err != nil {
		c.incomplete(err)
		notRun = append(notRun, protection.CheckRecords, protection.CheckOffsets, protection.CheckTransactions)
	}
	granted, err := access.Preview(ctx, run, access.PreviewOptions{
		Image: c.local.Image, Static: c.node.Static, Secrets: c.node.Secrets,
		Authorizes: c.node.Settings.String(config.AuthorizerClass) != "", Topics: topics,
	})
	if err != nil {
		c.incomplete(err)
		notRun = append(notRun, protection.CheckUsers, protection.CheckACLs, protection.CheckSettings)
	}
	found = slices.Concat(inspected.Findings(c.local, found), inspected.OtherFindings(c.local), granted)
	for i, f := range found {
		if f.GenericText != "" && !c.request.MayDescribeCluster {
			found[i].Text = f.GenericText
			found[i].Fix = ""
			found[i].TransactionalIDs = nil
		}
	}
	waivers := protection.Waivers(config.MirrorValues(c.configs).List(config.MirrorChecksWaived))
	for _, row := range protection.Results(waivers.Apply(found), notRun) {
		if row.Check == string(protection.CheckTopics) && row.Status == messages.CheckOK {
			row.Message = "selected " + list("topic", topics)
		}
		c.findings = append(c.findings, row)
	}
	return topics
}

func (c *checker) previewTopics(ctx context.Context) (topics []string, found []protection.Finding, _ error) {
	all, err := c.source.Topics(ctx, nil)
	if err != nil {
		return nil, nil, err
	}
	listing := &source.Listing{ClusterID: all.ID, Topics: all.Topics}
	named, err := c.source.Topics(ctx, c.local.Names(listing))
	if err != nil {
		return nil, nil, err
	}
	mirrors, err := c.source.AllMirrors(ctx, c.local.Image.ClusterID())
	if err != nil {
		return nil, nil, err
	}
	in := source.Described{
		ClusterID:   all.ID,
		Topics:      named.Topics,
		All:         all.Topics,
		Listing:     listing,
		Coordinator: true,
	}
	plan := c.local.Plan(in)
	reversed := map[string]bool{}
	for _, name := range c.local.MayBeReversed(in, plan) {
		reversed[name] = errors.Is(mirrors.CheckLoop(name), fetch.ErrMirrorLoop)
	}
	topics, found = c.local.Preview(in, plan, reversed)
	if len(topics) == 0 {
		found = append(found, protection.Finding{
			Kind: protection.KindNotStarted, Risk: true,
			Text: fmt.Sprintf("no topic would be mirrored with %q", messages.FormatList(c.local.Included().Items())),
			Fix: "A pattern must match the whole name. A source with ACLs also hides topics from this user. " +
				"In that case: " + syncrun.Grant(c.conn, roles.Topics),
		})
	}
	return topics, append(found, c.describeLoops(mirrors, topics)...), nil
}

// describeLoops returns what a start of the topics would find out about mirror loops.
func (c *checker) describeLoops(mirrors fetch.Mirrors, topics []string) (found []protection.Finding) {
	var loops, unknown []string
	for _, name := range topics {
		if err := mirrors.CheckLoop(name); errors.Is(err, fetch.ErrMirrorLoop) {
			loops = append(loops, name)
		} else if err != nil {
			unknown = append(unknown, name)
		}
	}
	if len(loops) > 0 {
		found = append(found, protection.Finding{
			Kind:   protection.KindNotStarted,
			Risk:   true,
			Topics: loops,
			Text:   "mirroring could not be started: " + source.LoopText,
		})
	}
	if len(unknown) > 0 {
		found = append(found, protection.Finding{
			Kind: protection.KindLoopUnknown, Topics: unknown,
			Text: "the source does not disclose what it mirrors from this cluster, so a failback needs --force",
			Fix: "The source needs mirror.version=1, and the mirror needs " + roles.TopicConfigs.String() +
				" on the topics and " + roles.SourceMirrors.String() + " on the source's mirrors. " +
				syncrun.Grant(c.conn, roles.SourceMirrors),
		})
	}
	return found
}
