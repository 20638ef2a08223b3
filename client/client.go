package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
)

const (
	// responseTimeout limits how long a node may take to handle an admin request. It exceeds the 30 seconds
	// for which a node waits for its controller, so that the caller gets REQUEST_TIMED_OUT instead of a broken
	// connection.
	responseTimeout = 35 * time.Second
	// attemptsMax, retryTimeout and retryBackoff control the retries while a coordinator or the controller is
	// unavailable. A node without a controller waits for one before it responds, so a few attempts can take minutes.
	attemptsMax  = 20
	retryTimeout = 20 * time.Second
	retryBackoff = 250 * time.Millisecond
)

// Client manages the cluster mirrors of one destination cluster. It is safe for concurrent use.
// Create it with [New] or [Wrap].
type Client struct {
	kgo   *kgo.Client
	owned bool
	clock clock.Clock
}

// MaxVersions returns the kgo option that enables the KIP-1279 API keys. Without it, a kgo.Client
// refuses to send them. [New] applies it automatically.
func MaxVersions() kgo.Opt {
	v := kversion.Stable()
	wire.RaiseMaxVersions(v)
	return kgo.MaxVersions(v)
}

// New returns a client for a destination cluster. opts should include kgo.SeedBrokers and any TLS
// or SASL options. The client connects on its first request. Call [Client.Close] when done.
func New(opts ...kgo.Opt) (*Client, error) {
	all := append([]kgo.Opt{
		MaxVersions(), kgo.RequestTimeoutOverhead(responseTimeout), kgo.ClientID("kagami-admin"),
	}, opts...)
	cl, err := kgo.NewClient(all...)
	if err != nil {
		return nil, fmt.Errorf("create client: %w", err)
	}
	return &Client{kgo: cl, owned: true, clock: clock.Wall{}}, nil
}

// Wrap returns a Client that uses cl, which must have been created with [MaxVersions]. The caller
// remains responsible for closing cl.
func Wrap(cl *kgo.Client) *Client { return &Client{kgo: cl, clock: clock.Wall{}} }

// Kgo returns the underlying kgo.Client, for sending standard Kafka requests.
func (c *Client) Kgo() *kgo.Client { return c.kgo }

// Close closes the connections of a client created by [New]. It does nothing for a client created
// by [Wrap], and is safe to call more than once.
func (c *Client) Close() {
	if c.owned {
		c.kgo.Close()
	}
}

// call sends req to any node, with retries. extractError returns a response's top-level error
// code and message.
func call[Response kmsg.Response](
	ctx context.Context, c *Client, req kmsg.Request, extractError func(Response) (int16, *string),
) (Response, error) {
	req = annotated(ctx, req)
	send := func() (kmsg.Response, error) { return c.kgo.Request(ctx, req) }
	raw, err := c.retry(ctx, req, send, func(r kmsg.Response) (int16, *string) { return extractError(r.(Response)) })
	resp, _ := raw.(Response) // nil if no node has responded
	return resp, err
}

// retry calls send until the top-level error code is not retriable, or the attempts or their time are exhausted.
func (c *Client) retry(
	ctx context.Context, req kmsg.Request, send func() (kmsg.Response, error),
	extractError func(kmsg.Response) (int16, *string),
) (kmsg.Response, error) {
	deadline := c.clock.Now().Add(retryTimeout)
	for attempt := 1; ; attempt++ {
		resp, err := send()
		if c.findOtherNodes(ctx, err) {
			resp, err = send()
		}
		if err = ExplainUnsupported(req, err); errors.Is(err, ErrNoMirroring) {
			return nil, err
		} else if err != nil {
			return nil, fmt.Errorf("send %s: %w", wire.KeyName(req.Key()), err)
		}
		n, text := extractError(resp)
		if !retriable(n) || attempt == attemptsMax || c.clock.Now().After(deadline) {
			return resp, wire.ResponseError(n, text)
		}
		if err := c.clock.Sleep(ctx, retryBackoff); err != nil {
			return resp, errors.Join(wire.ResponseError(n, text), err)
		}
	}
}

// findOtherNodes reports whether a request that failed with err should be repeated, because the client has only now
// learned of the cluster's nodes. A sick node resets the connection of most requests, but still names the others.
func (c *Client) findOtherNodes(ctx context.Context, err error) bool {
	if !errors.Is(err, syscall.ECONNRESET) || len(c.kgo.DiscoveredBrokers()) > 0 {
		return false
	}
	brokers, _ := kadm.NewClient(c.kgo).ListBrokers(ctx) // the caller reports the first error
	return len(brokers) > 0
}

// retriable reports whether code is COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE,
// NOT_COORDINATOR or NOT_CONTROLLER.
func retriable(code int16) bool { return code == 14 || code == 15 || code == 16 || code == 41 }

// CreateClusterMirror creates a mirror, which is a named connection to a source cluster. configs
// holds its settings, such as the source's bootstrap.servers; a nil value selects the default. Use
// [Client.StartMirrorTopics] to add topics. It waits up to five seconds for all nodes to learn of the
// mirror, because the next request can go to any of them.
func (c *Client) CreateClusterMirror(ctx context.Context, name string, configs map[string]*string) error {
	req := wire.NewPtrCreateClusterMirrorRequest()
	req.MirrorName = name
	for _, key := range slices.Sorted(maps.Keys(configs)) {
		cfg := wire.NewCreateClusterMirrorRequestClusterMirrorConfig()
		cfg.Name = key
		cfg.Value = configs[key]
		req.Config = append(req.Config, cfg)
	}
	_, err := call(ctx, c, req, func(resp *wire.CreateClusterMirrorResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	if err == nil {
		c.awaitListedEverywhere(ctx, name)
	}
	return err
}

// awaitListedEverywhere waits while some nodes list the mirror and others do not. None lists it if the
// user may not describe it.
func (c *Client) awaitListedEverywhere(ctx context.Context, name string) {
	const limit, pause = 5 * time.Second, 20 * time.Millisecond
	ctx, cancel := context.WithTimeoutCause(ctx, limit, messages.ErrTimedOut)
	defer cancel()
	brokers, _ := kadm.NewClient(c.kgo).ListBrokers(ctx) // the mirror exists, so nothing here is an error
	for len(brokers) > 1 {
		answers := map[bool]bool{}
		for _, b := range brokers {
			if resp, err := wire.NewPtrListClusterMirrorsRequest().RequestWith(ctx,
				c.kgo.Broker(int(b.NodeID))); err == nil {
				answers[slices.ContainsFunc(resp.Mirrors, func(m wire.ListClusterMirrorsResponseListedMirror) bool {
					return m.MirrorName == name
				})] = true
			}
		}
		if len(answers) < 2 || c.clock.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// DeleteClusterMirror deletes a mirror and keeps its topics as regular topics. All its partitions
// must be STOPPED. The error matches [messages.ErrMirrorNotEmpty] if the mirror still has active
// or paused topics.
func (c *Client) DeleteClusterMirror(ctx context.Context, name string) error {
	req := wire.NewPtrDeleteClusterMirrorRequest()
	req.MirrorName = name
	_, err := call(ctx, c, req, func(resp *wire.DeleteClusterMirrorResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	return err
}

// ListedMirror is one entry in the result of [Client.ListClusterMirrors].
type ListedMirror struct {
	Name            string
	SourceBootstrap string // The source cluster's bootstrap.servers.
	SourceClusterID string // The source's cluster ID, or empty until the source has been reached.
	TopicCount      int32  // The number of topics in the mirror, including paused and stopped ones.
}

// ListClusterMirrors returns the mirrors that the caller is authorized to describe, sorted by
// name.
func (c *Client) ListClusterMirrors(ctx context.Context) ([]ListedMirror, error) {
	resp, err := c.list(ctx, nil)
	if err != nil {
		return nil, err
	}
	var out []ListedMirror
	for _, m := range resp.Mirrors {
		out = append(out, ListedMirror{m.MirrorName, m.SourceBootstrap, m.SourceClusterID, m.TopicCount})
	}
	sort.Slice(out, func(i, j int) bool { return out[i].Name < out[j].Name })
	return out, nil
}

// MirrorPatterns returns the patterns that select a mirror's topics. configs is the result of
// [Client.MirrorConfigs], which does not tell the patterns of stop requests from other excluded ones.
func (c *Client) MirrorPatterns(
	ctx context.Context, mirror string, configs map[string]string,
) (messages.TopicPatterns, error) {
	resp, err := c.list(ctx, nil)
	if err != nil {
		return messages.TopicPatterns{}, err
	}
	var history []messages.PatternRequest
	for _, m := range resp.Mirrors {
		if m.MirrorName != mirror {
			continue
		}
		for _, h := range m.PatternHistory {
			history = append(history, messages.PatternRequest{
				Pattern:     h.Pattern,
				Stop:        h.Stop,
				WasIncluded: h.WasIncluded,
			})
		}
	}
	return messages.EffectiveTopicPatterns(configs, history), nil
}

// ListedTopic is what a cluster stores about the mirroring of a topic, apart from its configs.
type ListedTopic struct {
	Retired  bool // the topic is stopped and no longer expected to follow the source
	Lossless bool // a switchover has retired it, and found nothing missing
	Fed      bool // a running return or a target includes the topic
	// MovedTo is the cluster ID of the target to which a stop has moved the topic, which is read-only here. It is empty
	// otherwise.
	MovedTo string
	// SourceID is the topic's ID on the source. It is zero if the source has not reported one yet.
	SourceID     messages.TopicID
	StartOffsets messages.StartOffsets
}

// ListMirrorTopics returns the given topics by name. It omits those that do not exist, and those whose
// configs the caller is not authorized to describe.
func (c *Client) ListMirrorTopics(ctx context.Context, topics []string) (map[string]ListedTopic, error) {
	const topicsMax = 2000 // keeps a request within a node's limit on its cost
	out := map[string]ListedTopic{}
	for chunk := range slices.Chunk(topics, topicsMax) {
		resp, err := c.list(ctx, chunk)
		if err != nil {
			return nil, err
		}
		for _, t := range resp.Topics {
			out[t.TopicName] = ListedTopic{
				Retired:      t.Retired,
				Lossless:     t.Lossless,
				Fed:          t.InHandback,
				MovedTo:      t.MovedTo,
				SourceID:     t.SourceTopicID,
				StartOffsets: t.StartOffsets,
			}
		}
	}
	return out, nil
}

func (c *Client) list(ctx context.Context, topics []string) (*wire.ListClusterMirrorsResponse, error) {
	req := wire.NewPtrListClusterMirrorsRequest()
	req.TopicNames = topics
	return call(ctx, c, req, func(resp *wire.ListClusterMirrorsResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
}

// TopicResult is the outcome of a request for one topic. A nil Err means that the request was
// accepted. The partitions then change state asynchronously, which [Client.DescribeClusterMirrors]
// shows.
type TopicResult struct {
	Topic string
	Err   error
	// Offsets says how recently the topic's group offsets were synced. It is nil unless this
	// request stopped the topic and the server reports it.
	Offsets *messages.OffsetSync
	// RemovedRecords is the number of local records that StartMirrorTopics will truncate and move
	// to quarantine (see [Client.ListQuarantine]), as counted when the request was validated. It is
	// -1 if StartOptions.Force was set and the local log could not be compared with the source's.
	RemovedRecords int64
}

// TopicResults holds one result per topic, in the order of the server's response.
type TopicResults []TopicResult

// Accepted returns the names of the topics that have no error.
func (rs TopicResults) Accepted() []string {
	var out []string
	for _, r := range rs {
		if r.Err == nil {
			out = append(out, r.Topic)
		}
	}
	return out
}

// Failed returns the results that have an error.
func (rs TopicResults) Failed() TopicResults {
	var out TopicResults
	for _, r := range rs {
		if r.Err != nil {
			out = append(out, r)
		}
	}
	return out
}

// Err joins the per-topic errors, each prefixed with its topic. It returns nil if all topics were
// accepted.
func (rs TopicResults) Err() error {
	var all []error
	for _, r := range rs.Failed() {
		all = append(all, fmt.Errorf("%s: %w", r.Topic, r.Err))
	}
	return errors.Join(all...)
}

// topicErrorMessage extracts a topic's error message. The responses have no per-topic message field, so
// the server puts "topic: text" lines in the top-level message.
func topicErrorMessage(message *string, topic string) string {
	if message == nil {
		return ""
	}
	for line := range strings.Lines(*message) {
		if text, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), topic+": "); ok {
			return text
		}
	}
	return ""
}
