package auth

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/testkit"
)

// hangingEndpoint is a fake token endpoint that does not respond while hangs is set.
type hangingEndpoint struct {
	mu       sync.Mutex
	requests int
	hangs    bool
}

// RoundTrip implements http.RoundTripper.
func (h *hangingEndpoint) RoundTrip(r *http.Request) (*http.Response, error) {
	h.mu.Lock()
	h.requests++
	hangs := h.hangs
	body := fmt.Sprintf(`{"access_token":"token-%d","token_type":"Bearer","expires_in":600}`, h.requests)
	h.mu.Unlock()
	if hangs {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	rec := httptest.NewRecorder()
	rec.Header().Set("Content-Type", "application/json")
	rec.Body = bytes.NewBufferString(body)
	return rec.Result(), nil
}

func (h *hangingEndpoint) setHanging(hangs bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hangs = hangs
}

// All sessions that wait for a hanging endpoint share one timeout. They still succeed if the
// cached token has not expired.
func TestHangingTokenEndpointCostsOneTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hangingEndpoint{hangs: true}
		tokens := oauthConfig(t, "https://idp:1", "app-4711", "").tokens
		tokens.http.Transport = h
		all := func() (errs []error, got map[string]int) {
			var mu sync.Mutex
			var wg sync.WaitGroup
			got = map[string]int{}
			for range 20 {
				wg.Go(func() {
					auth, err := tokens.currentToken(t.Context())
					mu.Lock()
					defer mu.Unlock()
					if err != nil {
						errs = append(errs, err)
					}
					got[auth.Token]++
				})
			}
			wg.Wait()
			return errs, got
		}
		began := time.Now()
		errs, _ := all()
		require.Len(t, errs, 20)
		for _, err := range errs {
			require.ErrorContains(t, err, "https://idp:1")
			require.ErrorContains(t, err, "no response within 10s")
			require.False(t, IsFailure(err))
		}
		require.Equal(t, tokenTimeout, time.Since(began))
		require.Equal(t, 1, h.requests)

		h.setHanging(false)
		errs, got := all()
		require.Empty(t, errs)
		require.Equal(t, map[string]int{"token-2": 20}, got)

		// The endpoint hangs during a refresh. The refresh is retried periodically, and the cached
		// token stays in use.
		time.Sleep(9 * time.Minute)
		h.setHanging(true)
		for iteration := range 3 {
			began = time.Now()
			errs, got = all()
			require.Empty(t, errs)
			require.Equal(t, map[string]int{"token-2": 20}, got)
			require.Equal(t, tokenTimeout, time.Since(began), "only one session requests a token")
			require.Equal(t, 3+iteration, h.requests)
			began = time.Now()
			errs, _ = all()
			require.Empty(t, errs)
			require.LessOrEqual(t, time.Since(began), tokenTimeout)
			require.Equal(t, 3+iteration, h.requests, "the refresh is not retried immediately")
			time.Sleep(tokenRetryInterval)
		}
		time.Sleep(time.Minute)
		errs, _ = all()
		require.Len(t, errs, 20, "the cached token has expired")
		h.setHanging(false)
		errs, _ = all()
		require.Empty(t, errs)
	})
}

func TestCanceledTokenRequestDoesNotFailOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hangingEndpoint{hangs: true}
		tokens := oauthConfig(t, "https://idp:1", "app-4711", "").tokens
		tokens.http.Transport = h
		ctx, cancel := context.WithCancel(t.Context())
		first := make(chan error, 1)
		second := make(chan error, 1)
		go func() { _, err := tokens.currentToken(ctx); first <- err }()
		synctest.Wait()
		go func() { _, err := tokens.currentToken(t.Context()); second <- err }()
		synctest.Wait()
		h.setHanging(false)
		cancel()
		require.ErrorIs(t, <-first, context.Canceled)
		require.NoError(t, <-second)
		require.Equal(t, 2, h.requests)
	})
}

// A token that the source rejects is replaced early, but at most once per tokenRetryInterval.
func TestRejectedTokenIsReplacedEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hangingEndpoint{}
		tokens := oauthConfig(t, "https://idp:1", "app-4711", "").tokens
		tokens.http.Transport = h
		session := func(challenge string) string {
			s, first, err := tokens.Authenticate(t.Context(), "source:9092")
			require.NoError(t, err)
			done, next, err := s.Challenge([]byte(challenge))
			require.NoError(t, err)
			require.Equal(t, challenge == "", done)
			require.Equal(t, challenge != "", string(next) == "\x01", "the client must acknowledge an error challenge")
			_, token, _ := strings.Cut(string(first), "Bearer ")
			token, _, _ = strings.Cut(token, "\x01")
			return token
		}
		require.Equal(t, "token-1", session(""))
		time.Sleep(time.Minute)
		require.Equal(t, "token-1", session(`{"status":"invalid_token"}`))
		require.Equal(t, "token-2", session(`{"status":"invalid_token"}`))
		require.Equal(t, "token-2", session(`{"status":"invalid_token"}`),
			"a token that was just issued is not replaced")
		time.Sleep(tokenRetryInterval)
		require.Equal(t, "token-3", session(""))
		require.Equal(t, "token-3", session(""))
		require.Equal(t, 3, h.requests)
	})
}

// Malformed responses produce short errors that do not quote the body, and leak no connections.
func TestMalformedTokenResponsesProduceRedactedErrors(t *testing.T) {
	e := &endpoint{}
	server := httptest.NewServer(e)
	defer server.Close()
	tokens := oauthConfig(t, server.URL, "app-4711", "").tokens
	page := "<html><body>please log in as app with app-4711</body></html>"
	html := func(status int) func(http.ResponseWriter) {
		return func(w http.ResponseWriter) {
			w.Header().Set("Content-Type", "text/html")
			w.WriteHeader(status)
			fmt.Fprint(w, page)
		}
	}
	json := func(text string) func(http.ResponseWriter) {
		return func(w http.ResponseWriter) { fmt.Fprint(w, text) }
	}
	huge := func(w http.ResponseWriter) {
		fmt.Fprint(w, `{"access_token":"`)
		for range 64 {
			if _, err := w.Write(bytes.Repeat([]byte("a"), 1<<20)); err != nil {
				return // The client stopped reading.
			}
		}
		fmt.Fprint(w, `","token_type":"Bearer","expires_in":600}`)
	}
	for _, row := range []struct {
		name    string
		respond func(http.ResponseWriter)
		want    string // expected error text; empty for success
	}{
		{"HTML page", html(200), "not a token"},
		{"HTML error page", html(500), "HTTP status 500"},
		{"proxy error page", html(502), "HTTP status 502"},
		{"forbidden", html(403), "HTTP status 403"},
		{"empty", json(""), "not a token"},
		{"null", json("null"), "not a token"},
		{"token is not a string", json(`{"access_token":17}`), "not a token"},
		{"empty token", json(`{"access_token":"","token_type":"Bearer"}`), "not a token"},
		{"huge", huge, "not a token"},
		{"truncated body", func(w http.ResponseWriter) {
			w.Header().Set("Content-Length", "1000")
			fmt.Fprint(w, `{"access_token":"app-4711`)
		}, "not a token"},
		{"lifetime is a string", json(`{"access_token":"x","token_type":"Bearer","expires_in":"600"}`), ""},
		{"no lifetime", json(`{"access_token":"x","token_type":"Bearer"}`), ""},
		{"zero lifetime", json(`{"access_token":"x","token_type":"Bearer","expires_in":0}`), ""},
		{"negative lifetime", json(`{"access_token":"x","token_type":"Bearer","expires_in":-5}`), ""},
		{"lifetime overflows", json(`{"access_token":"x","token_type":"Bearer","expires_in":1e30}`), "not a token"},
	} {
		e.setResponder(row.respond)
		tokens.cached = nil
		for range 3 {
			auth, err := tokens.currentToken(t.Context())
			if row.want == "" {
				require.NoError(t, err, row.name)
				require.Equal(t, "x", auth.Token, row.name)
				continue
			}
			require.ErrorContains(t, err, row.want, row.name)
			require.NotContains(t, err.Error(), "-4711", row.name)
			require.NotContains(t, err.Error(), "html", row.name)
			require.Less(t, len(err.Error()), 200, row.name)
		}
	}
	e.setResponder(nil)
	tokens.cached = nil
	_, err := tokens.currentToken(t.Context())
	require.NoError(t, err)
	server.CloseClientConnections()
	// The limit is below the 90 s after which net/http closes an idle connection by itself.
	testkit.AwaitWithin(t, time.Minute, "the connections to the endpoint to close", func() error {
		stacks := make([]byte, 1<<20)
		if left := strings.Count(string(stacks[:runtime.Stack(stacks, true)]), "http.(*persistConn)"); left > 0 {
			return fmt.Errorf("%d are still open", left)
		}
		return nil
	})
}
