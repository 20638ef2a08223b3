package kraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/internal/parallel"
	"kagami/messages"
)

// Commit stores the offsets of a consumer group that has no members. It stores no leader epoch,
// because a Java consumer whose committed epoch is above the partition's receives no records.
// Kafka stores NoOffset like any other value, and clients then treat the partition as having no offset.
// Unlike OffsetDelete, that needs no DELETE on the group.
func (c *Cluster) Commit(ctx context.Context, group string, offsets []GroupOffset) error {
	resp, err := request[*kmsg.OffsetCommitResponse](ctx, c.client, commitRequest(group, offsets))
	if err != nil {
		return err
	}
	names := map[messages.TopicID]string{} // from version 10 on, the response has only the IDs
	for _, o := range offsets {
		names[o.TopicID] = o.Topic
	}
	var failed topicErrors
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			failed.add(cmp.Or(t.Topic, names[t.TopicID]), codeError("OffsetCommit of group "+group, p.ErrorCode, nil))
		}
	}
	return failed.orNil()
}

func commitRequest(group string, offsets []GroupOffset) *kmsg.OffsetCommitRequest {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group
	for _, o := range offsets {
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition = o.Partition
		p.Offset = o.Offset
		p.Metadata = &o.Metadata
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != o.Topic {
			req.Topics = append(req.Topics, kmsg.OffsetCommitRequestTopic{Topic: o.Topic, TopicID: o.TopicID})
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	return req
}

// MayCommit reports whether the user has READ on a group. It commits to a topic that does not exist,
// which changes nothing. Any broker can respond, because brokers check the group's ACLs first.
func (c *Cluster) MayCommit(ctx context.Context, broker int32, group string) (bool, error) {
	id := messages.NewTopicID()
	probe := GroupOffset{TopicPartition: messages.TopicPartition{Topic: id.String()}, TopicID: id}
	resp, err := request[*kmsg.OffsetCommitResponse](ctx, c.broker(broker), commitRequest(group, []GroupOffset{probe}))
	if err != nil {
		return false, err
	}
	if len(resp.Topics) == 0 || len(resp.Topics[0].Partitions) == 0 {
		return false, errNotInResponse
	}
	return resp.Topics[0].Partitions[0].ErrorCode != kerr.GroupAuthorizationFailed.Code, nil
}

// SetShareOffsets stores the start offsets of a share group that has no members.
func (c *Cluster) SetShareOffsets(ctx context.Context, group string, offsets []GroupOffset) error {
	req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	req.GroupID = group
	for _, o := range offsets {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != o.Topic {
			req.Topics = append(req.Topics, kmsg.AlterShareGroupOffsetsRequestTopic{Topic: o.Topic})
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, kmsg.AlterShareGroupOffsetsRequestTopicPartition{
			Partition:   o.Partition,
			StartOffset: o.Offset,
		})
	}
	resp, err := request[*kmsg.AlterShareGroupOffsetsResponse](ctx, c.client, req)
	if err != nil {
		return err
	}
	what := "AlterShareGroupOffsets of group " + group
	err = codeError(what, resp.ErrorCode, resp.ErrorMessage)
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			err = cmp.Or(err, codeError(what, p.ErrorCode, p.ErrorMessage))
		}
	}
	return err
}

// States of a transaction that has not completed.
const (
	Ongoing       = "Ongoing"
	PrepareAbort  = "PrepareAbort"
	PrepareCommit = "PrepareCommit"
)

// Transactions holds, by transactional ID, the topics in which a transaction has not ended.
type Transactions map[string][]string

// In returns the sorted IDs of the transactions that include one of the topics.
func (t Transactions) In(topics []string) (ids []string) {
	for id, included := range t {
		if slices.ContainsFunc(included, func(topic string) bool { return slices.Contains(topics, topic) }) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Transactions returns the transactions that are in one of the states. It omits those that the user may not
// describe. With an error, the result is incomplete.
func (c *Cluster) Transactions(ctx context.Context, states ...string) (Transactions, error) {
	ids, err := c.listTransactions(ctx, states, nil)
	described, describeErr := c.describeTransactions(ctx, ids)
	found := Transactions{}
	for _, t := range described {
		for _, in := range t.Topics {
			if slices.Contains(states, t.State) && len(in.Partitions) > 0 {
				found[t.TransactionalID] = append(found[t.TransactionalID], in.Topic)
			}
		}
	}
	return found, cmp.Or(err, describeErr)
}

// listTransactions returns the transactional IDs that have one of the states and one of the producer IDs. An empty list
// matches all.
func (c *Cluster) listTransactions(ctx context.Context, states []string, producers []int64) (ids []string, _ error) {
	responses, err := onHosts[*kmsg.ListTransactionsResponse](ctx, c, func() kmsg.Request {
		list := kmsg.NewPtrListTransactionsRequest()
		list.StateFilters = states
		list.ProducerIDFilters = producers
		return list
	})
	for _, listed := range responses {
		if listed == nil {
			continue
		}
		err = cmp.Or(err, codeError("ListTransactions", listed.ErrorCode, nil))
		for _, t := range listed.TransactionStates {
			ids = append(ids, t.TransactionalID)
		}
	}
	return ids, err
}

// describeTransactions leaves out the IDs that have expired.
func (c *Cluster) describeTransactions(
	ctx context.Context, ids []string,
) (found []kmsg.DescribeTransactionsResponseTransactionState, _ error) {
	if len(ids) == 0 {
		return nil, nil
	}
	describe := kmsg.NewPtrDescribeTransactionsRequest()
	describe.TransactionalIDs = ids
	described, err := request[*kmsg.DescribeTransactionsResponse](ctx, c.client, describe)
	if err != nil {
		return nil, err
	}
	for _, t := range described.TransactionStates {
		if t.ErrorCode == 0 {
			found = append(found, t)
		} else if t.ErrorCode != kerr.TransactionalIDNotFound.Code {
			err = cmp.Or(err, codeError("DescribeTransactions", t.ErrorCode, nil))
		}
	}
	return found, err
}

// Groups returns the groups of the target's own brokers, sorted by name.
func (c *Cluster) Groups(ctx context.Context) (groups []fetch.SourceGroup, _ error) {
	responses, err := onHosts[*kmsg.ListGroupsResponse](ctx, c, func() kmsg.Request {
		return kmsg.NewPtrListGroupsRequest()
	})
	if err != nil {
		return nil, err
	}
	for _, listed := range responses {
		err = cmp.Or(err, codeError("ListGroups", listed.ErrorCode, nil))
		for _, g := range listed.Groups {
			groups = append(groups, fetch.SourceGroup{
				Name:     g.Group,
				Type:     g.GroupType,
				State:    g.GroupState,
				Protocol: g.ProtocolType,
			})
		}
	}
	slices.SortFunc(groups, func(a, b fetch.SourceGroup) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(groups, func(a, b fetch.SourceGroup) bool { return a.Name == b.Name }), err
}

// OffsetsOf returns the offsets that the groups have on the target, by name. It leaves out the groups that cannot be
// read.
func (c *Cluster) OffsetsOf(ctx context.Context, groups []Group) map[string][]GroupOffset {
	offsets, _ := c.ReadOffsets(ctx, groups, false)
	return offsets
}

// ReadOffsets is like OffsetsOf, but also returns an error if it leaves out a consumer group that the user may read.
// If needsAll is set, it does so for any group.
func (c *Cluster) ReadOffsets(
	ctx context.Context, groups []Group, needsAll bool,
) (_ map[string][]GroupOffset, err error) {
	names := map[bool][]string{}
	out := map[string][]GroupOffset{}
	for _, g := range groups {
		names[g.Share] = append(names[g.Share], g.Name)
	}
	for chunk := range slices.Chunk(names[false], groupsAtOnce) {
		for name, found := range c.GroupsOffsets(ctx, chunk) {
			if found.Err == nil || fetch.IsUnknownGroup(found.Err) {
				out[name] = nil
			} else if needsAll || !fetch.IsDenied(found.Err) {
				err = cmp.Or(err, found.Err)
			}
			for tp, o := range found.Offsets {
				out[name] = append(out[name], GroupOffset{TopicPartition: tp, Offset: o.Offset, Metadata: o.Metadata})
			}
		}
	}
	for chunk := range slices.Chunk(names[true], groupsAtOnce) {
		for name, found := range c.ShareGroupsOffsets(ctx, chunk) {
			if needsAll {
				err = cmp.Or(err, found.Err)
			}
			for tp, start := range found.Starts {
				out[name] = append(out[name], GroupOffset{TopicPartition: tp, Offset: start})
			}
		}
	}
	return out, err
}

// PendingGroups returns the sorted names of the consumer groups that have offsets in an open transaction on the target,
// in a partition of their Offsets. Consumers do not start until that transaction has ended, whatever is committed
// later, and a broker's crash can leave it hanging forever. With an error, the result omits the groups that cannot be
// read.
//
// Like any request for a group's coordinator, the call makes a cluster that has never had a group create
// __consumer_offsets.
func (c *Cluster) PendingGroups(ctx context.Context, groups []Group) (pending []string, err error) {
	byName := map[string]Group{}
	for _, g := range groups {
		if !g.Share {
			byName[g.Name] = g
		}
	}
	for chunk := range slices.Chunk(slices.Sorted(maps.Keys(byName)), groupsAtOnce) {
		fetched := kadm.NewClient(c.client).FetchManyOffsets(kadm.RequireStable(ctx), chunk...)
		for _, name := range chunk {
			if failed := fetched[name].Err; failed != nil && !fetch.IsUnknownGroup(failed) {
				err = cmp.Or(err, fmt.Errorf("read the offsets of group %s on the target: %w", name, failed))
			}
			isUnstable := func(o GroupOffset) bool {
				return errors.Is(fetched[name].Fetched[o.Topic][o.Partition].Err, kerr.UnstableOffsetCommit)
			}
			if slices.ContainsFunc(byName[name].Offsets, isUnstable) {
				pending = append(pending, name)
			}
		}
	}
	return pending, err
}

// groupsAtOnce limits the groups in one request.
const groupsAtOnce = 500

// parallelHosts limits the brokers that onHosts asks at once.
const parallelHosts = 16

// onHosts sends a request to each broker except the guests.
func onHosts[Response kmsg.Response](
	ctx context.Context, c *Cluster, newRequest func() kmsg.Request,
) ([]Response, error) {
	return askHosts(ctx, c, func(host kmsg.Requestor) (Response, error) {
		return request[Response](ctx, host, newRequest())
	})
}

// askHosts calls ask for each broker except the guests. This client may be unable to reach them, or not trust them.
func askHosts[Response any](
	ctx context.Context, c *Cluster, ask func(kmsg.Requestor) (Response, error),
) ([]Response, error) {
	list := kmsg.NewPtrMetadataRequest()
	list.Topics = []kmsg.MetadataRequestTopic{}
	listed, err := request[*kmsg.MetadataResponse](ctx, c.client, list)
	if err != nil {
		return nil, err
	}
	hosts := slices.DeleteFunc(slices.Clone(listed.Brokers), func(b kmsg.MetadataResponseBroker) bool {
		return b.NodeID == c.Guest || IsDefaultGuestID(b.NodeID)
	})
	if len(hosts) == 0 {
		return nil, errors.New("the target lists none of its own brokers")
	}
	responses := make([]Response, len(hosts))
	errs := make([]error, len(hosts))
	parallel.For(len(hosts), parallelHosts, func(i int) {
		responses[i], errs[i] = ask(c.broker(hosts[i].NodeID))
	})
	return responses, cmp.Or(errs...)
}
