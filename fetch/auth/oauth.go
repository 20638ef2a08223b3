package auth

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"kagami/internal/clock"
)

const (
	// tokenTimeout bounds one request to a token endpoint.
	tokenTimeout = 10 * time.Second
	// tokenRefreshTenths is the fraction of a token's lifetime, in tenths, after which it is
	// refreshed. It matches the default of Kafka's sasl.login.refresh.window.factor.
	tokenRefreshTenths = 8
	// tokenRetryInterval is the minimum time between attempts to replace an unexpired token, after
	// a refresh has failed or the broker has rejected the token.
	tokenRetryInterval = 10 * time.Second
)

// tokenSource implements SASL/OAUTHBEARER with the client credentials grant (RFC 6749, section
// 4.4). It caches one token for all connections of a mirror. A token without an expiry time is not
// cached.
type tokenSource struct {
	credentials clientcredentials.Config
	extensions  map[string]string
	http        *http.Client
	clock       clock.Clock

	// lock guards the fields below. It is a channel, so that waiting for it can be cancelled. Receive
	// from it to lock, and send to it to unlock.
	lock        chan struct{}
	cached      *oauth2.Token
	renewAt     time.Time
	requestedAt time.Time
	lastErr     error // error of the most recent failed request

	failed   atomic.Int64           // number of failed token requests
	rejected atomic.Pointer[string] // the token that the broker last rejected, or nil
}

// TokenError means that the token endpoint did not return a token. It includes neither the
// credentials nor the response body.
type TokenError struct {
	Endpoint string
	Refused  bool // the endpoint rejected the credentials
	Reason   string
	Err      error // network error; nil if the endpoint responded
}

// Error returns the endpoint and the reason.
func (e *TokenError) Error() string {
	return fmt.Sprintf("%s %s: %s", keyTokenEndpoint, e.Endpoint, e.Reason)
}

// Unwrap returns the network error, if any.
func (e *TokenError) Unwrap() error { return e.Err }

// parseEndpoint validates the token endpoint URL, which may be empty.
func parseEndpoint(text string) (string, error) {
	text = strings.TrimSpace(text)
	if text == "" {
		return "", nil
	}
	u, err := url.Parse(text)
	hasHost := err == nil && u.Host != "" && u.Hostname() != ""
	switch {
	case !hasHost || (u.Scheme != "https" && u.Scheme != "http"):
		// Omit err: it quotes the URL, which may contain a password.
		return "", invalidConfigError(keyTokenEndpoint, "must have the form https://host[:port]/path")
	case u.User != nil:
		return "", invalidConfigError(keyTokenEndpoint,
			"must not contain credentials: set clientId and clientSecret in %s", keyJAAS)
	}
	return text, nil
}

var extensionName = regexp.MustCompile(`^[A-Za-z]+$`)

// parseOAuth reads the same JAAS options as Kafka's clients: clientId, clientSecret, scope,
// extension_NAME, and ssl.* for the connection to the token endpoint.
func (c *Config) parseOAuth(endpoint string, options map[string]string) []error {
	var errs []error
	if endpoint == "" {
		errs = append(errs, invalidConfigError(keyTokenEndpoint, "is required with OAUTHBEARER"))
	}
	if options["clientId"] == "" || options["clientSecret"] == "" {
		errs = append(errs, invalidConfigError(keyJAAS, "clientId and clientSecret are required with OAUTHBEARER"))
	}
	settings, tlsErrs := parseTLS(options)
	for _, err := range tlsErrs {
		errs = append(errs, fmt.Errorf("%s, for the token endpoint: %w", keyJAAS, err))
	}
	extensions := map[string]string{}
	for key, value := range options {
		name, is := strings.CutPrefix(key, "extension_")
		if !is {
			continue
		}
		isUnprintable := func(r rune) bool {
			return (r < ' ' && r != '\t') || r > '~'
		}
		if !extensionName.MatchString(name) || name == "auth" || strings.ContainsFunc(value, isUnprintable) {
			errs = append(errs, invalidConfigError(keyJAAS,
				"an extension name must consist of letters and must not be \"auth\", "+
					"and its value must be printable ASCII"))
			continue
		}
		extensions[name] = value
	}
	c.User = options["clientId"]
	c.tokens = newTokenSource(clientcredentials.Config{
		ClientID: options["clientId"], ClientSecret: options["clientSecret"], TokenURL: endpoint,
		Scopes: strings.Fields(options["scope"]), AuthStyle: oauth2.AuthStyleInHeader,
	}, settings, extensions)
	return errs
}

func newTokenSource(
	credentials clientcredentials.Config, settings *tlsSettings, extensions map[string]string,
) *tokenSource {
	secure := Config{tls: settings}
	t := &tokenSource{
		credentials: credentials,
		extensions:  extensions,
		clock:       clock.Wall{},
		lock:        make(chan struct{}, 1),
	}
	t.lock <- struct{}{}
	t.http = &http.Client{
		Timeout: tokenTimeout,
		// Following a redirect could send the credentials to another host.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DisableKeepAlives: true, // Token requests are too rare to keep a connection open.
			DialContext:       Config{}.Dial,
			DialTLSContext:    secure.Dial,
		},
	}
	return t
}

// currentToken returns the token for a new SASL session, refreshing it if necessary. If a token
// request fails, the callers that were waiting for it do not send their own. An unresponsive
// endpoint therefore costs one timeout in total rather than one per caller.
func (t *tokenSource) currentToken(ctx context.Context) (oauth.Auth, error) {
	before := t.failed.Load()
	select {
	case <-t.lock:
		defer func() { t.lock <- struct{}{} }()
	case <-ctx.Done():
		return oauth.Auth{}, context.Cause(ctx)
	}
	now := t.clock.Now()
	refused := t.rejected.Swap(nil)
	cachedIsRefused := refused != nil && t.cached != nil && t.cached.AccessToken == *refused
	if cachedIsRefused && now.Sub(t.requestedAt) >= tokenRetryInterval {
		t.cached = nil
	}
	switch valid := t.cached != nil && now.Before(t.cached.Expiry); {
	case valid && (now.Before(t.renewAt) || t.failed.Load() != before):
		return oauth.Auth{Token: t.cached.AccessToken, Extensions: t.extensions}, nil
	case t.failed.Load() != before:
		return oauth.Auth{}, t.lastErr
	}
	t.requestedAt = now
	next, err := t.credentials.Token(context.WithValue(ctx, oauth2.HTTPClient, t.http))
	now = t.clock.Now()
	if err != nil {
		// Callers that are waiting for the lock give up when t.failed increases. So do not count a
		// failure that was caused by the cancellation of this caller's context.
		t.lastErr = t.redactError(err)
		if ctx.Err() == nil {
			t.failed.Add(1)
		}
	}
	switch {
	case err == nil && next.Expiry.IsZero():
		return oauth.Auth{Token: next.AccessToken, Extensions: t.extensions}, nil
	case err == nil:
		t.cached = next
		t.renewAt = now.Add(next.Expiry.Sub(now) * tokenRefreshTenths / 10)
	case t.cached == nil || !now.Before(t.cached.Expiry):
		return oauth.Auth{}, t.lastErr
	default:
		// The refresh failed, but the cached token has not expired. Keep using it and retry later.
		t.renewAt = now.Add(tokenRetryInterval)
	}
	return oauth.Auth{Token: t.cached.AccessToken, Extensions: t.extensions}, nil
}

// CheckToken returns a [*TokenError] if a login needs a token, and none can be had before ctx ends.
func (c Config) CheckToken(ctx context.Context) error {
	if c.tokens == nil {
		return nil
	}
	_, err := c.tokens.currentToken(ctx)
	if err != nil && ctx.Err() != nil {
		return &TokenError{Endpoint: c.tokens.credentials.TokenURL, Reason: "no response"}
	}
	return err
}

// Name implements sasl.Mechanism.
func (t *tokenSource) Name() string { return "OAUTHBEARER" }

// Authenticate implements sasl.Mechanism.
func (t *tokenSource) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	auth, err := t.currentToken(ctx)
	if err != nil {
		return nil, nil, err
	}
	session, first, err := auth.AsMechanism().Authenticate(ctx, host)
	if err != nil {
		return nil, nil, err
	}
	return &tokenSession{Session: session, tokens: t, token: auth.Token}, first, nil
}

// tokenSession records when the broker rejects a token, so that the token is replaced early. The
// token may have been signed with a key that the broker no longer trusts.
type tokenSession struct {
	sasl.Session
	tokens *tokenSource
	token  string
}

// Challenge implements sasl.Session. A non-empty challenge means that the broker rejected the
// token (RFC 7628, section 3.2.2).
func (s *tokenSession) Challenge(resp []byte) (bool, []byte, error) {
	if len(resp) > 0 {
		s.tokens.rejected.Store(&s.token)
	}
	return s.Session.Challenge(resp)
}

var errorCodePattern = regexp.MustCompile(`^[a-z_]{1,40}$`)

// redactError converts err to a TokenError. From the endpoint's response, which may echo secrets,
// it keeps only the HTTP status and the error code (RFC 6749, section 5.2).
func (t *tokenSource) redactError(err error) error {
	out := &TokenError{Endpoint: t.credentials.TokenURL, Reason: "the response is not a token"}
	if refused, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		out.Reason = fmt.Sprintf("no token, HTTP status %d", refused.Response.StatusCode)
		if errorCodePattern.MatchString(refused.ErrorCode) {
			out.Reason += ", " + refused.ErrorCode
		}
		out.Refused = refused.Response.StatusCode/100 == 4 || refused.ErrorCode != ""
		return out
	}
	if network, ok := errors.AsType[*url.Error](err); ok {
		out.Reason = network.Err.Error()
		out.Err = network.Err
		if network.Timeout() {
			out.Reason = fmt.Sprintf("no response within %s", tokenTimeout)
		}
	}
	return out
}
