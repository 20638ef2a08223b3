package auth

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"kagami/internal/clock"
	"kagami/messages"
)

// offsetClock runs ahead of the wall clock by an adjustable duration.
type offsetClock struct {
	clock.Wall
	offset time.Duration
}

func (c *offsetClock) Now() time.Time { return c.Wall.Now().Add(c.offset) }

// endpoint is a fake token endpoint with one registered client.
type endpoint struct {
	mu       sync.Mutex
	requests int
	scope    string
	respond  func(w http.ResponseWriter) // if nil, the endpoint issues a token valid for ten minutes
}

func (e *endpoint) setResponder(f func(http.ResponseWriter)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.respond = f
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.requests++
	e.scope = r.FormValue("scope")
	user, password, _ := r.BasicAuth()
	w.Header().Set("Content-Type", "application/json")
	switch {
	case user != "app" || password != "app-4711" || r.FormValue("grant_type") != "client_credentials":
		w.WriteHeader(http.StatusUnauthorized)
		fmt.Fprintf(w, `{"error":"invalid_client","error_description":"%s is wrong"}`, password)
	case e.respond != nil:
		e.respond(w)
	default:
		fmt.Fprintf(w, `{"access_token":"token-%d","token_type":"Bearer","expires_in":600}`, e.requests)
	}
}

func oauthConfig(t *testing.T, url, secret, more string) Config {
	t.Helper()
	c, err := Parse(map[string]string{
		"security.protocol":                   "SASL_PLAINTEXT",
		"sasl.mechanism":                      "OAUTHBEARER",
		"sasl.oauthbearer.token.endpoint.url": url,
		"sasl.jaas.config":                    `org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required clientId="app" clientSecret="` + secret + `" scope="read all" extension_cluster="c1" ` + more + `;`,
	})
	require.NoError(t, err)
	require.NotContains(t, fmt.Sprintf("%v %+v %#v", c, c, c), "-4711")
	return c
}

// Sessions share one token, which is refreshed before it expires. While the endpoint is down, the
// token remains in use until its expiry.
func TestTokenIsCachedAndRefreshed(t *testing.T) {
	e := &endpoint{}
	server := httptest.NewServer(e)
	defer server.Close()
	tokens := oauthConfig(t, server.URL, "app-4711", "").tokens
	at := &offsetClock{}
	tokens.clock = at
	want := func(token string, requests int) {
		t.Helper()
		got, err := tokens.currentToken(t.Context())
		require.NoError(t, err)
		require.Equal(t, token, got.Token)
		require.Equal(t, map[string]string{"cluster": "c1"}, got.Extensions)
		e.mu.Lock()
		defer e.mu.Unlock()
		require.Equal(t, requests, e.requests)
		require.Equal(t, "read all", e.scope)
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { _, _ = tokens.currentToken(t.Context()) })
	}
	wg.Wait()
	want("token-1", 1)
	at.offset = 7 * time.Minute
	want("token-1", 1)
	at.offset = 9 * time.Minute
	e.setResponder(func(w http.ResponseWriter) { w.WriteHeader(http.StatusServiceUnavailable) })
	want("token-1", 2)
	at.offset = 11 * time.Minute
	_, err := tokens.currentToken(t.Context())
	require.ErrorContains(t, err, "HTTP status 503")
	require.False(t, IsFailure(err), "HTTP 503 is transient")
	e.setResponder(nil)
	at.offset = 0
	tokens.cached = nil
	want("token-4", 4)

	e.setResponder(func(w http.ResponseWriter) { fmt.Fprint(w, `{"access_token":"endless","token_type":"Bearer"}`) })
	tokens.cached = nil
	want("endless", 5)
	want("endless", 6)
}

func TestTokenErrorsHideSecrets(t *testing.T) {
	e := &endpoint{}
	server := httptest.NewServer(e)
	defer server.Close()
	other := &endpoint{}
	elsewhere := httptest.NewServer(other)
	defer elsewhere.Close()
	secure := httptest.NewTLSServer(&endpoint{})
	defer secure.Close()
	gone := httptest.NewServer(e)
	gone.Close()
	for name, row := range map[string]struct {
		url, secret string
		respond     func(http.ResponseWriter)
		want        string
		auth        bool
	}{
		"wrong secret": {server.URL, "wrong-4711", nil, "no token, HTTP status 401, invalid_client", true},
		"redirect": {server.URL, "app-4711", func(w http.ResponseWriter) {
			w.Header().Set("Location", elsewhere.URL)
			w.WriteHeader(http.StatusTemporaryRedirect)
		}, "HTTP status 307", false},
		"no token": {
			server.URL, "app-4711", func(w http.ResponseWriter) { fmt.Fprint(w, `{"secret":"app-4711"}`) },
			"not a token", false,
		},
		"not JSON": {
			server.URL, "app-4711", func(w http.ResponseWriter) { fmt.Fprint(w, `app-4711`) }, "not a token", false,
		},
		"invalid error code": {
			server.URL, "app-4711", func(w http.ResponseWriter) { fmt.Fprint(w, `{"error":"app-4711"}`) },
			"HTTP status 200", true,
		},
		"gone":        {gone.URL, "app-4711", nil, "refused", false},
		"not trusted": {secure.URL, "app-4711", nil, "certificate", true},
		"server without TLS": {
			strings.Replace(server.URL, "http:", "https:", 1), "app-4711", nil, "HTTPS client", false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			e.setResponder(row.respond)
			_, err := oauthConfig(t, row.url, row.secret, "").tokens.currentToken(t.Context())
			require.ErrorContains(t, err, row.want)
			require.ErrorContains(t, err, row.url)
			require.NotContains(t, err.Error(), "-4711")
			_, ok := errors.AsType[*TokenError](err)
			require.True(t, ok)
			require.NotErrorIs(t, err, messages.ErrInvalidConfig, "fetch would not retry")
			require.NotErrorIs(t, err, context.Canceled, "fetch would not retry")
			require.Equal(t, row.auth, IsFailure(err))
		})
	}
	require.Zero(t, other.requests, "redirects must not be followed")
}

func TestTokenEndpointUsesTrustStoreFromJAASConfig(t *testing.T) {
	server := httptest.NewTLSServer(&endpoint{})
	defer server.Close()
	file := filepath.Join(t.TempDir(), "idp.pem")
	require.NoError(t,
		os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	c := oauthConfig(t, server.URL, "app-4711", `ssl.truststore.type="PEM" ssl.truststore.location="`+file+`"`)
	got, err := c.tokens.currentToken(t.Context())
	require.NoError(t, err)
	require.Equal(t, "token-1", got.Token)
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
