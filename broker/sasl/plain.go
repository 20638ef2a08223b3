package sasl

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"unicode/utf8"
)

// plainMechanism stores password hashes, whose fixed length allows constant-time comparison.
type plainMechanism struct {
	users map[string][sha256.Size]byte
}

// NewPlain returns the PLAIN mechanism for a map of user names to passwords.
func NewPlain(users map[string]string) Mechanism {
	m := &plainMechanism{users: make(map[string][sha256.Size]byte, len(users))}
	for user, password := range users {
		m.users[user] = sha256.Sum256([]byte(password))
	}
	return m
}

// Name implements Mechanism.
func (*plainMechanism) Name() string { return Plain }

// Start begins an exchange.
func (m *plainMechanism) Start() Exchange { return &plainExchange{users: m.users} }

type plainExchange struct {
	users map[string][sha256.Size]byte
	user  string
	claim string
}

// Next checks the single PLAIN token: authorization ID, user and password, separated by NUL (RFC
// 4616).
func (e *plainExchange) Next(_ context.Context, token []byte) ([]byte, bool, error) {
	parts := bytes.Split(token, []byte{0})
	if len(parts) != 3 || !utf8.Valid(token) || len(parts[1]) == 0 || len(parts[2]) == 0 {
		return nil, false, malformedMessageError(Plain)
	}
	authzID := string(parts[0])
	user := string(parts[1])
	password := sha256.Sum256(parts[2])
	e.claim = user
	want, known := e.users[user] // compare even for unknown users, so that timing reveals nothing
	same := subtle.ConstantTimeCompare(want[:], password[:]) == 1
	switch {
	case !known || !same:
		return nil, false, fmt.Errorf("%w: Invalid username or password", ErrAuthenticationFailed)
	case authzID != "" && authzID != user:
		return nil, false, fmt.Errorf("%w: Client requested an authorization id that is different from username",
			ErrAuthenticationFailed)
	}
	e.user = user
	return []byte{}, true, nil
}

// Identity implements Exchange.
func (e *plainExchange) Identity() Identity { return Identity{User: e.user} }

// Claim returns the user name that the client sent, even if authentication failed.
func (e *plainExchange) Claim() (string, error) { return e.claim, nil }
