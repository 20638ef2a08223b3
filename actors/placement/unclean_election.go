package placement

import (
	"context"
	"encoding/json"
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

// electionRequest asks a node to carry out an unclean election. If Election is nil, the node only
// describes its replica.
type electionRequest struct {
	Key      messages.PartitionKey
	Election *replica.UncleanElection
}

type electionResponse struct {
	Candidate replica.Candidate
	Error     string
}

// Serve lets other nodes include this node's replicas in unclean elections, until stop is called.
func (e Elector) Serve() (stop func(), err error) {
	return e.Bus.Serve(e.Bus.NodeElection(e.Members.Self()), func(ctx context.Context, payload []byte) []byte {
		var req electionRequest
		var resp electionResponse
		err := json.Unmarshal(payload, &req)
		switch {
		case err != nil:
		case req.Election == nil:
			resp.Candidate, err = e.Local.Candidate(ctx, req.Key)
		default:
			err = e.Local.ElectUnclean(ctx, req.Key, *req.Election)
		}
		if err != nil {
			resp.Error = err.Error()
		}
		payload, _ = json.Marshal(resp) // encoding numbers and strings cannot fail
		return payload
	})
}

func (e Elector) requestElection(ctx context.Context, to messages.NodeID, req electionRequest) (replica.Candidate, error) {
	var resp electionResponse
	payload, err := json.Marshal(req)
	if err == nil {
		payload, err = e.Bus.Request(ctx, e.Bus.NodeElection(to), payload)
	}
	if err == nil {
		err = json.Unmarshal(payload, &resp)
	}
	if resp.Error != "" {
		err = errors.New(resp.Error)
	}
	if err != nil {
		return resp.Candidate, fmt.Errorf("node %d: %w", to, err)
	}
	return resp.Candidate, nil
}

// Elect elects the live replica with the longest log and returns a description of the lost
// records. The election loses data, so it is refused unless every live replica confirms that it is
// missing committed records. With dryRun, Elect only returns the description.
func (e Elector) Elect(ctx context.Context, by messages.Requester, key messages.PartitionKey, dryRun bool) (string, error) {
	t := e.Store.Image().TopicByID(key.TopicID)
	if t == nil || t.CreatedAt != key.CreatedAt {
		return "", messages.ErrUnknownTopicID
	}
	tp := messages.TopicPartition{Topic: t.Name, Partition: key.Partition}
	part := t.Partitions[key.Partition]
	best, loss, err := e.chooseCandidate(ctx, key, part.Holders())
	if err == nil && !slices.Contains(part.Replicas, best.Node) {
		return "", fmt.Errorf("node %d has the longest log but is no longer a replica: reassign the partition to include it, and try again", best.Node)
	}
	if err != nil || dryRun {
		return loss, err
	}
	// Lower the committed group offsets to the new log end offset. Otherwise consumers would skip
	// the new records that reuse the lost offsets.
	if !messages.IsInternalTopic(t.Name) {
		if err := e.ClampOffsets(ctx, tp, best.State.LogEnd); err != nil {
			return "", fmt.Errorf("group offsets cannot be lowered; make the group coordinators available first: %w", err)
		}
	}
	by.RequestID = fmt.Sprint("unclean-election-at-offset-", best.State.LogEnd)
	for _, cmd := range []messages.Command{
		messages.ElectLeaders{Elections: []messages.Election{{TopicID: t.ID, Partition: key.Partition, Node: best.Node}}},
		messages.BumpLeaderEpochs{Bumps: []messages.EpochBump{{TopicID: t.ID, Partition: key.Partition, MinLeaderEpoch: best.State.Epoch}}},
	} {
		out := e.Controller.Submit(ctx, by, cmd)
		if err := errors.Join(out.Failure(), e.Store.WaitFor(ctx, out.Offset)); err != nil {
			return "", err
		}
	}
	if t = e.Store.Image().TopicByID(t.ID); t == nil || t.CreatedAt != key.CreatedAt || t.Partitions[key.Partition].Leader != best.Node {
		return "", errors.New("the partition's leader changed during the election")
	}
	election := replica.UncleanElection{Candidate: best, Epoch: t.Partitions[key.Partition].LeaderEpoch, Principal: by.Principal}
	if _, err := e.requestElection(ctx, best.Node, electionRequest{Key: key, Election: &election}); err != nil {
		return "", err
	}
	e.Log.Warn("an operator accepted data loss in an unclean leader election", zap.Stringer("replica", tp),
		zap.String("principal", by.Principal), zap.Int32(messages.FieldEpoch, election.Epoch), zap.String("loss", loss))
	return loss, nil
}

func (e Elector) chooseCandidate(ctx context.Context, key messages.PartitionKey, replicas []messages.NodeID) (best replica.Candidate, loss string, err error) {
	best.Node = messages.NoNode
	var knownEnd int64
	var down strings.Builder
	for _, id := range replicas {
		if !e.Members.IsLive(id) {
			fmt.Fprintf(&down, "; node %d is down and may have them", id)
			continue
		}
		c, err := e.requestElection(ctx, id, electionRequest{Key: key})
		if err != nil {
			return best, "", err
		}
		if knownEnd = max(knownEnd, c.KnownEnd); best.Node == messages.NoNode || c.BetterThan(best) {
			best = c
		}
	}
	if best.Node == messages.NoNode {
		return best, "", fmt.Errorf("no replica is alive: start one of the nodes %v, if necessary with an empty data directory", replicas)
	}
	lost := "any later records"
	if knownEnd > best.State.LogEnd {
		lost = fmt.Sprintf("offsets %d to %d and %s", best.State.LogEnd, knownEnd-1, lost)
	}
	return best, fmt.Sprintf("node %d continues at offset %d, without %s%s", best.Node, best.State.LogEnd, lost, &down), nil
}
