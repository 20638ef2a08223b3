package sasl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"go.uber.org/zap"
)

const (
	keySetBytesMax = 1 << 20
	keySetTimeout  = 10 * time.Second
	// keySetRedirects is the maximum number of HTTP redirects to follow.
	keySetRedirects = 3
	// keySetRetry is the minimum time between loads, so that clients cannot force reloads with
	// unknown key IDs.
	keySetRetry = 10 * time.Second
)

// KeySet caches the public keys that verify tokens (JWKS). It loads them on first use, and again
// when they are stale or a key ID is unknown. If loading fails, the cached keys stay in use. A
// caller whose key is cached never waits for a load that another caller started.
type KeySet struct {
	url     *url.URL
	refresh time.Duration
	now     func() time.Time
	log     *zap.Logger
	client  *http.Client

	mu          sync.Mutex
	set         jose.JSONWebKeySet
	lastAttempt time.Time // end of the last load, successful or not
	lastSuccess time.Time
	loading     chan struct{} // non-nil during a load, and closed when it ends
}

// NewKeySet returns a key set that is loaded on first use from a file:// or https:// URL, and
// reloaded once it is older than the refresh interval. http:// is allowed only for loopback hosts.
func NewKeySet(address string, refresh time.Duration, now func() time.Time, log *zap.Logger) (*KeySet, error) {
	u, err := url.Parse(address)
	if err != nil {
		return nil, fmt.Errorf("invalid URL %q: %w", address, err)
	}
	isLocalFile := u.Scheme == "file" && u.Host == "" && u.Path != ""
	if !isSecureURL(u) && !isLocalFile {
		return nil, fmt.Errorf("%q is neither file:///path nor https://host/path", address)
	}
	client := &http.Client{Timeout: keySetTimeout, CheckRedirect: func(to *http.Request, via []*http.Request) error {
		if !isSecureURL(to.URL) || to.URL.Scheme != u.Scheme || len(via) > keySetRedirects {
			return fmt.Errorf("refusing to follow redirect to %s", to.URL.Redacted())
		}
		return nil
	}}
	return &KeySet{url: u, refresh: refresh, now: now, log: log, client: client}, nil
}

// CheckFile validates a file-based key set. It does not check HTTP endpoints, which may start
// later than this node.
func (k *KeySet) CheckFile() error {
	if k.url.Scheme != "file" {
		return nil
	}
	b, err := readFile(k.url.Path)
	if err == nil {
		_, err = k.decode(b)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", k.url.Path, err)
	}
	return nil
}

// isSecureURL reports whether u uses HTTPS, or HTTP to a loopback host, so that its responses
// cannot be tampered with in transit.
func isSecureURL(u *url.URL) bool {
	ip := net.ParseIP(u.Hostname())
	local := u.Hostname() == "localhost" || (ip != nil && ip.IsLoopback())
	isHTTPS := u.Scheme == "https" && u.Host != ""
	isLocalHTTP := u.Scheme == "http" && local
	return isHTTPS || isLocalHTTP
}

// findKeys returns the keys with the given ID, or all keys if id is empty. It first reloads the key
// set if the ID is unknown or the set is older than the refresh interval, but at most once per
// keySetRetry.
func (k *KeySet) findKeys(ctx context.Context, id string) ([]jose.JSONWebKey, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	missing := k.lastSuccess.IsZero() || (id != "" && len(k.set.Key(id)) == 0)
	now := k.now()
	needsLoad := missing || now.Sub(k.lastSuccess) >= k.refresh
	mayRetry := k.lastAttempt.IsZero() || now.Sub(k.lastAttempt) >= keySetRetry
	switch {
	case k.loading != nil && missing:
		done := k.loading
		k.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
		}
		k.mu.Lock()
	case k.loading == nil && needsLoad && mayRetry:
		k.loadLocked(ctx)
	}
	if k.lastSuccess.IsZero() {
		return nil, errors.New("the key set has not been loaded yet")
	}
	if id == "" {
		return k.set.Keys, nil
	}
	return k.set.Key(id), nil
}

// loadLocked reloads the keys. It releases k.mu during I/O, so that other callers can use the
// cached keys.
func (k *KeySet) loadLocked(ctx context.Context) {
	k.loading = make(chan struct{})
	defer func() {
		close(k.loading)
		k.loading = nil
	}()
	k.mu.Unlock()
	set, err := k.fetch(ctx)
	k.mu.Lock()
	k.lastAttempt = k.now()
	if err != nil {
		k.log.Error("cannot load the OAuth key set; any previously loaded keys stay in use",
			zap.String("address", k.url.Redacted()), zap.Error(err))
		return
	}
	k.set = set
	k.lastSuccess = k.lastAttempt
}

func (k *KeySet) fetch(ctx context.Context) (jose.JSONWebKeySet, error) {
	b, err := k.readDocument(ctx)
	if err != nil {
		return jose.JSONWebKeySet{}, err
	}
	return k.decode(b)
}

// decode parses a JWKS document, skipping unsupported and invalid keys (RFC 7517, section 5).
func (k *KeySet) decode(b []byte) (set jose.JSONWebKeySet, err error) {
	var raw struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(b, &raw); err != nil {
		return set, fmt.Errorf("decode key set: %w", err)
	}
	for _, text := range raw.Keys {
		var key jose.JSONWebKey
		if err := json.Unmarshal(text, &key); err != nil {
			k.log.Debug("skipping unusable key in OAuth key set", zap.Error(err))
			continue
		}
		if key.Valid() {
			set.Keys = append(set.Keys, key)
		}
	}
	if len(set.Keys) == 0 {
		return set, errors.New("key set has no usable keys")
	}
	return set, nil
}

func (k *KeySet) readDocument(ctx context.Context) ([]byte, error) {
	if k.url.Scheme == "file" {
		return readFile(k.url.Path)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, k.url.String(), nil)
	if err != nil {
		return nil, err
	}
	resp, err := k.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("HTTP status %s", resp.Status)
	}
	return io.ReadAll(io.LimitReader(resp.Body, keySetBytesMax))
}

// readFile reads at most keySetBytesMax bytes.
func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	return io.ReadAll(io.LimitReader(f, keySetBytesMax))
}
