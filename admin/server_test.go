package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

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
	s, err := Start(t.Context(), Config{Listen: "127.0.0.1:0"},
		fakeQueries{readyErr: errors.New("shutting down")}, zap.NewNop())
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

// blockedQueries signals each query and then blocks it until resume is closed.
type blockedQueries struct {
	fakeQueries
	started, resume chan struct{}
}

func (q blockedQueries) Query(context.Context, string, url.Values) (any, error) {
	q.started <- struct{}{}
	<-q.resume
	return "done", nil
}

func TestConcurrentQueriesAndRequestBodiesAreLimited(t *testing.T) {
	q := blockedQueries{started: make(chan struct{}), resume: make(chan struct{})}
	s, err := Start(t.Context(), Config{
		Listen: "127.0.0.1:0", QueryTimeout: 500 * time.Millisecond, Level: new(zap.NewAtomicLevel()),
	}, q, zap.NewNop())
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close(t.Context())) }()
	status := func(method, path, body string) int {
		w := httptest.NewRecorder()
		s.http.Handler.ServeHTTP(w,
			httptest.NewRequestWithContext(t.Context(), method, "http://"+s.Addr()+path, strings.NewReader(body)))
		return w.Code
	}
	var running sync.WaitGroup
	defer running.Wait()
	defer close(q.resume)
	for range requestsMax {
		running.Go(func() { status(http.MethodGet, "/api/mirrors", "") })
		<-q.started
	}
	require.Equal(t, http.StatusTooManyRequests, status(http.MethodGet, "/api/mirrors", ""))
	require.Equal(t, http.StatusOK, status(http.MethodGet, "/readyz", ""))
	require.Equal(t, http.StatusOK, status(http.MethodPut, "/loglevel", `{"level":"debug"}`))
	require.Equal(t, http.StatusBadRequest,
		status(http.MethodPut, "/loglevel", strings.Repeat(" ", bodyBytes)+`{"level":"debug"}`))
}
