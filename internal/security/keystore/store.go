package keystore

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"software.sslmate.com/src/go-pkcs12"
)

// Errors from loading a store. Each is returned together with ErrStore and the store's name.
var (
	ErrStore        = errors.New("bad store")
	ErrNoKey        = errors.New("it holds no private key")
	ErrNoCerts      = errors.New("it holds no certificates")
	ErrKeyPassword  = errors.New("its key is encrypted: set ssl.key.password")
	ErrNotEncrypted = errors.New("its key is not encrypted, but ssl.key.password is set: " +
		"remove the password or encrypt the key")
	ErrLegacyKey = errors.New("its key uses unsupported legacy encryption (Proc-Type: 4,ENCRYPTED): " +
		"convert it with openssl pkcs8 -topk8")
	ErrKeyForm = errors.New("its key uses unsupported encryption (want PBES2 with PBKDF2, " +
		"HMAC-SHA1 or HMAC-SHA256, and AES-CBC or 3DES): convert it with openssl pkcs8 -topk8 -v2 aes-256-cbc")
	ErrTwoPasswords = errors.New("different key and store passwords are not supported for PKCS12: " +
		"use the same password, or use JKS or PEM")
	ErrBadPair    = errors.New("the private key and certificate are malformed or do not match")
	ErrPassword   = errors.New("it can't be opened with the password that is set")
	ErrNoPassword = errors.New("it can't be opened without a password, and none is set")
	ErrType       = errors.New("the type must be JKS, PKCS12 or PEM")
	ErrIsPEM      = errors.New("it is PEM: set the type of the store to PEM")
)

// Store describes a key store or trust store, given as a file or as inline PEM text.
type Store struct {
	Type        string // JKS, PKCS12 or PEM; JKS and PKCS12 files are accepted under either name
	File        string
	Password    string
	KeyPassword string // password of the private key; for JKS, it defaults to Password
	Key, Chain  string // inline PEM instead of File; a trust store uses only Chain
}

// Empty reports whether neither a file nor inline PEM is configured.
func (s Store) Empty() bool { return s.File == "" && s.Key == "" && s.Chain == "" }

var jksMagic = []byte{0xfe, 0xed, 0xfe, 0xed}

var pemMark = []byte("-----BEGIN ")

// Types returns the supported values of ssl.keystore.type and ssl.truststore.type.
func Types() []string { return []string{"JKS", "PKCS12", "PEM"} }

// read returns the file's content, or nil for an inline store.
func (s Store) read() ([]byte, error) {
	if s.File == "" {
		return nil, nil
	}
	b, err := ReadFile(s.File)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStore, err)
	}
	return b, nil
}

func (s Store) wrapError(err error) error {
	return fmt.Errorf("%w: %s: %w", ErrStore, cmp.Or(s.File, "inline PEM"), err)
}

// KeyPair loads the private key and its certificate chain. If a JKS has several keys, it uses the
// first in alias order.
func (s Store) KeyPair() (tls.Certificate, error) {
	b, err := s.read()
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := s.decodeKey(b)
	if err != nil {
		return tls.Certificate{}, s.wrapError(err)
	}
	return pair, nil
}

func (s Store) decodeKey(b []byte) (tls.Certificate, error) {
	switch {
	case s.Type == "PEM" && b != nil:
		return decodePEMKeyPair(b, b, s.KeyPassword)
	case s.Type == "PEM":
		return decodePEMKeyPair([]byte(s.Key), []byte(s.Chain), s.KeyPassword)
	case s.Type != "JKS" && s.Type != "PKCS12":
		return tls.Certificate{}, ErrType
	case bytes.HasPrefix(b, jksMagic):
		return s.decodeJKSKeyPair(b)
	case bytes.Contains(b, pemMark):
		return tls.Certificate{}, ErrIsPEM
	}
	if err := checkIterations(b, 0); err != nil {
		return tls.Certificate{}, err
	}
	key, leaf, chain, err := pkcs12.DecodeChain(b, s.Password)
	if err != nil {
		// The store password is verified first, so a failure to decrypt the key means that the key
		// has a different password.
		if text := err.Error(); strings.Contains(text, "shrouded key bag") || strings.Contains(text, "private key: ") {
			err = ErrTwoPasswords
		}
		return tls.Certificate{}, s.pkcs12Error(err)
	}
	pair := tls.Certificate{PrivateKey: key, Leaf: leaf, Certificate: [][]byte{leaf.Raw}}
	for _, c := range chain {
		pair.Certificate = append(pair.Certificate, c.Raw)
	}
	return pair, nil
}

func (s Store) pkcs12Error(err error) error {
	switch {
	case errors.Is(err, pkcs12.ErrIncorrectPassword) && s.Password == "":
		return ErrNoPassword
	case errors.Is(err, pkcs12.ErrIncorrectPassword):
		return ErrPassword
	case errors.Is(err, ErrTwoPasswords):
		return err
	case strings.HasSuffix(err.Error(), "private key missing"):
		return ErrNoKey
	}
	return fmt.Errorf("as PKCS12: %w", err)
}

func (s Store) loadJKS(b []byte) (keystore.KeyStore, error) {
	ks := keystore.New(keystore.WithOrderedAliases())
	if err := checkJKS(b); err != nil {
		return ks, err
	}
	if err := ks.Load(bytes.NewReader(b), []byte(s.Password)); err != nil {
		if s.Password == "" {
			return ks, ErrNoPassword
		}
		return ks, ErrPassword // the file could also be corrupt, but JKS cannot distinguish that from a wrong password
	}
	return ks, nil
}

func (s Store) decodeJKSKeyPair(b []byte) (tls.Certificate, error) {
	ks, err := s.loadJKS(b)
	if err != nil {
		return tls.Certificate{}, err
	}
	password := cmp.Or(s.KeyPassword, s.Password)
	for _, alias := range ks.Aliases() {
		if !ks.IsPrivateKeyEntry(alias) {
			continue
		}
		entry, err := ks.GetPrivateKeyEntry(alias, []byte(password))
		if err != nil {
			return tls.Certificate{}, ErrPassword
		}
		key, err := x509.ParsePKCS8PrivateKey(entry.PrivateKey)
		if err != nil || len(entry.CertificateChain) == 0 {
			return tls.Certificate{}, ErrBadPair
		}
		pair := tls.Certificate{PrivateKey: key}
		for _, c := range entry.CertificateChain {
			pair.Certificate = append(pair.Certificate, c.Content)
		}
		return pair, nil
	}
	return tls.Certificate{}, ErrNoKey
}

// KeyChain loads the certificate chain of a key store, leaf first.
func (s Store) KeyChain() ([]*x509.Certificate, error) {
	pair, err := s.KeyPair()
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificates(bytes.Join(pair.Certificate, nil))
}

// Certificates loads the trusted certificates.
func (s Store) Certificates() (*x509.CertPool, error) {
	certs, err := s.List()
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	for _, c := range certs {
		pool.AddCert(c)
	}
	return pool, nil
}

// List loads the certificates of a trust store or PEM file. It is an error if there are none.
func (s Store) List() ([]*x509.Certificate, error) {
	b, err := s.read()
	if err != nil {
		return nil, err
	}
	certs, err := s.decodeTrustStore(b)
	if err == nil && len(certs) == 0 {
		err = ErrNoCerts
	}
	if err != nil {
		return nil, s.wrapError(err)
	}
	return certs, nil
}

func (s Store) decodeTrustStore(b []byte) (certs []*x509.Certificate, _ error) {
	switch {
	case s.Type == "PEM":
		if b == nil {
			b = []byte(s.Chain)
		}
		for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
			if c, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
				certs = append(certs, c)
			}
		}
		return certs, nil
	case s.Type != "JKS" && s.Type != "PKCS12":
		return nil, ErrType
	case bytes.HasPrefix(b, jksMagic):
		return s.decodeJKSTrustStore(b)
	case bytes.Contains(b, pemMark):
		return nil, ErrIsPEM
	}
	if err := checkIterations(b, 0); err != nil {
		return nil, err
	}
	certs, err := pkcs12.DecodeTrustStore(b, s.Password)
	if err != nil {
		return nil, s.pkcs12Error(err)
	}
	return certs, nil
}

func (s Store) decodeJKSTrustStore(b []byte) (certs []*x509.Certificate, _ error) {
	ks, err := s.loadJKS(b)
	if err != nil {
		return nil, err
	}
	for _, alias := range ks.Aliases() {
		if !ks.IsTrustedCertificateEntry(alias) {
			continue
		}
		entry, err := ks.GetTrustedCertificateEntry(alias)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", alias, err)
		}
		c, err := x509.ParseCertificate(entry.Certificate.Content)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", alias, err)
		}
		certs = append(certs, c)
	}
	return certs, nil
}

// decodePEMKeyPair parses a PEM key and chain. It replaces the parser's errors, which could quote the key.
func decodePEMKeyPair(key, chain []byte, password string) (tls.Certificate, error) {
	key, err := decryptPEM(key, password)
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(chain, key)
	switch {
	case err == nil:
		return pair, nil
	case !hasBlock(key, "PRIVATE KEY"):
		return tls.Certificate{}, ErrNoKey
	case !hasBlock(chain, "CERTIFICATE"):
		return tls.Certificate{}, ErrNoCerts
	}
	return tls.Certificate{}, ErrBadPair
}

// hasBlock reports whether b contains a PEM block whose type ends in suffix.
func hasBlock(b []byte, suffix string) bool {
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, suffix) {
			return true
		}
	}
	return false
}
