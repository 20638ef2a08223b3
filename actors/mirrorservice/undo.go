package mirrorservice

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"kagami/actors/controller"
	"kagami/actors/partition"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// PlanUndo returns the start that undoes the stop of a mirror's topics. It fails unless the source still has every
// record that was copied from it. The start removes all that follows those records, so the caller must make sure that
// no client has written to the topics.
func (n *Node) PlanUndo(
	ctx context.Context, mirror string, topics []*metadata.Topic,
) (none messages.StartMirrorTopics, _ error) {
	start, request, err := n.prepareUndo(ctx, mirror, topics)
	if err != nil {
		return none, err
	}
	unchecked, err := n.Stops(ctx, mirror, topics)
	if err != nil {
		return none, err
	}
	names := slices.Collect(maps.Keys(request.Topics))
	image := n.config.Store.Image()
	responses, _ := runOnLeaders(ctx, n, planStart, image, names, request)
	for _, row := range slices.Concat(responses...) {
		tp := messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}
		switch {
		case row.Unknown:
			return none, fmt.Errorf("%s cannot be compared with the source: %s", tp, row.Reason)
		case row.Refused && row.TruncateTo < unchecked[tp].End:
			return none, refuseUndo(image.Topic(tp.Topic), row)
		case row.Refused: // the rollback has appended records again, which the source has at their earlier offsets
			start.Force = true
		}
		delete(unchecked, tp)
	}
	if len(unchecked) > 0 {
		tp := slices.MinFunc(slices.Collect(maps.Keys(unchecked)), messages.TopicPartition.Compare)
		return none, fmt.Errorf("the leader of %s does not respond; repeat the command", tp)
	}
	return start, nil
}

// refuseUndo explains that the source's log lacks records from before the stop, or seems to. t may be nil.
func refuseUndo(t *metadata.Topic, row messages.PlannedStart) error {
	reason := row.Reason
	if t != nil && t.Start.AfterReturn {
		reason = fmt.Sprintf("the source lacks the records from offset %d, or has them with other leader "+
			"epochs because they had not been mirrored again since their return", row.TruncateTo)
	}
	return fmt.Errorf("%s-%d: %s. If the applications run on the source, kagami mirror start --force quarantines "+
		"these records and mirrors the source again. Otherwise keep them, and continue with kagami reverse",
		row.Topic, row.Partition, reason)
}

// prepareUndo runs the checks of [Node.PlanUndo] that read no logs.
func (n *Node) prepareUndo(
	ctx context.Context, mirror string, topics []*metadata.Topic,
) (start messages.StartMirrorTopics, request planRequest, _ error) {
	listed, err := n.SourceTopics(ctx, mirror, []string{".*"})
	if err != nil {
		return start, request, fmt.Errorf("an undo needs the source: %w", err)
	}
	onSource := map[string]messages.MirrorTopic{}
	for _, t := range listed {
		onSource[t.Name] = t
	}
	mirrors, err := n.Mirrors.Client().SourceMirrors(ctx, mirror)
	if err != nil {
		return start, request, err
	}
	start = messages.StartMirrorTopics{Mirror: mirror, LastEpochs: map[string]messages.Epochs{}}
	request = planRequest{
		Mirror: mirror, MetadataOffset: n.config.Store.Image().Offset(), Topics: map[string]partition.StartFacts{},
	}
	for _, t := range topics {
		there, exists := onSource[t.Name]
		if !exists || !t.IsCopyOf(there.ID) {
			return start, request,
				fmt.Errorf("the source has deleted topic %s, or hides it; leave it out with --topics", t.Name)
		}
		own, err := n.LastMirrorEpochs(ctx, t)
		if err = cmp.Or(err, mirrors.CheckLoop(t.Name), controller.CheckAdoptable(t, there)); err != nil {
			return start, request, err
		}
		facts := partition.StartFacts{KeepBelow: t.StartOffsets()}
		facts.Own = own
		request.Topics[t.Name] = facts
		start.Topics = append(start.Topics, there)
		start.LastEpochs[t.Name] = own
	}
	return start, request, nil
}
