package testkit

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/network"
)

// metadataMinAge is how long a client, including kadm, caches metadata. With the default of 5 s,
// a test would take that long to see each change.
const metadataMinAge = 10 * time.Millisecond

// unknownTopicRetries lets a producer wait for a new topic to reach the brokers. Each metadata
// refresh uses one retry, so the default of 4 would last only 50 ms.
const unknownTopicRetries = int(Timeout / metadataMinAge)

// Options returns the options of a client for bootstrap, a comma-separated list of host:port.
// opts override the kit's defaults: a test that expects a produce to a missing topic to fail must
// set kgo.UnknownTopicRetries. Use it for constructors such as kgo.NewGroupTransactSession.
func Options(bootstrap string, opts ...kgo.Opt) []kgo.Opt {
	defaults := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
		kgo.MetadataMinAge(metadataMinAge),
		kgo.UnknownTopicRetries(unknownTopicRetries),
	}
	if network.Default != (network.TCP{}) { // kgo.DialTLSConfig rejects any dialer; see TLS
		defaults = append(defaults, kgo.Dialer(network.Dial))
	}
	return append(defaults, opts...)
}

// TLS is like kgo.DialTLSConfig, but also works on virtual time.
func TLS(config *tls.Config) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, protocol, address string) (net.Conn, error) {
		config := config.Clone()
		if config.ServerName == "" {
			config.ServerName, _, _ = net.SplitHostPort(address) // Dial reports an invalid address
		}
		conn, err := network.Dial(ctx, protocol, address)
		if err != nil {
			return nil, err
		}
		secured := tls.Client(conn, config)
		if err := secured.HandshakeContext(ctx); err != nil {
			_ = conn.Close()
			return nil, err
		}
		return secured, nil
	})
}

// NewClient returns a franz-go client with [Options]. The caller must close it.
func NewClient(bootstrap string, opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(Options(bootstrap, opts...)...)
}

// Client is like [NewClient], but fails the test on an error and closes the client when the test
// ends. The test may close it earlier.
func Client(tb testing.TB, bootstrap string, opts ...kgo.Opt) *kgo.Client {
	tb.Helper()
	cl, err := NewClient(bootstrap, opts...)
	require.NoError(tb, err)
	tb.Cleanup(cl.Close)
	return cl
}
