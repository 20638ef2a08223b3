// Package query responds to the admin server's health checks and to `kagami query`. A [Service] merges
// the metadata, the heartbeats and the responses of all nodes into rows. It also connects the web
// console's views to the components of this node (console.go). It changes nothing.
package query

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"kagami/actors"
	"kagami/actors/group"
	"kagami/actors/mirrorservice"
	"kagami/admin/views"
	"kagami/cluster/bus"
	"kagami/cluster/custody"
	"kagami/cluster/health"
	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// Config names the components that a [Service] reads. All fields are required.
type Config struct {
	*health.Monitor
	Version    string
	Store      *metadata.Store
	Replicas   *replica.Replicas
	Mirroring  *mirrorservice.Node
	Groups     *group.Coordinator
	Quarantine *quarantine.Store
	Custody    *custody.Keeper
}

// Service implements admin.Queries. It is safe for concurrent use.
type Service struct {
	Console *views.Console
	cfg     Config
}

// New returns a service.
func New(cfg Config) *Service { return &Service{Console: newConsole(cfg), cfg: cfg} }

// Row is one JSON object of a query result. `kagami query` prints a subset of its keys as columns.
type Row map[string]any

// Live implements the liveness check and always succeeds. It does not require a controller,
// because a node can serve its replicas without one.
func (q *Service) Live(context.Context) error { return nil }

// Ready implements the readiness check.
func (q *Service) Ready(ctx context.Context) error { return q.cfg.Ready(ctx) }

// MirrorHealth returns an error with the reason for each mirror that is neither protected nor failed
// over, and with each disk that has reached a reserve.
func (q *Service) MirrorHealth(ctx context.Context) (err error) {
	statuses := q.Console.Statuses(ctx, q.cfg.Store.Image())
	for _, name := range slices.Sorted(maps.Keys(statuses)) {
		summary := statuses[name].Summary
		if level, reason := summary.Level(); level != protection.Protected && level != protection.FailedOver {
			err = errors.Join(err, fmt.Errorf("mirror %s is %s: %s", name, level, reason))
		}
	}
	for _, warning := range q.cfg.Disks.Warnings() {
		err = errors.Join(err, errors.New(warning))
	}
	return err
}

// Query runs the named query across the whole cluster.
func (q *Service) Query(ctx context.Context, what string, args url.Values) (any, error) {
	if view, ok := strings.CutPrefix(what, "console/"); ok {
		return q.Console.Query(ctx, view, args)
	}
	if fault := q.cfg.Members.Unfit()[q.cfg.Members.Self()]; q.cfg.NodeFenced() &&
		fault.Cause != membership.CauseNetwork {
		return nil, fmt.Errorf("this node is sick, so its view of the cluster may be outdated; query another node: %s",
			fault.Text)
	}
	switch what {
	case "partitions":
		return q.partitionRows(ctx, args)
	case "mirrors":
		return q.mirrorRows(ctx, args)
	case "actors":
		return q.actorRows(ctx, args)
	case "nodes":
		if args.Has("quarantine") {
			return q.nodeRowsWithQuarantine(ctx)
		}
		return q.nodeRows(), nil
	case "journal":
		return q.journalRows(ctx), nil
	case "groups":
		return q.groupRows(ctx, args)
	}
	return nil, fmt.Errorf("%w: unknown query %q: use partitions, mirrors, actors, nodes, journal or groups",
		messages.ErrInvalidRequest, what)
}

func (q *Service) partitionRows(ctx context.Context, args url.Values) (any, error) {
	image := q.cfg.Store.Image()
	if m := args.Get("mirror"); m != "" && image.Mirror(m) == nil {
		return nil, fmt.Errorf("%w: %s", messages.ErrUnknownMirror, m)
	}
	limit := int64(0)
	if l := args.Get("limit"); l != "" {
		var err error
		if limit, err = strconv.ParseInt(l, 10, 32); err != nil {
			return nil, fmt.Errorf("%w: limit %q", messages.ErrInvalidRequest, l)
		}
	}
	rows := []Row{}
	byLeader := map[messages.NodeID]map[messages.TopicPartition]Row{}
	for _, t := range image.Topics() {
		isOtherMirror := args.Get("mirror") != "" && t.Mirror != args.Get("mirror")
		isOtherTopic := args.Get("topic") != "" && t.Name != args.Get("topic")
		if t.Mirror == "" || isOtherMirror || isOtherTopic {
			continue
		}
		for i, p := range t.Partitions {
			if limit > 0 && int64(len(rows)) >= limit {
				break
			}
			r := Row{
				"mirror":    t.Mirror,
				"topic":     t.Name,
				"partition": i,
				"node":      p.Leader,
				"state":     "-",
				"desired":   t.Desired.String(),
			}
			rows = append(rows, r)
			if byLeader[p.Leader] == nil {
				byLeader[p.Leader] = map[messages.TopicPartition]Row{}
			}
			byLeader[p.Leader][messages.TopicPartition{Topic: t.Name, Partition: int32(i)}] = r
		}
	}
	q.forEachNode(ctx, slices.Collect(maps.Keys(byLeader)), func(ctx context.Context, node messages.NodeID) {
		pending := byLeader[node]
		err := q.listPartitions(ctx, node, &pb.PartitionListQuery{
			Mirror: args.Get("mirror"),
			Topic:  args.Get("topic"),
			Limit:  int32(limit),
		}, func(s *pb.PartitionState) {
			tp := messages.TopicPartition{Topic: s.GetTopic(), Partition: s.GetPartition()}
			if r := pending[tp]; r != nil {
				r.fillPartitionState(s, nil)
				delete(pending, tp)
			}
		})
		if err == nil {
			err = fmt.Errorf("node %d does not currently lead the partition: %w", node, messages.ErrNotLeader)
		}
		for _, r := range pending {
			r.fillPartitionState(nil, err)
		}
	})
	return rows, nil
}

// nodeQueryTimeout bounds the wait for one node. It is shorter than the admin server's query
// timeout, so that partial results can be returned.
const nodeQueryTimeout = 3 * time.Second

var errNodeDead = errors.New("the node is dead")

// forEachNode calls f concurrently for each node and waits for all calls.
func (q *Service) forEachNode(
	ctx context.Context, nodes []messages.NodeID, f func(ctx context.Context, node messages.NodeID),
) {
	ctx, cancel := context.WithTimeoutCause(ctx, nodeQueryTimeout, messages.ErrTimedOut)
	defer cancel()
	var wg sync.WaitGroup
	for _, node := range nodes {
		wg.Go(func() { f(ctx, node) })
	}
	wg.Wait()
}

// reachable fails if a node is dead.
func (c Config) reachable(node messages.NodeID) error {
	if node != c.Members.Self() && !c.Members.IsLive(node) {
		return errNodeDead
	}
	return nil
}

// callNode runs a method on a node. It fails immediately if the node is dead.
func callNode[In, Out any](
	ctx context.Context, q *Service, method bus.Method[In, Out], node messages.NodeID, in In,
) (none Out, _ error) {
	if err := q.cfg.reachable(node); err != nil {
		return none, fmt.Errorf("node %d: %w", node, err)
	}
	return method.Call(ctx, q.cfg.Bus, node, in)
}

// listPartitions calls f for each mirror partition that a node leads, fetching them page by page.
// If the query has a limit of N, only the first page is read, because no node can contribute more
// than its first N partitions to the result.
func (q *Service) listPartitions(
	ctx context.Context, node messages.NodeID, query *pb.PartitionListQuery, f func(*pb.PartitionState),
) error {
	for {
		list, err := callNode(ctx, q, actors.ListPartitions, node, query)
		if err != nil {
			return err
		}
		for _, s := range list.GetPartitions() {
			f(s)
		}
		if !list.GetTruncated() || query.GetLimit() > 0 {
			return nil
		}
		last := list.GetPartitions()[len(list.GetPartitions())-1]
		query.AfterTopic, query.AfterPartition = last.GetTopic(), last.GetPartition()
	}
}

// fillPartitionState copies a partition's state into the row, or marks the row unreachable if err is set.
func (r Row) fillPartitionState(s *pb.PartitionState, err error) {
	if err != nil {
		r["error"] = err.Error()
		r["unreachable"] = true
		return
	}
	r["state"] = s.GetState()
	r["desired"] = s.GetDesired()
	r["previous"] = s.GetPreviousState()
	r["error"] = s.GetLastError()
	r["attempt"] = s.GetRetryAttempt()
	r["leaderEpoch"] = s.GetLeaderEpoch()
	r["sourceLeaderEpoch"] = s.GetSourceLeaderEpoch()
	r["lme"] = s.GetLastMirrorEpoch()
	r["latestEpoch"] = s.GetLatestLogEpoch()
	r["logStart"] = s.GetLogStart()
	r["end"] = s.GetLogEnd()
	r["highWatermark"] = s.GetHighWatermark()
	r["sourceOffset"] = s.GetSourceHighWatermark()
	r["lag"] = s.GetLag()
	r["mode"] = s.GetMode()
	r["generation"] = s.GetGeneration()
	r["readOnly"] = s.GetReadOnly()
	r["stalled"] = s.GetStalled()
	if s.GetLag() < 0 && s.GetLastKnownLag() >= 0 {
		r["lastKnownSourceOffset"] = s.GetLastKnownSourceOffset()
		r["lastKnownLag"] = s.GetLastKnownLag()
		r["lastKnownAgeMs"] = s.GetLastKnownAgeMillis()
	}
	if l := s.GetLosses(); l.GetCutRecords() > 0 || l.GetGapTo() > l.GetGapFrom() {
		r["losses"] = l
	}
	if f := s.GetFetcher(); f != nil {
		r["fetcher"] = f
	}
	if ms := s.GetNextRetryMillis(); ms > 0 {
		r["nextRetry"] = timefmt.Time(time.UnixMilli(ms))
	}
}

func (q *Service) mirrorRows(ctx context.Context, args url.Values) ([]Row, error) {
	rows := []Row{}
	image := q.cfg.Store.Image()
	want := args.Get("mirror")
	if want != "" && image.Mirror(want) == nil {
		return nil, fmt.Errorf("%w: %s", messages.ErrUnknownMirror, want)
	}
	var statuses map[string]views.Status
	var assessed sync.WaitGroup
	assessed.Go(func() { statuses = q.Console.Statuses(ctx, image) })
	var mu sync.Mutex
	parts := map[string]map[messages.NodeID]*pb.MirrorSummary{}
	unreachable := map[messages.NodeID]error{}
	q.forEachNode(ctx, q.nodeIDs(), func(ctx context.Context, node messages.NodeID) {
		res, err := callNode(ctx, q, actors.ListMirrors, node, &pb.MirrorListQuery{Mirror: want})
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			unreachable[node] = err
		}
		for _, s := range res.GetMirrors() {
			if parts[s.GetMirror()] == nil {
				parts[s.GetMirror()] = map[messages.NodeID]*pb.MirrorSummary{}
			}
			parts[s.GetMirror()][node] = s
		}
	})
	assessed.Wait()
	for _, m := range image.Mirrors() {
		if want == "" || want == m.Name {
			r := mirrorRow(image, m, parts[m.Name], unreachable)
			r.fillProtection(statuses[m.Name].Summary)
			rows = append(rows, r)
		}
	}
	return rows, nil
}

// mirrorRow merges the nodes' summaries of a mirror. The status of the source comes from the
// coordinator's node.
func mirrorRow(
	image *metadata.Image, m *metadata.Mirror, parts map[messages.NodeID]*pb.MirrorSummary,
	unreachable map[messages.NodeID]error,
) Row {
	coordinator, shard := image.Coordinator(messages.MirrorStateTopic, m.Name)
	states := map[string]int32{}
	r := Row{
		"mirror": m.Name, "bootstrap": m.Configs[config.BootstrapServers],
		"sourceClusterId": m.Configs[config.MirrorSourceClusterID],
		"coordinator":     shard, "node": coordinator, "states": states, "error": "", "reachable": false,
	}
	topics := 0
	partitions := 0
	for _, t := range image.TopicsOfMirror(m.Name) {
		topics++
		for _, p := range t.Partitions {
			partitions++
			if unreachable[p.Leader] != nil {
				states["-"]++
			}
		}
	}
	var stalled int32
	for node, s := range parts {
		stalled += s.GetStalledPartitions()
		for state, n := range s.GetPartitionsByState() {
			states[state] += n
		}
		if node != coordinator {
			continue
		}
		r["error"] = s.GetLastRefreshError()
		r["reachable"] = s.GetSourceReachable()
		if ms := s.GetLastRefreshMillis(); ms > 0 {
			r["lastRefresh"] = timefmt.Time(time.UnixMilli(ms))
		}
	}
	r["topics"] = topics
	r["partitions"] = partitions
	r["failed"] = states[messages.StateFailed.String()]
	r["stalled"] = stalled
	if err := unreachable[coordinator]; err != nil {
		r["error"] = err.Error()
	}
	if len(unreachable) > 0 {
		r["silent"] = slices.Sorted(maps.Keys(unreachable))
	}
	return r
}

// fillProtection sets the row's status, problem, lag and recovery point (RPO). Unknown values are -1.
func (r Row) fillProtection(s protection.Summary) {
	r["status"], r["problem"] = s.Level()
	r["lag"] = s.Lag()
	r["rpoMs"] = int64(-1)
	if rpo := s.RPO(); rpo >= 0 {
		r["rpoMs"] = rpo.Milliseconds()
	}
}

// nodeIDs returns the sorted IDs of the cluster's nodes, including this one and those that have yet to join.
func (q *Service) nodeIDs() []messages.NodeID {
	out := append(q.cfg.ExpectedNodes(q.cfg.Store.Image()), q.cfg.Members.Self())
	slices.Sort(out)
	return slices.Compact(out)
}

// nodeRowsWithQuarantine also asks the nodes for their quarantine entries, and counts those that each has yet to fetch.
func (q *Service) nodeRowsWithQuarantine(ctx context.Context) ([]Row, error) {
	rows := q.nodeRows()
	missing, err := q.cfg.Custody.CountMissing(ctx)
	for _, r := range rows {
		r["missingEntries"] = missing[r["node"].(messages.NodeID)]
	}
	return rows, err
}

// nodeRows describes all nodes from local metadata and heartbeats, without contacting them.
func (q *Service) nodeRows() []Row {
	image := q.cfg.Store.Image()
	rows := []Row{}
	leaders := map[messages.NodeID]int{}
	coordinators := map[messages.NodeID]int{}
	for _, t := range image.Topics() {
		for _, p := range t.Partitions {
			leaders[p.Leader]++
			if t.Name == messages.MirrorStateTopic {
				coordinators[p.Leader]++
			}
		}
	}
	newest := map[int32]uint64{}
	for _, id := range q.nodeIDs() {
		if b, _, ok := q.cfg.Members.LastHeartbeat(id); ok {
			for _, s := range b.Shards {
				newest[s.Shard] = max(newest[s.Shard], s.Applied)
			}
		}
	}
	disks := q.cfg.Disks.Usages()
	sick := q.cfg.Sick()
	for _, id := range q.nodeIDs() {
		r := Row{
			"node": id, "live": q.cfg.Members.IsLive(id), "controller": image.Controller() == id,
			"leaders": leaders[id], "coordinators": coordinators[id],
			"behind": -1, "journalLag": -1, "heartbeatAge": "-", "sick": sick[id].Text,
		}
		rows = append(rows, r)
		for _, u := range disks {
			if u.Node == id && u.Size > 0 {
				r["diskBytes"] = u.Size
				r["diskFreeBytes"] = u.Free
				r["diskReserveBytes"] = u.MirrorReserve
			}
		}
		if n := image.Node(id); n != nil {
			r["rack"] = n.Rack
			r["endpoints"] = n.Endpoints
		}
		b, age, ok := q.cfg.Members.LastHeartbeat(id)
		if !ok {
			continue
		}
		applied := map[string]uint64{}
		lag := uint64(0)
		for _, s := range b.Shards {
			applied[journal.ShardName(s.Shard)] = s.Applied
			lag += newest[s.Shard] - s.Applied
		}
		r["applied"] = applied
		r["journalLag"] = lag
		r["behind"] = len(replica.DecodeBehind(b.Extension))
		r["heartbeatAge"] = timefmt.Duration(max(0, age))
		if b.CatchingUp {
			r["journalLag"] = -1
		}
	}
	return rows
}

func (q *Service) actorRows(ctx context.Context, args url.Values) (any, error) {
	rows := []Row{}
	var mu sync.Mutex
	q.forEachNode(ctx, q.nodeIDs(), func(ctx context.Context, node messages.NodeID) {
		res, err := callNode(ctx, q, actors.ListActors, node, &pb.ActorListQuery{NamePrefix: args.Get("prefix")})
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			rows = append(rows, Row{"node": node, "kind": "-", "unreachable": true, "detail": err.Error()})
			return
		}
		if res.GetTruncated() {
			rows = append(rows, Row{
				"node":   node,
				"actor":  "(more)",
				"kind":   "-",
				"detail": "the list is truncated: narrow it with --prefix",
			})
		}
		for _, a := range res.GetActors() {
			if _, mirror := actors.ParseName(a.GetName()); args.Get("mirror") != "" && mirror != args.Get("mirror") {
				continue
			}
			rows = append(rows, Row{
				"node":   node,
				"actor":  a.GetName(),
				"kind":   a.GetKind(),
				"detail": a.GetLastError(),
			})
		}
	})
	slices.SortStableFunc(rows, func(a, b Row) int {
		return cmp.Or(cmp.Compare(fmt.Sprint(a["actor"]), fmt.Sprint(b["actor"])),
			cmp.Compare(fmt.Sprint(a["node"]), fmt.Sprint(b["node"])))
	})
	return rows, nil
}

// groupRows lists the groups of all nodes, or only the one named in args.
func (q *Service) groupRows(ctx context.Context, args url.Values) (any, error) {
	rows := []Row{}
	var mu sync.Mutex
	q.forEachNode(ctx, q.nodeIDs(), func(ctx context.Context, node messages.NodeID) {
		res, err := callNode(ctx, q, actors.ListGroups, node, &pb.GroupListQuery{Group: args.Get("group")})
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			rows = append(rows, Row{
				"group":       "-",
				"node":        node,
				"state":       "-",
				"error":       err.Error(),
				"unreachable": true,
			})
		}
		for _, g := range res.GetGroups() {
			rows = append(rows, Row{
				"group": g.GetGroup(), "node": node, "type": g.GetType(), "state": g.GetState(),
				"protocolType": g.GetProtocolType(),
				"members":      g.GetMembers(), "offsets": g.GetOffsets(), "epoch": g.GetEpoch(), "shard": g.GetShard(),
			})
		}
	})
	slices.SortFunc(rows, func(a, b Row) int {
		return cmp.Or(strings.Compare(fmt.Sprint(a["group"]), fmt.Sprint(b["group"])),
			strings.Compare(fmt.Sprint(a["node"]), fmt.Sprint(b["node"])))
	})
	return rows, nil
}

// journalRows returns this node's view of each journal shard. A single-node cluster has no shards.
func (q *Service) journalRows(ctx context.Context) []Row {
	rows := []Row{}
	if q.cfg.Journal == nil {
		return rows
	}
	for _, s := range q.cfg.Journal.States(ctx) {
		r := Row{
			"shard":    s.Name,
			"node":     q.cfg.Members.Self(),
			"applied":  s.Applied,
			"needs":    s.Stable,
			"isolated": s.Isolated,
		}
		rows = append(rows, r)
		if s.Err != nil {
			r["streamLeader"] = messages.NoNode
			r["error"] = s.Err.Error()
			continue
		}
		r["streamLeader"] = s.Leader
		r["first"] = s.First
		r["last"] = s.Last
		r["bytes"] = s.Bytes
		r["behind"] = max(s.Last, s.Applied) - s.Applied
		r["copies"] = s.Replicas
		r["current"] = slices.DeleteFunc(s.Current, func(id messages.NodeID) bool {
			b, _, ok := q.cfg.Members.LastHeartbeat(id)
			return !ok || b.CatchingUp
		})
	}
	return rows
}
