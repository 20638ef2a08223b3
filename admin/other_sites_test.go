package admin

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

func TestRequestsOfOtherSitesAreRefused(t *testing.T) {
	loopback := Config{LoopbackOnly: true, Hosts: []string{"b.example.com"}}
	network := Config{}
	for _, tc := range []struct {
		cfg               Config
		method, url, site string
		want              int
	}{
		{loopback, "GET", "http://evil.example:9644/api/mirrors", "", 403},
		{loopback, "PUT", "http://evil.example:9644/loglevel", "same-origin", 403},
		{loopback, "GET", "http://localhost.evil.example/metrics", "", 403},
		{loopback, "GET", "http://127.0.0.1.evil.example/", "", 403},
		{loopback, "GET", "http://evil/", "", 403},
		{loopback, "PUT", "http://localhost:9644/loglevel", "cross-site", 403},
		{loopback, "GET", "http://localhost:9644/", "cross-site", 200}, // a link to the console
		{loopback, "GET", "http://[::1]:9644/api/mirrors", "same-origin", 200},
		{loopback, "GET", "http://B.example.com./api/mirrors", "", 200},
		{loopback, "GET", "http://evil.example/healthz", "", 200},
		{network, "GET", "http://evil.example/api/mirrors", "", 403},
		{network, "GET", "http://10.0.0.7:9644/api/mirrors", "", 200},
		{network, "GET", "http://kagami:9644/api/mirrors", "", 200},
		{network, "GET", "http://kagami.dr.svc.cluster.local/api/mirrors", "", 200},
		{network, "GET", "http://kagami.dr:9644/metrics", "", 200},
		{Config{User: "ops"}, "GET", "http://proxy.example/api/mirrors", "", 401},
	} {
		tc.cfg.Listen, tc.cfg.Metrics, tc.cfg.Level = "127.0.0.1:0",
			http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), new(zap.NewAtomicLevel())
		s, err := Start(t.Context(), tc.cfg, fakeQueries{}, zap.NewNop())
		require.NoError(t, err)
		req := httptest.NewRequestWithContext(t.Context(), tc.method, tc.url, nil)
		resp := httptest.NewRecorder()
		req.Header.Set("Sec-Fetch-Site", tc.site)
		s.http.Handler.ServeHTTP(resp, req)
		require.NoError(t, s.Close(t.Context()))
		require.Equal(t, tc.want, resp.Code, "%s %s", tc.method, tc.url)
	}
}
