// Package views computes the data behind the web console, whose files package admin serves.
//
// [Console.Query] builds one view of the whole cluster. It sends a request to the console of every
// node over actor RPC, and each node reports what it knows through [Local]. Nodes search and page
// their own partitions, so a response stays small however many partitions there are.
//
// The package changes nothing in the cluster. Its only state is the history behind the charts (charts.go).
package views

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"kagami/cluster/bus"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/jumps"
	"kagami/persistence/metadata"
)

const (
	// pageSize is the number of rows on a page.
	pageSize = 50
	// nodeTimeout bounds the wait for one node, so that a node that hangs leaves a partial result.
	nodeTimeout = 3 * time.Second
	// replaysMax limits concurrent audit replays, each of which builds its own metadata image.
	replaysMax = 2
)

// Local reports what only this node knows.
type Local interface {
	// Partitions returns a function that looks up the status of a mirror partition. That function
	// returns false if the partition has no actor on this node.
	Partitions() func(messages.TopicPartition) (Partition, bool)
	// Report returns the report of a mirror, or nil unless this node coordinates the mirror.
	Report(mirror string) *protection.Report
	// TopicOffsetsAge returns the time since a topic's group offsets were last copied, or -1 if this
	// node has not copied them.
	TopicOffsetsAge(mirror, topic string) time.Duration
	// Groups lists the matching groups that this node coordinates, with their offsets in the given topics.
	Groups(ctx context.Context, match func(name string) bool, topics map[string]struct{}) ([]Group, error)
	// EndOffset returns the high watermark of any partition, or false unless this node leads it.
	EndOffset(messages.TopicPartition) (int64, bool)
	// Jumps returns the offset jumps that a short search finds in the offsets [from, to) of any partition.
	Jumps(tp messages.TopicPartition, from, to int64) jumps.Set
	// Quarantine lists this node's quarantine entries.
	Quarantine() []messages.QuarantineEntry
	// ReadStateLog returns about [ChunkBytes] of committed batches from a partition of __mirror_state
	// that this node leads, or none at the end of the log.
	ReadStateLog(partition int32, offset int64) ([]byte, error)
}

// Metadata gives access to this node's replica of the metadata log.
type Metadata interface {
	Image() *metadata.Image
	ReadPage(metadata.PageRequest) (metadata.Page, error)
}

// Config configures a [Console]. All fields are required.
type Config struct {
	Node     messages.NodeID
	Version  string
	Local    Local
	Metadata Metadata
	Bus      *bus.Bus
	// Reachable returns an error if a node is known to be down, so that no request waits for it.
	Reachable func(messages.NodeID) error
	// Ready returns an error if this node cannot reach its cluster or is shutting down.
	Ready func(context.Context) error
	// DiskWarnings, if set, describes the disks of the cluster that have reached a reserve.
	DiskWarnings func() []string
	// NodeWarnings, if set, describes the nodes of the cluster that are sick or down.
	NodeWarnings func() []string
	Clock        clock.Clock
}

// Console serves the views of one node. It is safe for concurrent use.
type Console struct {
	cfg     Config
	replays chan struct{}
	charts  charts
}

// New returns a console.
func New(cfg Config) *Console { return &Console{cfg: cfg, replays: make(chan struct{}, replaysMax)} }

// Query returns a view, to be encoded as JSON. args are the URL parameters of the view.
func (c *Console) Query(ctx context.Context, view string, args url.Values) (any, error) {
	f := filter{
		Mirror: args.Get("mirror"),
		Topic:  args.Get("topic"),
		Search: strings.ToLower(strings.TrimSpace(args.Get("search"))),
	}
	sort := args.Get("sort")
	after := args.Get("after")
	switch view {
	case "overview":
		return c.overview(ctx, args.Get("range"))
	case "stop-requests":
		return c.stopRequests(ctx, f.Mirror)
	case "topics":
		return c.topics(ctx, f, sort, after)
	case "partitions":
		return c.partitions(ctx, f, args.Get("level"), sort, after)
	case "groups":
		return c.groups(ctx, f, sort, after)
	case "quarantine":
		return c.quarantine(ctx, f, sort, after)
	case "events":
		return c.events(ctx, f, args.Get("incident"), after, args.Get("incidentsAfter"))
	case "replay":
		return c.replay(ctx, f, args.Get("at"), after)
	}
	return nil, fmt.Errorf("%w: unknown console view %q", messages.ErrInvalidRequest, view)
}

// The requests that one console sends to another.
const (
	talliesCall    bus.Method[tallyRequest, tallies]                = "console.tallies"
	partitionsCall bus.Method[partitionRequest, page[partitionRow]] = "console.partitions"
	groupsCall     bus.Method[groupRequest, groupPage]              = "console.groups"
	endsCall       bus.Method[positions, topicEnds]                 = "console.log-ends"
	quarantineCall bus.Method[filter, []messages.QuarantineEntry]   = "console.quarantine"
	stateLogCall   bus.Method[stateLogRequest, []byte]              = "console.state-log"
)

// Routes serves the requests of the consoles of all nodes.
func (c *Console) Routes() []bus.Route {
	return []bus.Route{
		groupsCall.Route(c.localGroups),
		endsCall.Route(func(ctx context.Context, p positions) (topicEnds, error) { return c.localEnds(ctx, p), nil }),
		talliesCall.Route(func(_ context.Context, r tallyRequest) (tallies, error) { return c.localTallies(r), nil }),
		partitionsCall.Route(func(_ context.Context, r partitionRequest) (page[partitionRow], error) {
			return c.localShare().page(r), nil
		}),
		quarantineCall.Route(func(_ context.Context, f filter) ([]messages.QuarantineEntry, error) {
			return slices.DeleteFunc(c.cfg.Local.Quarantine(), func(e messages.QuarantineEntry) bool {
				return e.Topic != "" && !f.matches(e.Topic)
			}), nil
		}),
		stateLogCall.Route(func(_ context.Context, r stateLogRequest) ([]byte, error) {
			return c.cfg.Local.ReadStateLog(r.Partition, r.Offset)
		}),
	}
}

// send sends a request to one node.
func send[Request, Response any](
	ctx context.Context, c *Console, method bus.Method[Request, Response], node messages.NodeID, r Request,
) (none Response, _ error) {
	if err := c.cfg.Reachable(node); err != nil {
		return none, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, nodeTimeout, messages.ErrTimedOut)
	defer cancel()
	return method.Call(ctx, c.cfg.Bus, node, r)
}

// gathered holds the outcome of a request to all nodes, in the order of their IDs.
type gathered[Response any] struct {
	responses   []Response
	nodes       []messages.NodeID // responses[i] came from nodes[i]
	unreachable []messages.NodeID
	warnings    []string // one for each unreachable node
}

// gather sends a request to all nodes concurrently.
func gather[Request, Response any](
	ctx context.Context, c *Console, method bus.Method[Request, Response], image *metadata.Image, r Request,
) gathered[Response] {
	nodes := image.Nodes()
	responses := make([]Response, len(nodes))
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { responses[i], errs[i] = send(ctx, c, method, n.ID, r) })
	}
	wg.Wait()
	g := gathered[Response]{unreachable: []messages.NodeID{}}
	for i, n := range nodes {
		if errs[i] == nil {
			g.responses = append(g.responses, responses[i])
			g.nodes = append(g.nodes, n.ID)
			continue
		}
		g.unreachable = append(g.unreachable, n.ID)
		g.warnings = append(g.warnings,
			fmt.Sprintf("This list may be incomplete, because node %d did not report: %v", n.ID, errs[i]))
	}
	return g
}

// filter selects rows. An empty field selects all.
type filter struct {
	Mirror, Topic string
	Search        string // lower-case text that a row's name must contain
}

func (f filter) matches(name string) bool {
	return f.Search == "" || strings.Contains(strings.ToLower(name), f.Search)
}

func (f filter) selects(t *metadata.Topic) bool {
	matchesMirror := t.Mirror != "" && (f.Mirror == "" || f.Mirror == t.Mirror)
	matchesTopic := f.Topic == "" || f.Topic == t.Name
	return matchesMirror && matchesTopic && f.matches(t.Name)
}

// page is one page of a list.
type page[Row any] struct {
	Rows  []Row `json:"rows"`
	Start int   `json:"start"` // number of rows on earlier pages
	Total int   `json:"total"`
	// Cursor to pass as the URL parameter "after" for the next page; empty on the last page.
	Next     string   `json:"next"`
	Warnings []string `json:"warnings,omitempty"`
}

// parseOffset parses the cursor of a list that is paged by row number.
func parseOffset(after string) (int, error) {
	if after == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(after, 10, 31)
	if err != nil {
		return 0, fmt.Errorf("%w: after=%q is not a row number", messages.ErrInvalidRequest, after)
	}
	return int(n), nil
}

// pageAt returns the page that skips start rows, converted by toRow.
func pageAt[T, Row any](all []T, start int, toRow func(T) Row) page[Row] {
	p := page[Row]{Rows: []Row{}, Start: min(start, len(all)), Total: len(all)}
	end := min(p.Start+pageSize, len(all))
	for _, item := range all[p.Start:end] {
		p.Rows = append(p.Rows, toRow(item))
	}
	if end < len(all) {
		p.Next = strconv.Itoa(end)
	}
	return p
}

// millis converts a duration to milliseconds, keeping -1 for unknown.
func millis(d time.Duration) int64 {
	if d < 0 {
		return -1
	}
	return d.Milliseconds()
}
