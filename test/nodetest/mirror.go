package nodetest

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/testkit"
)

// Pair is a source node and a destination node, with clients for both. Mirrors is a client for the
// destination's mirror admin APIs.
type Pair struct {
	T         *testing.T
	Src, Dst  *Node
	SrcClient *kgo.Client
	DstClient *kgo.Client
	Mirrors   *client.Client
}

// StartPair starts a source and a destination node. It creates the topics "t" (two partitions) and
// "c" (compacted) with 30 records each, and waits until a mirror named "m" has copied them. The
// settings apply to the destination.
func StartPair(t *testing.T, settings ...string) *Pair {
	t.Helper()
	// Use reserved ports, because tests restart these nodes on the same address. A parallel test
	// could take an ephemeral port while its node is down.
	listener := func() string { return "listeners=PLAINTEXT://" + FreeAddr(t) }
	p := &Pair{
		T:   t,
		Src: Start(t, t.TempDir(), listener()),
		Dst: Start(t, t.TempDir(), append(settings, listener())...),
	}
	_, p.SrcClient, _ = Connect(t, p.Src.Kafka())
	p.Mirrors, p.DstClient, _ = Connect(t, p.Dst.Kafka())
	CreateTopic(t, p.SrcClient, "t", 2, 30, nil)
	CreateTopic(t, p.SrcClient, "c", 1, 30, map[string]*string{"cleanup.policy": new("compact")})
	require.NoError(t,
		p.Mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": new(p.Src.Kafka())}))
	StartTopics(t, p.Mirrors, p.Src, "m", "t", "c")
	p.AwaitCaughtUp("t")
	p.AwaitCaughtUp("c")
	return p
}

// AwaitCaughtUp waits until partition 0 of a topic has the same end offset on both nodes.
func (p *Pair) AwaitCaughtUp(topic string) {
	p.T.Helper()
	want := EndOffset(p.T, kadm.NewClient(p.SrcClient), topic)
	testkit.Await(p.T, topic+" is copied", func() error {
		if got := EndOffset(p.T, kadm.NewClient(p.DstClient), topic); got != want {
			return fmt.Errorf("%d of %d", got, want)
		}
		return nil
	})
}

// RestartDestination restarts the destination with default settings and reconnects its clients.
func (p *Pair) RestartDestination() {
	p.T.Helper()
	Stop(p.T, p.Dst)
	p.Dst = Start(p.T, p.Dst.Config.DataDir)
	p.Mirrors, p.DstClient, _ = Connect(p.T, p.Dst.Kafka())
}

// StoreStuckReturn fails over topic "t" and stores a return of that topic, whose target is
// unreachable. The return's settings contain password.
func (p *Pair) StoreStuckReturn(password string) {
	p.T.Helper()
	StopTopics(p.T, p.Mirrors, "t")
	const target = "127.0.0.1:1"
	cmd := messages.StartTarget{
		Target: messages.Target{
			Mirror: "m", ID: "1", Address: target, ClusterID: "target", Controllers: []string{target},
			Guest:  messages.Guest{BrokerID: 1000, Listener: "PLAINTEXT", Protocol: "PLAINTEXT"},
			Topics: []messages.TargetTopic{{Name: "t", CreatedAt: p.Dst.Store.Image().Topic("t").CreatedAt}},
			Return: &messages.Return{},
		},
		Settings: map[string]string{"bootstrap.servers": target, "ssl.key.password": password},
	}
	out := p.Dst.Controller.Submit(p.T.Context(), messages.Requester{Principal: "User:ops"}, cmd)
	require.NoError(p.T, out.Err)
	testkit.Await(p.T, "the return is stored", func() error {
		status := messages.TargetRequest{Action: messages.TargetStatus, Mirror: "m", Return: true}
		_, err := p.Mirrors.Target(p.T.Context(), status)
		return err
	})
}

// WriteDestination tries to produce one record to the destination.
func (p *Pair) WriteDestination(topic string) error {
	return p.DstClient.ProduceSync(p.T.Context(), &kgo.Record{Topic: topic, Key: []byte("k")}).FirstErr()
}

// CreateMirror creates a mirror. It repeats a request that times out because the controller changes.
func CreateMirror(t *testing.T, dst *client.Client, name string, configs map[string]*string) {
	t.Helper()
	var err error
	timedOut := false
	testkit.Await(t, "the controller to create mirror "+name, func() error {
		if err = dst.CreateClusterMirror(t.Context(), name, configs); errors.Is(err, kerr.RequestTimedOut) {
			timedOut = true
			return err
		}
		return nil
	})
	if !timedOut || !errors.Is(err, messages.ErrMirrorExists) {
		require.NoError(t, err)
	}
}

// StartTopics starts mirroring topics, with the IDs and partition counts that they have on src.
func StartTopics(t *testing.T, dst *client.Client, src *Node, mirror string, topics ...string) {
	t.Helper()
	meta := map[string]client.TopicMetadata{}
	for _, name := range topics {
		topic := src.Store.Image().Topic(name)
		meta[name] = client.TopicMetadata{ID: topic.ID, Partitions: int32(len(topic.Partitions))}
	}
	res, err := dst.StartMirrorTopics(t.Context(), mirror, topics, client.StartOptions{TopicMetadata: meta})
	require.NoError(t, errors.Join(err, res.Err()))
}

// StopTopics requests a failover of topics in the mirror named "m". It does not wait until the
// topics are writable.
func StopTopics(t *testing.T, dst *client.Client, topics ...string) {
	t.Helper()
	res, err := dst.StopMirrorTopics(t.Context(), "m", topics)
	require.NoError(t, errors.Join(err, res.Err()))
}

// AlterMirror changes a mirror's configs and returns the result. A nil value deletes the key.
func AlterMirror(
	t *testing.T, cl *kgo.Client, mirror string, values map[string]*string,
) kmsg.IncrementalAlterConfigsResponseResource {
	t.Helper()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType = kmsg.ConfigResourceType(messages.ResourceClusterMirror)
	res.ResourceName = mirror
	for k, v := range values {
		c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
		c.Name = k
		c.Value = v
		if v == nil {
			c.Op = kmsg.IncrementalAlterConfigOpDelete
		}
		res.Configs = append(res.Configs, c)
	}
	req.Resources = append(req.Resources, res)
	resp, err := req.RequestWith(t.Context(), cl)
	require.NoError(t, err)
	require.Len(t, resp.Resources, 1)
	return resp.Resources[0]
}
