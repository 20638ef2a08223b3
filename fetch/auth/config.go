// Package auth secures client connections to a Kafka cluster with TLS and SASL (PLAIN,
// SCRAM, OAUTHBEARER, GSSAPI and AWS_MSK_IAM). It accepts the config keys of Kafka's Java clients.
//
// Start with [Parse], which validates those keys and returns a [Config]. The Config dials
// connections and supplies the SASL options for a kgo client. Errors from this package
// never contain passwords, keys or tokens.
package auth

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/messages"
)

// dialTimeout limits a dial, including its TLS handshake.
const dialTimeout = 10 * time.Second

// These config keys have the same meaning as in Kafka's Java clients.
const (
	keyProtocol        = "security.protocol"
	keyMechanism       = "sasl.mechanism"
	keyJAAS            = config.SASLJAAS
	keyClientCallback  = "sasl.client.callback.handler.class"
	keyLoginCallback   = "sasl.login.callback.handler.class"
	keyLoginClass      = "sasl.login.class"
	keyKerberosService = "sasl.kerberos.service.name"
	//nolint:gosec // This is a config key, not a credential.
	keyTokenEndpoint    = "sasl.oauthbearer.token.endpoint.url"
	keyTLSProtocol      = config.SSLProtocol
	keyTLSProtocols     = config.SSLProtocols
	keyTLSCiphers       = config.SSLCiphers
	keyTLSIdentify      = "ssl.endpoint.identification.algorithm"
	keyKeyStoreType     = config.SSLKeystoreType
	keyKeyStoreFile     = config.SSLKeystoreLocation
	keyKeyStorePassword = config.SSLKeystorePassword
	keyKeyPassword      = config.SSLKeyPassword
	keyKey              = config.SSLKeystoreKey
	keyCertChain        = config.SSLKeystoreChain
	keyTrustType        = config.SSLTruststoreType
	keyTrustFile        = config.SSLTruststoreLocation
	keyTrustPassword    = config.SSLTruststorePassword
	keyTrustCerts       = config.SSLTruststoreCerts
)

// Config holds validated TLS and SASL settings. The zero value connects in plaintext.
// It contains secrets, so log it only through its String method.
type Config struct {
	// Protocol is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
	Protocol string
	// Mechanism is the SASL mechanism, or empty if SASL is not used.
	Mechanism string
	// User is the SASL user name, OAuth client id, Kerberos principal, or AWS role or profile.
	User string

	password string
	tokens   *tokenSource         // set for OAUTHBEARER and shared by all connections
	kerberos *kerberosCredentials // set for GSSAPI
	iam      *iamCredentials      // set for AWS_MSK_IAM and shared by all connections
	tls      *tlsSettings         // nil if TLS is not used
	// unusable is set if the config names a Java callback class. Such a config may be
	// stored, but connecting with it fails.
	unusable error
}

// String returns the security protocol, so that formatting a Config prints no secrets.
func (c Config) String() string { return c.Protocol }

// GoString prevents %#v from printing secrets.
func (c Config) GoString() string { return "auth.Config{" + c.String() + "}" }

// Parse validates security.protocol and the sasl.* and ssl.* keys. It reports all problems
// together, each wrapping messages.ErrInvalidConfig. It opens no files, because they need
// to exist only on the node that connects.
func Parse(configs map[string]string) (Config, error) {
	c := Config{Protocol: valueOr(configs, keyProtocol, "PLAINTEXT")}
	var errs []error
	useTLS := c.Protocol == "SSL" || c.Protocol == "SASL_SSL"
	useSASL := c.Protocol == "SASL_PLAINTEXT" || c.Protocol == "SASL_SSL"
	if !useTLS && !useSASL && c.Protocol != "PLAINTEXT" {
		errs = append(errs, invalidConfigError(keyProtocol, "%q is not one of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL",
			c.Protocol))
	}
	errs = append(errs, c.parseSASL(configs, useSASL)...)
	settings, tlsErrs := parseTLS(configs)
	errs = append(errs, tlsErrs...)
	if useTLS {
		c.tls = settings
	}
	if len(errs) > 0 {
		return Config{}, errors.Join(errs...)
	}
	return c, nil
}

// ClientOptions returns the kgo options for SASL authentication. It fails if the config
// relies on a Java class. TLS is applied by [Config.Dial].
func (c Config) ClientOptions() ([]kgo.Opt, error) { return c.saslOptions(), c.unusable }

// Dial opens a connection on the network of ctx, and performs the TLS handshake if the protocol
// requires one. The connection's deadlines limit only the time without progress.
func (c Config) Dial(ctx context.Context, kind, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if c.tls == nil {
		return dialSocket(ctx, kind, address)
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	settings, err := c.tls.loadConfig(host)
	if err != nil {
		return nil, err
	}
	socket, err := dialSocket(ctx, kind, address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(socket, settings)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = socket.Close() // the handshake's error is the cause
		return nil, err
	}
	return conn, nil
}

func dialSocket(ctx context.Context, kind, address string) (net.Conn, error) {
	socket, err := network.Dial(ctx, kind, address)
	if err != nil {
		return nil, err
	}
	return network.WithSlidingDeadlines(socket), nil
}

func valueOr(configs map[string]string, key, otherwise string) string {
	return cmp.Or(strings.TrimSpace(configs[key]), otherwise)
}

func invalidConfigError(key, format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", messages.ErrInvalidConfig, key, fmt.Sprintf(format, args...))
}
