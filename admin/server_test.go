package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"kagami/messages"
)

type fakeQueries struct{ readyErr error }

func (fakeQueries) Live(context.Context) error         { return nil }
func (f fakeQueries) Ready(context.Context) error      { return f.readyErr }
func (fakeQueries) MirrorHealth(context.Context) error { return errors.New("lag 7 on t-0") }
func (fakeQueries) Query(_ context.Context, what string, args url.Values) (any, error) {
	switch what {
	case "mirrors":
		return []map[string]string{{"mirror": args.Get("mirror")}}, nil
	case "partitions":
		return nil, fmt.Errorf("%w: <script>", messages.ErrUnknownMirror)
	default:
		return nil, fmt.Errorf("%w: no query %q", messages.ErrInvalidRequest, what)
	}
}

func TestRoutesServeHealthQueriesAndConsole(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	s, err := Start(Config{Listen: "127.0.0.1:0"}, fakeQueries{readyErr: errors.New("shutting down")}, zap.NewNop())
	require.NoError(t, err)
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, tc := range []struct {
		name, path, want string
		status           int
	}{
		{name: "live", path: "/healthz", status: 200, want: "ok\n"},
		{name: "not ready says why", path: "/readyz", status: 503, want: "shutting down"},
		{name: "unhealthy mirror says why", path: "/healthz/mirrors", status: 503, want: "lag 7 on t-0"},
		{name: "query with argument", path: "/api/mirrors?mirror=m", status: 200, want: `[{"mirror":"m"}]`},
		{name: "unknown mirror", path: "/api/partitions", status: 404, want: "unknown cluster mirror"},
		{name: "unknown query", path: "/api/x", status: 400, want: `no query "x"`},
		{name: "console", path: "/", status: 200, want: `src="console/app.js"`},
		{name: "console script", path: "/console/app.js", status: 200, want: "import "},
		{name: "unknown console file", path: "/console/server.go", status: 404, want: ""},
		{name: "console view", path: "/api/console/x", status: 400, want: `no query "console/x"`},
		{name: "pprof is off by default", path: "/debug/pprof/", status: 404, want: ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			resp, err := client.Get("http://" + s.Addr() + tc.path)
			require.NoError(t, err)
			defer resp.Body.Close()
			b, err := io.ReadAll(resp.Body)
			require.NoError(t, err)
			require.Contains(t, resp.Header.Get("Content-Security-Policy"), "default-src 'none'")
			if resp.StatusCode != tc.status || !strings.Contains(string(b), tc.want) {
				t.Errorf("got %d %q, want %d with %q", resp.StatusCode, b, tc.status, tc.want)
			}
		})
	}
	for range 2 {
		if err := s.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
