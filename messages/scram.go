package messages

import (
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
)

// ScramMechanism is a SCRAM mechanism. The values are Kafka's.
type ScramMechanism int8

// Supported SCRAM mechanisms.
const (
	ScramSHA256 ScramMechanism = 1
	ScramSHA512 ScramMechanism = 2
)

// Limits on the SCRAM iteration count, as in Kafka.
const (
	ScramIterationsMin = 4096
	ScramIterationsMax = 16384
)

// String returns the name of the mechanism.
func (m ScramMechanism) String() string {
	switch m {
	case ScramSHA256:
		return "SCRAM-SHA-256"
	case ScramSHA512:
		return "SCRAM-SHA-512"
	default:
		return fmt.Sprintf("ScramMechanism(%d)", int8(m))
	}
}

// KeySize returns the key length in bytes, or 0 for an unknown mechanism.
func (m ScramMechanism) KeySize() int {
	switch m {
	case ScramSHA256:
		return sha256.Size
	case ScramSHA512:
		return sha512.Size
	default:
		return 0
	}
}

// ScramCredential is the stored form of a password (RFC 5802). It is still a secret, because it
// allows impersonating the server.
type ScramCredential struct {
	Salt, StoredKey, ServerKey []byte
	Iterations                 int32
}

// String omits the keys, to keep them out of logs.
func (c ScramCredential) String() string { return fmt.Sprintf("scram(%d iterations)", c.Iterations) }

// GoString omits the keys from %#v output.
func (c ScramCredential) GoString() string { return c.String() }

// ScramChange sets or deletes a user's credential for one mechanism.
type ScramChange struct {
	User      string
	Mechanism ScramMechanism
	Delete    bool
	Set       ScramCredential
}

// AlterScram changes SCRAM credentials. If OnlyFirst is set, the command does nothing if the
// cluster already has any SCRAM credential. The outcome has one item per change.
type AlterScram struct {
	Changes   []ScramChange
	OnlyFirst bool
}

func (AlterScram) command() {}

// ResealSecrets re-encrypts a limited number of stored secrets with the current primary encryption
// key. The controller issues it internally, so it has no wire form.
type ResealSecrets struct{}

func (ResealSecrets) command() {}

// Errors of SCRAM credential requests.
var (
	ErrResourceNotFound       = errors.New("resource not found")
	ErrDuplicateResource      = errors.New("duplicate resource")
	ErrUnacceptableCredential = errors.New("unacceptable credential")
	ErrUnsupportedSASL        = errors.New("unsupported SASL mechanism")
)

// CheckScram validates a change without regard to the existing credentials.
func CheckScram(c ScramChange) error {
	switch {
	case c.User == "":
		return fmt.Errorf("%w: Username must not be empty", ErrUnacceptableCredential)
	case c.Mechanism.KeySize() == 0:
		return fmt.Errorf("%w: Unknown SCRAM mechanism", ErrUnsupportedSASL)
	case c.Delete:
		return nil
	case c.Set.Iterations < ScramIterationsMin:
		return fmt.Errorf("%w: Too few iterations", ErrUnacceptableCredential)
	case c.Set.Iterations > ScramIterationsMax:
		return fmt.Errorf("%w: Too many iterations", ErrUnacceptableCredential)
	case len(c.Set.Salt) == 0:
		return fmt.Errorf("%w: the salt is empty", ErrUnacceptableCredential)
	case len(c.Set.StoredKey) != c.Mechanism.KeySize() || len(c.Set.ServerKey) != c.Mechanism.KeySize():
		return fmt.Errorf("%w: %s keys must have %d bytes",
			ErrUnacceptableCredential, c.Mechanism, c.Mechanism.KeySize())
	}
	return nil
}
