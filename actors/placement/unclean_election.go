package placement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Candidates gives access to this node's replicas in an unclean election. See [replica.Replicator].
type Candidates interface {
	Candidate(ctx context.Context, key messages.PartitionKey) (replica.Candidate, error)
	ElectUnclean(ctx context.Context, key messages.PartitionKey, e replica.UncleanElection) error
}

// Elector runs unclean elections, on any node. All fields are required.
type Elector struct {
	Members    *membership.Membership
	Local      Candidates
	Bus        *bus.Bus
	Store      *metadata.Store
	Controller Controller
	// ClampOffsets lowers the offsets that groups have committed for a partition to at most end.
	ClampOffsets func(ctx context.Context, tp messages.TopicPartition, end int64) error
	Log          *zap.Logger
}

// electionRequest asks a node to carry out an unclean election.
type electionRequest struct {
	Key      messages.PartitionKey
	Election replica.UncleanElection
}

const (
	describeCandidate bus.Method[messages.PartitionKey, replica.Candidate] = "elections.candidate"
	electUnclean      bus.Method[electionRequest, struct{}]                = "elections.elect"
)

// Routes lets any node include this node's replicas in unclean elections.
func (e Elector) Routes() []bus.Route {
	return []bus.Route{
		describeCandidate.Route(e.Local.Candidate),
		electUnclean.Route(func(ctx context.Context, r electionRequest) (struct{}, error) {
			return struct{}{}, e.Local.ElectUnclean(ctx, r.Key, r.Election)
		}),
	}
}

// Elect elects the live replica with the longest log and returns a description of the lost
// records. The election loses data, so it is refused unless every live replica confirms that it is
// missing committed records. With dryRun, Elect only returns the description.
func (e Elector) Elect(
	ctx context.Context, by messages.Requester, key messages.PartitionKey, dryRun bool,
) (string, error) {
	t := e.Store.Image().TopicByID(key.TopicID)
	if t == nil || t.CreatedAt != key.CreatedAt {
		return "", messages.ErrUnknownTopicID
	}
	tp := messages.TopicPartition{Topic: t.Name, Partition: key.Partition}
	part := t.Partitions[key.Partition]
	best, loss, err := e.chooseCandidate(ctx, key, part.Holders())
	if err == nil && !slices.Contains(part.Replicas, best.Node) {
		return "", fmt.Errorf("node %d has the longest log but is no longer a replica: "+
			"reassign the partition to include it, and try again", best.Node)
	}
	if err != nil || dryRun {
		return loss, err
	}
	// Lower the committed group offsets to the new log end offset. Otherwise consumers would skip
	// the new records that reuse the lost offsets.
	if !messages.IsInternalTopic(t.Name) {
		if err := e.ClampOffsets(ctx, tp, best.State.LogEnd); err != nil {
			return "", fmt.Errorf("group offsets cannot be lowered; make the group coordinators available first: %w",
				err)
		}
	}
	by.RequestID = fmt.Sprint("unclean-election-at-offset-", best.State.LogEnd)
	for _, cmd := range []messages.Command{
		messages.ElectLeaders{
			Elections: []messages.Election{{TopicID: t.ID, Partition: key.Partition, Node: best.Node}},
		},
		messages.BumpLeaderEpochs{
			Bumps: []messages.EpochBump{{TopicID: t.ID, Partition: key.Partition, MinLeaderEpoch: best.State.Epoch}},
		},
	} {
		out := e.Controller.Submit(ctx, by, cmd)
		if err := errors.Join(out.Failure(), e.Store.WaitFor(ctx, out.Offset)); err != nil {
			return "", err
		}
	}
	if t = e.Store.Image().TopicByID(t.ID); t == nil || t.CreatedAt != key.CreatedAt ||
		t.Partitions[key.Partition].Leader != best.Node {
		return "", errors.New("the partition's leader changed during the election")
	}
	election := replica.UncleanElection{
		Candidate: best,
		Epoch:     t.Partitions[key.Partition].LeaderEpoch,
		Principal: by.Principal,
	}
	if _, err := electUnclean.Call(ctx, e.Bus, best.Node, electionRequest{key, election}); err != nil {
		return "", fmt.Errorf("node %d: %w", best.Node, err)
	}
	e.Log.Warn("an operator accepted data loss in an unclean leader election", zap.Stringer("replica", tp),
		zap.String("principal", by.Principal), zap.Int32(messages.FieldEpoch, election.Epoch), zap.String("loss", loss))
	return loss, nil
}

func (e Elector) chooseCandidate(
	ctx context.Context, key messages.PartitionKey, replicas []messages.NodeID,
) (best replica.Candidate, loss string, err error) {
	best.Node = messages.NoNode
	var knownEnd int64
	var down strings.Builder
	for _, id := range replicas {
		if !e.Members.IsLive(id) {
			fmt.Fprintf(&down, "; node %d is down and may have them", id)
			continue
		}
		c, err := describeCandidate.Call(ctx, e.Bus, id, key)
		if err != nil {
			return best, "", fmt.Errorf("node %d: %w", id, err)
		}
		knownEnd = max(knownEnd, c.KnownEnd)
		if best.Node == messages.NoNode || c.BetterThan(best) {
			best = c
		}
	}
	if best.Node == messages.NoNode {
		return best, "", fmt.Errorf("no replica is alive: start one of the nodes %v, if necessary with an empty "+
			"data directory", replicas)
	}
	lost := "any later records"
	if knownEnd > best.State.LogEnd {
		lost = fmt.Sprintf("offsets %d to %d and %s", best.State.LogEnd, knownEnd-1, lost)
	}
	return best, fmt.Sprintf("node %d continues at offset %d, without %s%s",
		best.Node, best.State.LogEnd, lost, &down), nil
}
