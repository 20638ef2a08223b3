package guest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"kagami/cluster/bus"
	"kagami/fetch/kraft"
	"kagami/messages"
	"kagami/messages/groups"
)

const groupsCall bus.Method[AfterMetadata[[]string], []kraft.Group] = "guest.groups"

// localGroups returns the groups that this node coordinates and that have offsets in the topics.
func (s *Service) localGroups(ctx context.Context, topics []string) ([]kraft.Group, error) {
	listed, err := s.Groups.List(ctx)
	if err != nil {
		return nil, err
	}
	var out []kraft.Group
	for _, g := range listed {
		found := kraft.Group{Name: g.Group, Share: g.Type == groups.TypeShare, Active: g.Members > 0}
		if found.Offsets, err = s.localOffsetsOf(ctx, found); err != nil {
			return nil, fmt.Errorf("read the offsets of group %s: %w", g.Group, err)
		}
		found.Offsets = slices.DeleteFunc(found.Offsets, func(o kraft.GroupOffset) bool {
			_, selected := slices.BinarySearch(topics, o.Topic)
			return !selected || o.Offset < 0
		})
		if len(found.Offsets) > 0 {
			out = append(out, found)
		}
	}
	return out, nil
}

func (s *Service) localOffsetsOf(ctx context.Context, g kraft.Group) (out []kraft.GroupOffset, _ error) {
	if g.Share {
		_, states, err := s.Shares.DescribeOffsets(ctx, g.Name)
		for key, state := range states {
			if t := s.Store.Image().TopicByID(key.Topic); t != nil {
				out = append(out, kraft.GroupOffset{
					TopicPartition: messages.TopicPartition{Topic: t.Name, Partition: key.Partition},
					Offset:         state.Start,
				})
			}
		}
		return out, err
	}
	fetched, ok := s.Groups.Handle(ctx, nil, groups.Fetch{Group: g.Name, Epoch: -1, All: true}).(*groups.Fetched)
	if !ok {
		return nil, errors.New("unexpected response")
	}
	for _, p := range fetched.Positions {
		out = append(out, kraft.GroupOffset{
			TopicPartition: messages.TopicPartition{Topic: p.Topic, Partition: p.Partition},
			Offset:         p.Offset,
			Metadata:       p.Metadata,
		})
	}
	return out, fetched.Err
}

// ReadGroups returns the groups of this cluster that have offsets in the topics, which must be
// sorted.
func (s *Service) ReadGroups(ctx context.Context, topics []string) ([]kraft.Group, error) {
	byNode, err := OnCoordinators(ctx, s, groupsCall, messages.ConsumerOffsetsTopic, topics)
	if err != nil {
		return nil, fmt.Errorf("read this cluster's group offsets: %w", err)
	}
	return slices.Concat(byNode...), nil
}
