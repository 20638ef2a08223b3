// Package stream implements the journal's ordered streams on NATS JetStream. A [Client] holds the
// connections and opens one [Stream] per shard. Payloads are opaque here. Start with
// Stream.Publish and Stream.Follow.
package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
)

// ClientOptions configures a Client. Logger is required.
type ClientOptions struct {
	// BytesMax limits the size of each stream. Beyond it, publishes fail with
	// journal.ErrJournalFull. Default 8 GiB.
	BytesMax int64
	// DuplicateWindow is how long a stream remembers the ids of messages.
	// Default 2 min.
	DuplicateWindow time.Duration
	// PublishTimeout is how long a publish waits for its acknowledgement before the outcome is
	// unknown. A leader that dies or steps down never acknowledges its last messages. Default 3 s.
	PublishTimeout time.Duration
	// RequestTimeout bounds one attempt of any other request. Default 2 s.
	RequestTimeout time.Duration
	// CheckInterval is how long Follow stays idle before it checks for missed messages. The default
	// is 2 s.
	CheckInterval time.Duration
	// FollowBytesMax limits the messages buffered for one Follow call. Any excess is dropped and
	// fetched again. Default 24 MiB, and never less than the largest message.
	FollowBytesMax int
	Clock          clock.Clock // default clock.Wall
	Logger         *zap.Logger
}

func (o ClientOptions) withDefaults() ClientOptions {
	o.BytesMax = cmp.Or(o.BytesMax, 8<<30)
	o.DuplicateWindow = cmp.Or(o.DuplicateWindow, 2*time.Minute)
	o.PublishTimeout = cmp.Or(o.PublishTimeout, 3*time.Second)
	o.RequestTimeout = cmp.Or(o.RequestTimeout, 2*time.Second)
	o.CheckInterval = cmp.Or(o.CheckInterval, 2*time.Second)
	o.FollowBytesMax = cmp.Or(o.FollowBytesMax, 24<<20)
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	return o
}

// Client gives access to the journal's streams on JetStream. It uses two connections, so that
// publishes never queue behind reads. It is safe for concurrent use.
type Client struct {
	opts   ClientOptions
	log    *zap.Logger
	server *bus.Server
	send   *nats.Conn // for publishes and their acknowledgements
	read   *nats.Conn // for reads and the JetStream API

	sendMu sync.Mutex // keeps publishes in the order of their calls
	acks   string     // subject prefix of acknowledgements

	mu      sync.Mutex
	last    uint64 // number of the last publish
	waiting map[uint64]*publish
	closed  bool

	stop    context.CancelFunc
	work    sync.WaitGroup
	closing sync.Once
}

// Connect returns a Client that uses srv, which must belong to a multi-node cluster. The Client
// runs until Close, even if ctx is cancelled. Close the Client before the server.
func Connect(ctx context.Context, srv *bus.Server, o ClientOptions) (*Client, error) {
	o = o.withDefaults()
	if !srv.Clustered() {
		return nil, errors.New("open journal streams: a single-node server has no JetStream")
	}
	s := &Client{opts: o, log: o.Logger.Named("streams"), server: srv, waiting: make(map[uint64]*publish)}
	s.opts.FollowBytesMax = max(o.FollowBytesMax, srv.PayloadBytesMax())
	var err error
	s.send, err = srv.Connect("journal-send", s.log, nats.DisconnectErrHandler(func(_ *nats.Conn, err error) {
		s.handleDisconnect(err)
	}))
	if err != nil {
		return nil, fmt.Errorf("open journal streams: %w", err)
	}
	// This connection gets no logger. It would log slow consumer errors, which are harmless because
	// Follow fetches the dropped messages again.
	if s.read, err = srv.Connect("journal-read", zap.NewNop()); err != nil {
		s.send.Close()
		return nil, fmt.Errorf("open journal streams: %w", err)
	}
	ctx, s.stop = context.WithCancel(context.WithoutCancel(ctx))
	if err := s.receiveAcks(); err != nil {
		s.stop()
		s.send.Close()
		s.read.Close()
		return nil, fmt.Errorf("open journal streams: %w", err)
	}
	s.work.Go(func() { s.expirePublishes(ctx) })
	return s, nil
}

// Close disconnects and fails the publishes in flight with cluster.ErrClosed. Cancel all Follow
// calls first. Close is idempotent.
func (c *Client) Close() error {
	c.closing.Do(func() {
		c.mu.Lock()
		c.closed = true
		c.mu.Unlock()
		c.stop()
		c.send.Close()
		c.read.Close()
		c.failWaiting(cluster.ErrClosed, func(*publish) bool { return true })
		c.work.Wait()
	})
	return nil
}

// Options describes a stream to create.
type Options struct {
	// Name is the shard number, or "meta".
	Name string
	// Replicas is the replication factor.
	Replicas int
	// Leader is the optional preferred initial leader. With one replica, the stream is placed on
	// that node.
	Leader *messages.NodeID
	// Metadata is stored with the stream when it is created.
	Metadata map[string]string
}

// Stream implements journal.OrderedStream. It holds the messages that a quorum has stored,
// numbered from 1.
type Stream struct {
	streams *Client
	name    string // shard name
	stream  string // JetStream stream name
	subject string // subject to publish to
	follow  string // subject on which JetStream republishes stored messages
}

// Stream names and subjects omit the cluster ID, because a starting node must open a stream to
// learn that ID.
const (
	streamPrefix  = "KAGAMI-"
	journalPrefix = "kagami.journal."
	followPrefix  = "kagami.follow."
)

// JetStreamName returns the name by which JetStream knows the named stream.
func JetStreamName(name string) string { return streamPrefix + bus.SubjectToken(name) }

func (c *Client) stream(name string) *Stream {
	token := bus.SubjectToken(name)
	return &Stream{
		streams: c,
		name:    name,
		stream:  JetStreamName(name),
		subject: journalPrefix + token,
		follow:  followPrefix + token,
	}
}

// Open returns the named stream and creates it if necessary. It retries until ctx is cancelled,
// because JetStream may still lack a leader or enough servers.
func (c *Client) Open(ctx context.Context, name string, replicas int) (*Stream, error) {
	return c.OpenStream(ctx, Options{Name: name, Replicas: replicas})
}

// OpenStream returns the stream named in o and creates it if necessary, retrying like Open. An
// existing stream gets the client's size limit and duplicate window but keeps its replication
// factor.
func (c *Client) OpenStream(ctx context.Context, o Options) (*Stream, error) {
	st := c.stream(o.Name)
	info, err := st.info(ctx)
	if errors.Is(err, ErrNoStream) {
		return st, st.create(ctx, o)
	}
	if err != nil {
		return nil, fmt.Errorf("open journal %s: %w", o.Name, err)
	}
	if err := st.adoptExisting(ctx, info); err != nil {
		return nil, fmt.Errorf("open journal %s: %w", o.Name, err)
	}
	return st, nil
}

// Lookup returns an existing stream, or ErrNoStream.
func (c *Client) Lookup(ctx context.Context, name string) (*Stream, error) {
	st := c.stream(name)
	if _, err := st.info(ctx); err != nil {
		return nil, fmt.Errorf("look up journal %s: %w", name, err)
	}
	return st, nil
}

func (st *Stream) config(o Options) jetstream.StreamConfig {
	c := jetstream.StreamConfig{
		Name: st.stream, Subjects: []string{st.subject}, Replicas: o.Replicas,
		Retention: jetstream.LimitsPolicy, Storage: jetstream.FileStorage, Discard: jetstream.DiscardNew,
		MaxMsgs: -1, MaxConsumers: -1, MaxMsgSize: -1, MaxMsgsPerSubject: -1,
		MaxBytes: st.streams.opts.BytesMax, Duplicates: st.streams.opts.DuplicateWindow,
		DenyDelete: true, AllowDirect: true,
		RePublish: &jetstream.RePublish{Source: st.subject, Destination: st.follow},
		Metadata:  o.Metadata,
	}
	if o.Replicas == 1 && o.Leader != nil && st.streams.server.Embedded() {
		c.Placement = &jetstream.Placement{Tags: []string{bus.ServerName(*o.Leader)}}
	}
	return c
}

// create creates the stream. If another node has just created it, create uses that stream instead.
func (st *Stream) create(ctx context.Context, o Options) error {
	var info jetstream.StreamInfo
	err := st.call(ctx, "CREATE", st.config(o), &info)
	if isAPIError(err, codeStreamExists) {
		if info, err := st.info(ctx); err != nil {
			return fmt.Errorf("open journal %s: %w", st.name, err)
		} else if err := st.adoptExisting(ctx, info); err != nil {
			return fmt.Errorf("open journal %s: %w", st.name, err)
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("create journal %s: %w", st.name, err)
	}
	if o.Leader == nil || o.Replicas == 1 {
		return nil
	}
	if err := st.StepDown(ctx, *o.Leader); err != nil {
		st.streams.log.Info("moving a new journal stream to its preferred leader failed",
			zap.String("journal", st.name), zap.Error(err))
	}
	return nil
}

// adoptExisting verifies that an existing stream is configured as a journal and updates its limits.
func (st *Stream) adoptExisting(ctx context.Context, info *jetstream.StreamInfo) error {
	c := info.Config
	want := st.config(Options{})
	hasSubject := len(c.Subjects) == 1 && c.Subjects[0] == st.subject
	servesFollowers := c.RePublish != nil && c.RePublish.Destination == st.follow && c.AllowDirect
	keepsMessages := c.Discard == jetstream.DiscardNew && c.MaxAge == 0
	if !hasSubject || !servesFollowers || !keepsMessages {
		return fmt.Errorf("%w: stream %s was not created by Kagami", cluster.ErrBadOption, st.stream)
	}
	if c.MaxBytes == want.MaxBytes && c.Duplicates == want.Duplicates {
		return nil
	}
	c.MaxBytes = want.MaxBytes
	c.Duplicates = want.Duplicates
	return st.update(ctx, c)
}

func (st *Stream) update(ctx context.Context, c jetstream.StreamConfig) error {
	return st.call(ctx, "UPDATE", c, &jetstream.StreamInfo{})
}

// Name returns the name that the stream was opened with.
func (st *Stream) Name() string { return st.name }

// Bounds returns the first and last sequence. For an empty stream, first is last+1. The result
// comes from a leader with a quorum, so it includes every acknowledged message. A stream replica
// can briefly serve messages beyond last.
func (st *Stream) Bounds(ctx context.Context) (first, last uint64, err error) {
	info, err := st.quorumInfo(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("read bounds of journal %s: %w", st.name, err)
	}
	first, last = bounds(info)
	return first, last, nil
}

func bounds(info *jetstream.StreamInfo) (first, last uint64) {
	if info.State.Msgs == 0 {
		return info.State.LastSeq + 1, info.State.LastSeq
	}
	return info.State.FirstSeq, info.State.LastSeq
}

// Purge removes all messages up to and including upTo. It first limits upTo to the stream's bounds,
// because JetStream treats zero as "everything" and advances the stream's sequence when asked to
// purge past the end.
func (st *Stream) Purge(ctx context.Context, upTo uint64) error {
	first, last, err := st.Bounds(ctx)
	if err != nil {
		return fmt.Errorf("purge journal %s: %w", st.name, err)
	}
	upTo = min(upTo, last)
	if upTo < first {
		return nil
	}
	request := struct {
		Sequence uint64 `json:"seq"` // first sequence to keep
	}{upTo + 1}
	if err := st.call(ctx, "PURGE", request, nil); err != nil {
		return fmt.Errorf("purge journal %s up to %d: %w", st.name, upTo, err)
	}
	return nil
}

// Server returns the server that the client is connected to.
func (c *Client) Server() *bus.Server { return c.server }

// Conn returns the connection used for reads. Cluster bootstrap uses this connection too, because
// it runs before the cluster ID is known and so cannot open a bus.Bus.
func (c *Client) Conn() *nats.Conn { return c.read }

// TryMetadata makes one attempt to read the key-value metadata stored with a stream. It returns
// ErrNoStream if the stream does not exist. Retriable reports whether another error is transient.
func (c *Client) TryMetadata(ctx context.Context, name string) (map[string]string, error) {
	var info jetstream.StreamInfo
	err := c.stream(name).try(ctx, "INFO", nil, &info)
	return info.Config.Metadata, err
}

// TryCreate makes one attempt to create a stream and returns the key-value metadata stored with it.
// It can fail with ErrExists or ErrTooFewServers. Retriable reports whether another error is
// transient.
func (c *Client) TryCreate(ctx context.Context, o Options) (map[string]string, error) {
	st := c.stream(o.Name)
	var info jetstream.StreamInfo
	err := st.try(ctx, "CREATE", st.config(o), &info)
	switch {
	case isAPIError(err, codeStreamExists):
		return nil, ErrExists
	case isAPIError(err, codeNoPeers, codeNoResources):
		return nil, ErrTooFewServers
	}
	return info.Config.Metadata, err
}
