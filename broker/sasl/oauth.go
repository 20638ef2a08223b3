package sasl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// OAuth configures token validation.
type OAuth struct {
	Keys      *KeySet
	Issuer    string        // sasl.oauthbearer.expected.issuer; empty accepts any
	Audience  []string      // sasl.oauthbearer.expected.audience; one must match, empty accepts any
	UserClaim string        // sasl.oauthbearer.sub.claim.name; empty means "sub"
	ClockSkew time.Duration // sasl.oauthbearer.clock.skew.seconds
	Now       func() time.Time
}

// signatures lists the accepted signature algorithms. All are asymmetric, because with HMAC anyone
// who can read the key set could forge tokens.
var signatures = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384,
	jose.ES512, jose.EdDSA,
}

// NewOAuthBearer returns the OAUTHBEARER mechanism (RFC 7628, KIP-255) for signed JWTs.
func NewOAuthBearer(o OAuth) Mechanism {
	o.UserClaim = cmp.Or(o.UserClaim, "sub")
	return &oauthMechanism{o}
}

type oauthMechanism struct{ OAuth }

// Name implements Mechanism.
func (*oauthMechanism) Name() string { return OAuthBearer }

// Start begins an exchange.
func (m *oauthMechanism) Start() Exchange { return &oauthExchange{m: m} }

type oauthExchange struct {
	m       *oauthMechanism
	refused error
	who     Identity
}

// invalidToken is the error challenge for a rejected token (RFC 7628, section 3.2.2).
// Authentication fails once the client acknowledges it.
const invalidToken = `{"status":"invalid_token"}` //nolint:gosec // an error response, not a credential

// Next validates the token. The client never learns why a token was rejected.
func (e *oauthExchange) Next(ctx context.Context, message []byte) ([]byte, bool, error) {
	if e.refused != nil {
		return nil, false, invalidCredentialsError(OAuthBearer)
	}
	authzID, token, ok := parseBearerMessage(message)
	if !ok {
		return nil, false, malformedMessageError(OAuthBearer)
	}
	who, err := e.m.validateToken(ctx, token)
	if err == nil && authzID != "" && authzID != who.User {
		err = errors.New("authorization id differs from the token's user")
	}
	e.who = who
	if err != nil {
		e.refused = err
		return []byte(invalidToken), false, nil //nolint:nilerr // the next step fails, and Claim reports the cause
	}
	return []byte{}, true, nil
}

// Claim returns the token's user name if its signature was valid, and why the token was rejected.
func (e *oauthExchange) Claim() (string, error) { return e.who.User, e.refused }

// Identity returns the user and the token's expiry time.
func (e *oauthExchange) Identity() Identity { return e.who }

// parseBearerMessage extracts the authorization ID and the token from the client's message:
//
//	n,a=id,^Aauth=Bearer token^Akey=value^A^A
func parseBearerMessage(message []byte) (authzID, token string, ok bool) {
	header, rest, ok := bytes.Cut(message, []byte{1})
	parts := strings.Split(string(header), ",")
	hasValidHeader := ok && len(parts) == 3 && parts[0] == "n" && parts[2] == ""
	if !hasValidHeader || !bytes.HasSuffix(rest, []byte{1, 1}) {
		return "", "", false
	}
	if parts[1] != "" && !strings.HasPrefix(parts[1], "a=") {
		return "", "", false
	}
	for pair := range bytes.SplitSeq(rest[:len(rest)-2], []byte{1}) {
		key, value, ok := strings.Cut(string(pair), "=")
		if !ok {
			return "", "", false
		}
		if key != "auth" {
			continue // ignore SASL extensions (KIP-342)
		}
		scheme, t, ok := strings.Cut(value, " ")
		if !ok || token != "" || !strings.EqualFold(scheme, "bearer") {
			return "", "", false
		}
		token = strings.TrimSpace(t)
	}
	return strings.TrimPrefix(parts[1], "a="), token, token != ""
}

// expiryYearMax is the latest accepted year in an exp claim.
const expiryYearMax = 9999

// validateToken validates a token and returns its identity. Errors are logged, so they must not contain
// any part of the token.
func (m *oauthMechanism) validateToken(ctx context.Context, token string) (Identity, error) {
	parsed, err := jwt.ParseSigned(token, signatures)
	if err != nil || len(parsed.Headers) != 1 {
		return Identity{}, errors.New("token is not a JWT with an asymmetric signature")
	}
	var claims jwt.Claims
	var all map[string]any
	verified := false
	keys, err := m.Keys.findKeys(ctx, parsed.Headers[0].KeyID)
	if err != nil {
		return Identity{}, err
	}
	for _, key := range keys {
		isSigningKey := (key.Use == "" || key.Use == "sig") && key.IsPublic()
		fitsAlgorithm := key.Algorithm == "" || key.Algorithm == parsed.Headers[0].Algorithm
		if isSigningKey && fitsAlgorithm && parsed.Claims(key.Key, &claims, &all) == nil {
			verified = true
			break
		}
	}
	if !verified {
		return Identity{}, errors.New("token signature matches no key in the key set")
	}
	// A later expiry could overflow time calculations.
	if claims.Expiry == nil || claims.Expiry.Time().Year() > expiryYearMax {
		return Identity{}, errors.New("token's exp claim is missing or out of range")
	}
	user, _ := all[m.UserClaim].(string)
	expected := jwt.Expected{Issuer: m.Issuer, AnyAudience: m.Audience, Time: m.Now()}
	if err := claims.ValidateWithLeeway(expected, m.ClockSkew); err != nil {
		return Identity{User: user}, err
	}
	if user == "" {
		return Identity{}, fmt.Errorf("token has no user in claim %s", m.UserClaim)
	}
	return Identity{User: user, Expires: claims.Expiry.Time().Add(m.ClockSkew)}, nil
}
