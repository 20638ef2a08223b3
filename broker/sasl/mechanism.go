package sasl

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Names of mechanisms.
const (
	Plain       = "PLAIN"
	ScramSHA256 = "SCRAM-SHA-256"
	ScramSHA512 = "SCRAM-SHA-512"
	OAuthBearer = "OAUTHBEARER"
)

// ErrAuthenticationFailed means that the credentials are wrong or malformed. Its message is sent
// to the client.
//
//nolint:staticcheck // capitalized to match Kafka's message
var ErrAuthenticationFailed = errors.New("Authentication failed")

// Mechanism is a SASL mechanism. It is safe for concurrent use.
type Mechanism interface {
	Name() string
	Start() Exchange
}

// Exchange is one authentication in progress.
type Exchange interface {
	// Next processes a client token and returns the server's response. done reports that
	// authentication has succeeded. An error ends the exchange, and wraps ErrAuthenticationFailed
	// unless it is a server error.
	Next(ctx context.Context, token []byte) (response []byte, done bool, err error)
	// Identity returns the authenticated user once Next has reported done.
	Identity() Identity
	// Claim returns details for logging a failure: the user name that the client claimed, if
	// known, and any cause that was hidden from the client.
	Claim() (user string, why error)
}

// Identity is an authenticated user.
type Identity struct {
	User    string
	Expires time.Time // when the credentials expire; zero means never
}

// invalidCredentialsError returns Kafka's generic error for wrong credentials.
func invalidCredentialsError(mechanism string) error {
	return fmt.Errorf("%w during authentication due to invalid credentials with SASL mechanism %s",
		ErrAuthenticationFailed, mechanism)
}

func malformedMessageError(mechanism string) error {
	return fmt.Errorf("%w: malformed %s message", ErrAuthenticationFailed, mechanism)
}
