package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"kagami/actors"
	"kagami/fetch/target"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/quarantine"
)

const (
	tailFetchBytes = 4 << 20
	// tailTimeout limits quarantining the records that only the target has. It is long, because they
	// can be a partition's whole log.
	tailTimeout = 24 * time.Hour
)

// tailRequest asks a node to quarantine the records of a partition that only the target has.
type tailRequest struct {
	Client map[string]string // the client configs for the target
	Leader target.Replica
	messages.Divergence
	Mirror, Handback, Principal, Cluster string
	Day                                  string // the requesting node's date
}

// saveTailOnReplicas makes every live node with a replica of the partition quarantine the records
// that only the target has. It fails unless a majority of the replicas are live.
func (r *run) saveTailOnReplicas(ctx context.Context, req tailRequest) error {
	t := r.Store.Image().Topic(req.Leader.Topic)
	if t == nil {
		return messages.ErrUnknownTopicOrPartition
	}
	replicas := t.Partitions[req.Leader.Partition].Replicas
	var nodes []messages.NodeID
	for _, node := range replicas {
		if node == r.Node || r.IsLive(node) {
			nodes = append(nodes, node)
		}
	}
	if 2*len(nodes) <= len(replicas) {
		return fmt.Errorf("only nodes %v of %v are available to quarantine the target's records", nodes, replicas)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, tailTimeout, messages.ErrTimedOut)
	defer cancel()
	errs := make([]error, len(nodes))
	actors.Parallel(len(nodes), len(nodes), func(i int) { _, errs[i] = callNode(ctx, r.Service, r.calls.saveTail, nodes[i], req) })
	if err := cmp.Or(errs...); err != nil {
		return fmt.Errorf("quarantine the target's records: %w", err)
	}
	return nil
}

// saveTail fetches the records that only the target has into a temporary log, and quarantines that
// log's segments.
func (s *Service) saveTail(ctx context.Context, req tailRequest) (_ struct{}, err error) {
	tp := req.Leader.TopicPartition
	t := s.Store.Image().Topic(tp.Topic)
	if t == nil {
		return struct{}{}, messages.ErrUnknownTopicOrPartition
	}
	if err := os.MkdirAll(s.TempDir, 0o750); err != nil {
		return struct{}{}, err
	}
	dir, err := os.MkdirTemp(s.TempDir, "")
	if err != nil {
		return struct{}{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	logs, err := persistence.Open(ctx, dir, persistence.Options{Clock: s.Clock, FlushInterval: -1})
	if err != nil {
		return struct{}{}, err
	}
	defer func() { err = errors.Join(err, logs.Close()) }()
	info := persistence.Info{TopicPartition: tp, Key: t.Key(tp.Partition)}
	log, err := logs.Create(ctx, info, persistence.Config{})
	if err != nil {
		return struct{}{}, err
	}
	digest, err := s.fetchTail(ctx, req, log)
	if err != nil {
		return struct{}{}, err
	}
	// The scope determines the entry's ID. A handback that is aborted and started again on the same day
	// finds the same records, and must not quarantine them twice.
	scope := fmt.Sprint("handback ", req.SaveFrom, " ", req.TargetEnd, " ", digest, " ", req.Day)
	return struct{}{}, s.Quarantine.Keep(log, quarantine.Request{
		Info: info, From: req.SaveFrom, To: req.TargetEnd, Scope: scope,
		Removal: messages.Removal{
			Reason: messages.RemovalTargetTail, Principal: req.Principal,
			Detail: fmt.Sprintf("cluster %s had these records and this cluster did not, when the topic was handed back", req.Cluster),
		},
	})
}

// fetchTail appends the records to log, and returns a hash of their batch headers.
func (s *Service) fetchTail(ctx context.Context, req tailRequest, log persistence.Log) (digest uint64, _ error) {
	cluster, err := target.NewCluster(req.Client, s.Log)
	if err != nil {
		return 0, err
	}
	defer cluster.Close()
	for offset := req.SaveFrom; offset < req.TargetEnd; offset = log.End() {
		if h := s.Store.Image().Handback(req.Mirror); h != nil && h.ID == req.Handback && (h.Phase == messages.HandbackAborting || h.Phase.Ended()) {
			return 0, errors.New("the handback was aborted")
		}
		fetched, err := cluster.Read(ctx, req.Leader, offset, tailFetchBytes)
		if err != nil {
			return 0, err
		}
		first, _, _, err := batch.Next(fetched)
		if err != nil {
			return 0, fmt.Errorf("the target returned no batch at offset %d: %w", offset, err)
		}
		rest := fetched // ends up as the incomplete last batch, if there is one
		for _, b, after, err := batch.Next(rest); err == nil; _, b, after, err = batch.Next(rest) {
			digest, rest = digest^batch.Digest(b), after
		}
		if offset == req.SaveFrom {
			if _, err := log.RestartAt(first.BaseOffset); err != nil {
				return 0, err
			}
		}
		if _, err := log.Append(fetched[:len(fetched)-len(rest)], persistence.AppendOptions{CheckCRC: true}); err != nil {
			return 0, err
		}
	}
	return digest, nil
}
