package inspect

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
)

// inspectGroups finds the selected groups whose offsets the source denies or may hide, and those that could not start
// here.
func (in *inspector) inspectGroups(ctx context.Context) ([]protection.Finding, error) {
	include, exclude, err := in.local.Image.Mirror(in.Mirror).GroupPatterns()
	if err != nil || len(include.Items()) == 0 {
		return nil, err
	}
	selects := func(name string) bool { return include.Match(name) && !exclude.Match(name) }
	listed, err := in.Source.Groups(ctx)
	if err != nil {
		return nil, err
	}
	listed = slices.DeleteFunc(listed, func(g fetch.SourceGroup) bool { return !selects(g.Name) })
	found := in.describeStreamsGroups(ctx, fetch.StreamsGroups(listed))
	if !in.hasAuthorizer() {
		return found, nil
	}
	var names []string
	for _, g := range listed {
		names = append(names, g.Name)
	}
	probes := map[string][]string{}
	if in.aclErr != nil { // without DESCRIBE on the cluster, the list has only the groups that the user may describe
		names = append(names, slices.DeleteFunc(include.Names(), exclude.Match)...)
		for _, pattern := range include.Items() {
			probes[pattern] = madeUpNames(pattern, selects)
			names = append(names, probes[pattern]...)
		}
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	denied, err := in.askAnyBroker(func(b fetch.Broker) ([]string, error) {
		return in.Source.HiddenGroups(ctx, b, names)
	})
	if err := in.optional("DescribeGroups", err); err != nil {
		return nil, err
	}
	if doubtful := deniedPatterns(probes, denied); len(doubtful) > 0 {
		found = append(found, protection.Finding{
			Kind: protection.KindGroupsHidden, Risk: true,
			Text: fmt.Sprintf("the source may hide groups, whose consumers would have no offsets here, "+
				"because the mirror's user may not describe every name that %.200q matches; grant more, or narrow %s",
				messages.FormatList(doubtful), config.MirrorGroupsInclude),
			Fix: in.Grant(roles.Offsets),
		})
	}
	denied = slices.DeleteFunc(denied, func(name string) bool { return strings.Contains(name, madeUp) })
	if len(denied) > 0 {
		found = append(found, protection.Finding{
			Kind: protection.KindGroupsDenied, Risk: true, Groups: denied, Fix: in.Grant(roles.Offsets, denied...),
			Text: "offsets cannot be copied, " + missing(roles.Offsets) + "; grant it, or add each group to " +
				config.MirrorGroupsExclude,
		})
	}
	return found, ctx.Err()
}

// describeStreamsGroups reports the groups that use the streams protocol (KIP-1071). One that is known to have no
// offset in the mirror's topics is only a note.
func (in *inspector) describeStreamsGroups(
	ctx context.Context, groups []fetch.SourceGroup,
) (found []protection.Finding) {
	if len(groups) == 0 {
		return nil
	}
	var names []string
	for _, g := range groups {
		names = append(names, g.Name)
	}
	byRisk := map[bool][]string{}
	for name, g := range in.Source.GroupsOffsets(ctx, names) {
		usesTopics := g.Err != nil
		for tp := range g.Offsets {
			_, mirrored := slices.BinarySearch(in.topics, tp.Topic)
			usesTopics = usesTopics || mirrored
		}
		byRisk[usesTopics] = append(byRisk[usesTopics], name)
	}
	for _, risk := range []bool{true, false} {
		if len(byRisk[risk]) > 0 {
			found = append(found, protection.Finding{
				Kind: protection.KindGroupsStreams, Risk: risk, Groups: slices.Sorted(slices.Values(byRisk[risk])),
				Text: "Kagami does not support group.protocol=streams; after a failover, restart these Kafka Streams " +
					"applications with group.protocol=classic",
			})
		}
	}
	return found
}
