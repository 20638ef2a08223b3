package fetch_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

func TestConnectionErrorSuggestsConfig(t *testing.T) {
	for want, err := range map[string]error{
		"ssl.truststore": fmt.Errorf("unable to dial: %w", x509.UnknownAuthorityError{}),
		"ssl.endpoint.identification.algorithm": x509.HostnameError{
			Certificate: &x509.Certificate{DNSNames: []string{"node1"}}, Host: "node2",
		},
		"sasl.jaas.config": fmt.Errorf("%w: no", kerr.SaslAuthenticationFailed),
		"sasl.mechanism":   kerr.UnsupportedSaslMechanism,
		"ssl.keystore":     errors.New("remote error: tls: certificate required"),
	} {
		connErr := &fetch.ConnectionError{Address: "a:1", Request: "Metadata", Err: err}
		require.ErrorContains(t, connErr, want)
		require.ErrorContains(t, connErr, err.Error())
	}
	require.Empty(t, auth.Advice(errors.New("broken pipe")))
}

func TestClosedConnectionMayBeAnOutage(t *testing.T) {
	err := &fetch.ConnectionError{
		Address: "a:1", Request: "Metadata", Err: fmt.Errorf("read: %w", &kgo.ErrFirstReadEOF{}),
	}
	require.ErrorContains(t, err, "the broker is down behind a proxy, or security.protocol")
}

func TestOnlyTransientErrorsAreRetriable(t *testing.T) {
	for name, row := range map[string]struct {
		err  error
		want bool
	}{
		"nothing":    {nil, false},
		"recreated":  {fetch.ErrTopicRecreated, false},
		"loop":       {fetch.ErrMirrorLoop, false},
		"config":     {messages.ErrInvalidConfig, false},
		"closed":     {fetch.ErrClosed, false},
		"corrupt":    {&fetch.CorruptError{}, true},
		"connection": {&fetch.ConnectionError{Err: errors.New("refused")}, true},
		"token":      {&auth.TokenError{Refused: true}, true},
		"disk":       {messages.ErrStorage, true},
		"code":       {&fetch.CodeError{Code: 29}, true},
		"old source": {&fetch.CodeError{Code: 35}, false},
	} {
		t.Run(name, func(t *testing.T) { require.Equal(t, row.want, fetch.Retriable(row.err)) })
	}
}

func TestPartitionRecoversFromErrorCodes(t *testing.T) {
	t.Parallel()
	for _, code := range []int16{2, 3, 5, 9, 29, 35, 56, 75, 87, 100, 103, 109, 42} {
		t.Run(strconv.Itoa(int(code)), func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
				topic.Partitions[0].Fill(5)
				topic.Partitions[0].Code = code
			})
			s := newMemSink()
			w, lag := startMirroring(t, c, s, nil)
			testkit.Eventually(t, func() bool { return lag.Snapshot().LastError != nil })
			require.Equal(t, 1, w.Len())
			c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Code = 0 })
			s.waitEnd(t, 5)
			wantRefresh := code == 3 || code == 5 || code == 9 || code == 100 || code == 103
			require.Equal(t, wantRefresh, countEvents[fetch.RefreshWanted](s) == 1)
			require.Zero(t, countEvents[fetch.Failed](s))
		})
	}
}
