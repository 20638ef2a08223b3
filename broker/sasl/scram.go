package sasl

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"fmt"
	"slices"
	"strings"

	"github.com/xdg-go/scram"

	"kagami/messages"
)

// ScramUsers is the credential store of one SCRAM mechanism. It must be safe for concurrent use.
type ScramUsers interface {
	// Credential returns a user's credential, if there is one.
	Credential(user string) (messages.ScramCredential, bool)
	// Credentials returns all credentials, in the same order on every node. Callers must not
	// modify them.
	Credentials() []messages.ScramCredential
}

type scramMechanism struct {
	mechanism messages.ScramMechanism
	users     ScramUsers
	server    *scram.Server
	secret    [32]byte // seeds the fake salts for unknown users while no user has a credential
}

// NewScram returns the SCRAM-SHA-256 or SCRAM-SHA-512 mechanism (RFC 5802, RFC 7677).
func NewScram(mechanism messages.ScramMechanism, users ScramUsers) (Mechanism, error) {
	m := &scramMechanism{mechanism: mechanism, users: users}
	if _, err := rand.Read(m.secret[:]); err != nil {
		return nil, fmt.Errorf("random bytes for %s: %w", mechanism, err)
	}
	var hash scram.HashGeneratorFcn
	switch mechanism {
	case messages.ScramSHA256:
		hash = scram.SHA256
	case messages.ScramSHA512:
		hash = scram.SHA512
	default:
		return nil, fmt.Errorf("unknown SCRAM mechanism %s", mechanism)
	}
	var err error
	if m.server, err = hash.NewServer(m.credentials); err != nil {
		return nil, fmt.Errorf("create %s server: %w", mechanism, err)
	}
	return m, nil
}

// credentials returns a user's credential. Unknown users get a decoy that no password matches,
// which prevents user enumeration.
func (m *scramMechanism) credentials(user string) (scram.StoredCredentials, error) {
	c, ok := m.users.Credential(user)
	if !ok {
		c = m.decoyCredential(user)
	}
	return scram.StoredCredentials{
		KeyFactors: scram.KeyFactors{Salt: string(c.Salt), Iters: int(c.Iterations)},
		StoredKey:  c.StoredKey, ServerKey: c.ServerKey,
	}, nil
}

// visibleParams holds the properties of a credential that an unauthenticated client can observe.
type visibleParams struct {
	salt       int // length in bytes
	text       bool
	iterations int32
}

func visibleParamsOf(c messages.ScramCredential) visibleParams {
	other := func(r rune) bool { return !strings.ContainsRune(saltText, r) }
	return visibleParams{
		salt:       len(c.Salt),
		text:       strings.IndexFunc(string(c.Salt), other) < 0,
		iterations: c.Iterations,
	}
}

// saltText is the alphabet of the salts that Kafka's Java tools generate.
const saltText = "0123456789abcdefghijklmnopqrstuvwxyz"

// decoyCredential returns a fake credential for an unknown user, with the salt format and iteration
// count of a real credential. The salt is derived from the user name and a stored server key, so
// that, like a real salt, it is the same on all nodes and across restarts.
func (m *scramMechanism) decoyCredential(user string) messages.ScramCredential {
	secret := m.secret[:]
	shapes := []visibleParams(nil)
	for i, c := range m.users.Credentials() {
		if i == 0 {
			secret = c.ServerKey
		}
		if s := visibleParamsOf(c); !slices.Contains(shapes, s) {
			shapes = append(shapes, s)
		}
	}
	if len(shapes) == 0 {
		shapes = []visibleParams{{salt: sha256.Size, iterations: messages.ScramIterationsMin}}
	}
	slices.SortFunc(shapes, func(a, b visibleParams) int {
		return cmp.Or(cmp.Compare(a.iterations, b.iterations), cmp.Compare(a.salt, b.salt),
			strings.Compare(fmt.Sprint(a.text), fmt.Sprint(b.text)))
	})
	var salt []byte
	mac := hmac.New(sha512.New, secret)
	mac.Write([]byte("salt of " + user))
	sum := mac.Sum(nil)
	chosen := shapes[int(sum[0])%len(shapes)]
	for len(salt) < chosen.salt {
		mac.Reset()
		mac.Write(sum)
		sum = mac.Sum(nil)
		salt = append(salt, sum...)
	}
	salt = salt[:chosen.salt]
	for i := range salt {
		if chosen.text {
			salt[i] = saltText[int(salt[i])%len(saltText)]
		}
	}
	none := make([]byte, m.mechanism.KeySize())
	return messages.ScramCredential{Salt: salt, StoredKey: none, ServerKey: none, Iterations: chosen.iterations}
}

// Name implements Mechanism.
func (m *scramMechanism) Name() string { return m.mechanism.String() }

// Start begins an exchange.
func (m *scramMechanism) Start() Exchange {
	return &scramExchange{mechanism: m, conversation: m.server.NewConversation()}
}

type scramExchange struct {
	mechanism    *scramMechanism
	conversation *scram.ServerConversation
	begun        bool
	sent         string // combined client and server nonce
}

// repeatsClientNonce reports whether the final message repeats the client nonce before the combined
// nonce. Kafka 3 accepted such a message, but Kafka 4 and Kagami require exactly the combined nonce
// (CVE-2024-56128).
func (e *scramExchange) repeatsClientNonce(final string) bool {
	_, rest, _ := strings.Cut(final, ",r=")
	nonce, _, _ := strings.Cut(rest, ",")
	again, ok := strings.CutSuffix(nonce, e.sent)
	return ok && e.sent != "" && again != "" && strings.HasPrefix(e.sent, again)
}

// Next processes the client-first and then the client-final message.
func (e *scramExchange) Next(_ context.Context, token []byte) ([]byte, bool, error) {
	if !e.begun {
		e.begun = true
		if strings.Contains(string(token), ",tokenauth=true") {
			return nil, false, fmt.Errorf("%w: delegation tokens are not supported", ErrAuthenticationFailed)
		}
	}
	response, err := e.conversation.Step(string(token))
	if err == nil && !e.conversation.Done() {
		e.sent, _, _ = strings.Cut(strings.TrimPrefix(response, "r="), ",")
	}
	authzID := e.conversation.AuthzID()
	switch {
	case err != nil && e.repeatsClientNonce(string(token)):
		return nil, false, fmt.Errorf("%w: the client repeated its nonce, a bug in librdkafka before 2.6.1 that "+
			"Kafka 4 also rejects; upgrade the client library", ErrAuthenticationFailed)
	case err != nil:
		return nil, false, invalidCredentialsError(e.mechanism.Name())
	case authzID != "" && authzID != e.conversation.Username():
		return nil, false, fmt.Errorf("%w: Client requested an authorization id that is different from username",
			ErrAuthenticationFailed)
	case e.conversation.Done() && !e.conversation.Valid():
		return nil, false, invalidCredentialsError(e.mechanism.Name())
	case e.conversation.Done():
		// Look up the user again, in case it was deleted during the exchange.
		if _, ok := e.mechanism.users.Credential(e.conversation.Username()); !ok {
			return nil, false, invalidCredentialsError(e.mechanism.Name())
		}
	}
	return []byte(response), e.conversation.Done(), nil
}

// Identity implements Exchange.
func (e *scramExchange) Identity() Identity { return Identity{User: e.conversation.Username()} }

// Claim returns the user name that the client sent, even if authentication failed.
func (e *scramExchange) Claim() (string, error) { return e.conversation.Username(), nil }

// NewCredential derives a SCRAM credential from a password and a random salt.
func NewCredential(m messages.ScramMechanism, user, password string, iterations int) (messages.ScramCredential, error) {
	salt := make([]byte, sha256.Size)
	if _, err := rand.Read(salt); err != nil {
		return messages.ScramCredential{}, fmt.Errorf("random bytes for a salt: %w", err)
	}
	hash := scram.SHA256
	if m == messages.ScramSHA512 {
		hash = scram.SHA512
	}
	client, err := hash.NewClientUnprepped(user, password, "") // Kafka's tools do not apply SASLprep
	if err != nil {
		return messages.ScramCredential{}, fmt.Errorf("derive SCRAM credential: %w", err)
	}
	stored, err := client.GetStoredCredentialsWithError(scram.KeyFactors{Salt: string(salt), Iters: iterations})
	if err != nil {
		return messages.ScramCredential{}, fmt.Errorf("derive SCRAM credential: %w", err)
	}
	return messages.ScramCredential{
		Salt:       salt,
		StoredKey:  stored.StoredKey,
		ServerKey:  stored.ServerKey,
		Iterations: int32(iterations),
	}, nil
}
