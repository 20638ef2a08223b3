package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestVerifyReportsEqualDifferentOrInconclusive(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	verify := func(more ...string) (int, string, string) {
		return runKagami(t, append([]string{
			"verify", "--bootstrap-server", p.Dst.Kafka(), "--mirror", "m",
		}, more...)...)
	}
	for _, more := range [][]string{nil, {"--deep"}, {"--topics", "t"}} {
		code, out, errs := verify(more...)
		require.Equal(t, exitOK, code, out+errs)
		require.NotContains(t, out, "DIFFERENT")
		require.Contains(t, out, "equal")
	}
	for _, tc := range []struct {
		name string
		args []string
		want string
	}{
		{"no such mirror", []string{"--mirror", "x"}, `unknown cluster mirror: "x"`},
		{
			"no topic matches", []string{"--topics", "nothing"},
			"has no topics that this user may describe and that match nothing",
		},
		{"bad pattern", []string{"--topics", "("}, "("},
		{
			"unreachable cluster", []string{"--bootstrap-server", "127.0.0.1:1", "--timeout", "2s"},
			"destination 127.0.0.1:1",
		},
		{"no source settings", []string{"--source-config", "/nowhere"}, "/nowhere"},
		{"unknown option", []string{"--x"}, `unknown option "--x"`},
		{"argument", []string{"m"}, `unexpected argument "m"`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, out, errs := verify(tc.args...)
			require.Equal(t, exitInconclusive, code, out+errs)
			require.Contains(t, errs, tc.want)
		})
	}
	nodetest.StopTopics(t, p.Mirrors, "t")
	testkit.Await(t, "t is writable", func() error {
		r := &kgo.Record{Topic: "t", Value: []byte("local write")}
		return p.DstClient.ProduceSync(t.Context(), r).FirstErr()
	})
	nodetest.Produce(t, p.SrcClient, "t", 4)
	code, out, _ := verify()
	require.Equal(t, exitFailed, code, out)
	require.Contains(t, out, "DIFFERENT")
}
