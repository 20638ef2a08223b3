package secrets

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
)

// A sealed (encrypted) value has this text form:
//
//	kagami-sealed:1:<key ID>:<base64 of nonce, ciphertext and tag>
//
// The cipher is AES-256-GCM with a random 12-byte nonce, which is safe for 2^32 values per key.
// The Binding is the additional authenticated data.
const (
	prefix  = "kagami-sealed:"
	version = "1:"
)

// KeyBytes is the size of a key.
const KeyBytes = 32

// clearWord, as the first line of a key file, disables encryption. The keys after it still
// decrypt.
const clearWord = "clear"

// Errors returned by [Ring.Open] and [Parse].
var (
	ErrNoKey   = errors.New("this node does not have the key")
	ErrCorrupt = errors.New("decryption failed; the value was modified or copied from another setting")
	ErrKeys    = errors.New("secrets keys")
)

// Binding identifies where a value is stored. An encrypted value can be decrypted only with an
// identical binding, so it cannot be moved to another config or user.
type Binding []string

// encode serializes the binding. Each part is prefixed with its length, so that different bindings
// never have the same encoding.
func (b Binding) encode() []byte {
	var out []byte
	for _, part := range b {
		out = binary.AppendUvarint(out, uint64(len(part)))
		out = append(out, part...)
	}
	return out
}

type key struct {
	id   string
	aead cipher.AEAD
}

// Ring is an immutable list of keys. The first key encrypts new values, and any key can decrypt the
// values that it encrypted. A nil Ring has no keys and passes plaintext through.
type Ring struct {
	clear bool
	keys  []key
}

// Parse reads one base64-encoded 32-byte key per line, ignoring empty lines and # comments. A line
// "clear" before the first key disables encryption but not decryption. Errors wrap [ErrKeys].
func Parse(text string) (*Ring, error) {
	r := &Ring{}
	seen := make(map[string]int)
	n := 0
	for line := range strings.Lines(text) {
		n++
		line = strings.TrimSpace(line)
		switch {
		case line == "" || line[0] == '#':
			continue
		case line == clearWord && len(r.keys) == 0 && !r.clear:
			r.clear = true
			continue
		}
		b, err := base64.StdEncoding.DecodeString(line)
		if err != nil || len(b) != KeyBytes {
			return nil, fmt.Errorf("%w: line %d is not a base64 key of %d bytes; "+
				"generate one with `kagami secrets new-key`", ErrKeys, n, KeyBytes)
		}
		k, err := newKey(b)
		if err != nil {
			return nil, fmt.Errorf("%w: line %d: %w", ErrKeys, n, err)
		}
		if first, twice := seen[k.id]; twice {
			return nil, fmt.Errorf("%w: lines %d and %d are the same key", ErrKeys, first, n)
		}
		seen[k.id] = n
		r.keys = append(r.keys, k)
	}
	if len(r.keys) == 0 {
		return nil, fmt.Errorf("%w: no key found", ErrKeys)
	}
	return r, nil
}

func newKey(b []byte) (key, error) {
	block, err := aes.NewCipher(b)
	if err != nil {
		return key{}, err
	}
	aead, err := cipher.NewGCM(block)
	return key{id: keyID(b), aead: aead}, err
}

// keyID derives an identifier that does not reveal the key.
func keyID(b []byte) string {
	sum := sha256.Sum256(append([]byte("kagami secrets key id\n"), b...))
	return hex.EncodeToString(sum[:6])
}

// NewKey returns a random key in the format that [Parse] reads.
func NewKey() (string, error) {
	b := make([]byte, KeyBytes)
	if _, err := io.ReadFull(rand.Reader, b); err != nil {
		return "", fmt.Errorf("make a secrets key: %w", err)
	}
	return base64.StdEncoding.EncodeToString(b), nil
}

// Primary returns the ID of the encryption key, or "" if encryption is disabled.
func (r *Ring) Primary() string {
	if r == nil || r.clear {
		return ""
	}
	return r.keys[0].id
}

// IDs returns the IDs of all keys in file order.
func (r *Ring) IDs() []string {
	if r == nil {
		return nil
	}
	out := make([]string, len(r.keys))
	for i, k := range r.keys {
		out[i] = k.id
	}
	return out
}

// Has reports whether the ring holds the key. It is always true for "", which stands for
// plaintext.
func (r *Ring) Has(id string) bool { return id == "" || r.find(id) != nil }

func (r *Ring) find(id string) *key {
	if r != nil {
		for i := range r.keys {
			if r.keys[i].id == id {
				return &r.keys[i]
			}
		}
	}
	return nil
}

// Seal encrypts a value with the primary key, or returns it unchanged if encryption is disabled.
func (r *Ring) Seal(value string, at Binding) (string, error) {
	if r.Primary() == "" {
		return value, nil
	}
	k := r.keys[0]
	nonce := make([]byte, k.aead.NonceSize(), k.aead.NonceSize()+len(value)+k.aead.Overhead())
	if _, err := io.ReadFull(rand.Reader, nonce); err != nil {
		return "", fmt.Errorf("encrypt a secret: %w", err)
	}
	sealed := k.aead.Seal(nonce, nonce, []byte(value), at.encode())
	return prefix + version + k.id + ":" + base64.RawStdEncoding.EncodeToString(sealed), nil
}

// Open decrypts a value that [Ring.Seal] encrypted with the same binding, and returns an
// unencrypted value unchanged. Errors wrap [ErrNoKey] or [ErrCorrupt].
func (r *Ring) Open(value string, at Binding) (string, error) {
	if !strings.HasPrefix(value, prefix) {
		return value, nil
	}
	id, text, ok := strings.Cut(strings.TrimPrefix(value, prefix+version), ":")
	if !ok || !strings.HasPrefix(value, prefix+version) {
		return "", fmt.Errorf("open a secret: %w", ErrCorrupt)
	}
	k := r.find(id)
	if k == nil {
		return "", fmt.Errorf("a secret is encrypted with key %s: %w", id, ErrNoKey)
	}
	b, err := base64.RawStdEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < k.aead.NonceSize() || strings.ContainsAny(text, "\r\n") {
		return "", fmt.Errorf("a secret is encrypted with key %s: %w", id, ErrCorrupt)
	}
	opened, err := k.aead.Open(nil, b[:k.aead.NonceSize()], b[k.aead.NonceSize():], at.encode())
	if err != nil {
		return "", fmt.Errorf("a secret is encrypted with key %s: %w", id, ErrCorrupt)
	}
	return string(opened), nil
}

// Sealed reports whether a value is encrypted, and returns the ID of its key.
func Sealed(value string) (keyID string, ok bool) {
	if !strings.HasPrefix(value, prefix) {
		return "", false
	}
	keyID, _, _ = strings.Cut(strings.TrimPrefix(strings.TrimPrefix(value, prefix), version), ":")
	return keyID, true
}

// Format prints only the key IDs for every verb, so that keys cannot leak into logs.
func (r *Ring) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprintf(f, "secrets keys %v", r.IDs())
}
