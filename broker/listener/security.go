package listener

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/broker"
	"kagami/broker/certs"
	"kagami/broker/sasl"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/security/jaas"
	"kagami/internal/security/keystore"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Security builds the TLS and SASL configuration of Kafka listeners.
type Security struct {
	Static map[string]string      // settings from the node's config file
	Image  func() *metadata.Image // called only when a client authenticates
	Clock  clock.Clock
	// Secrets decrypts SCRAM credentials. If it is nil, only unencrypted credentials can be read.
	Secrets *secrets.Ring
	Log     *zap.Logger

	brokers sasl.ScramUsers // if set, it replaces this cluster's users on a guest's listener
}

// Configure returns a copy of listeners with TLS and SASL configured. The error names every
// misconfigured listener.
func (ls Security) Configure(listeners []broker.Listener) ([]broker.Listener, error) {
	var errs []error
	out := slices.Clone(listeners)
	for i := range out {
		if err := ls.configure(&out[i]); err != nil {
			errs = append(errs, fmt.Errorf("listener %s (%s): %w", out[i].Name, out[i].Protocol, err))
		}
	}
	return out, errors.Join(errs...)
}

func (ls Security) configure(l *broker.Listener) error {
	scoped := config.ListenerValues(l.Name, ls.Static)
	switch l.Protocol {
	case broker.ProtocolPlaintext:
		return nil
	case broker.ProtocolSSL:
		return ls.configureTLS(l, scoped.ForMechanism(""))
	case broker.ProtocolSASLPlaintext:
		return ls.configureSASL(l, scoped)
	case broker.ProtocolSASLSSL:
		return errors.Join(ls.configureTLS(l, scoped.ForMechanism("")), ls.configureSASL(l, scoped))
	default:
		return fmt.Errorf("the security protocol is none of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL: " +
			"set it in listener.security.protocol.map")
	}
}

func (ls Security) configureTLS(l *broker.Listener, v config.Values) error {
	rules, err := certs.ParseRules(v.String(config.SSLPrincipalRules))
	if err != nil {
		return err
	}
	s := TLSSettings(v)
	if l.Protocol == broker.ProtocolSASLSSL && !config.ListenerValues(l.Name, ls.Static).Has("", config.SSLClientAuth) {
		s.ClientAuth = "none" // as in Kafka, SASL_SSL ignores the unprefixed ssl.client.auth
	}
	server, err := certs.NewServer(s, ls.Log.Named("tls").With(zap.String("listener", l.Name)))
	if err != nil {
		return err
	}
	l.TLS = server.Config()
	l.User = rules.User
	l.Expires = server.Expires
	return nil
}

// TLSSettings collects the ssl.* settings of a listener or of the admin server.
func TLSSettings(v config.Values) certs.Settings {
	return certs.Settings{
		Protocol: v.String(config.SSLProtocol), Protocols: v.List(config.SSLProtocols),
		Ciphers: v.List(config.SSLCiphers), ClientAuth: v.String(config.SSLClientAuth),
		Key: keystore.Store{
			Type: v.String(config.SSLKeystoreType), File: v.String(config.SSLKeystoreLocation),
			Password:    v.String(config.SSLKeystorePassword),
			KeyPassword: v.String(config.SSLKeyPassword), Key: v.String(config.SSLKeystoreKey),
			Chain: v.String(config.SSLKeystoreChain),
		},
		Trust: keystore.Store{
			Type: v.String(config.SSLTruststoreType), File: v.String(config.SSLTruststoreLocation),
			Password: v.String(config.SSLTruststorePassword),
			Chain:    v.String(config.SSLTruststoreCerts),
		},
	}
}

func (ls Security) configureSASL(l *broker.Listener, scoped config.Listener) error {
	v := scoped.ForMechanism("")
	names := v.List(config.SASLMechanisms)
	if len(names) == 0 {
		return fmt.Errorf("%s isn't set: specify at least one of %s",
			config.SASLMechanisms, strings.Join(config.Mechanisms(), ", "))
	}
	l.SASL = &broker.SASL{
		ReceiveBytesMax: v.Int(config.SASLMaxReceive),
		FailureDelay:    time.Duration(v.Int64(config.SASLFailureDelay)) * time.Millisecond,
	}
	var errs []error
	for _, name := range names {
		values := scoped.ForMechanism(name)
		m, err := ls.newMechanism(name, values)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
			continue
		}
		l.SASL.Mechanisms = append(l.SASL.Mechanisms, broker.Mechanism{
			Mechanism: m,
			MaxReauth: time.Duration(values.Int64(config.SASLMaxReauth)) * time.Millisecond,
		})
	}
	return errors.Join(errs...)
}

func (ls Security) newMechanism(name string, v config.Values) (sasl.Mechanism, error) {
	switch name {
	case sasl.Plain:
		users, err := parsePlainUsers(v.String(config.SASLJAAS))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", config.SASLJAAS, err)
		}
		return sasl.NewPlain(users), nil
	case sasl.ScramSHA256, sasl.ScramSHA512:
		mechanism, _ := scramMechanism(name)
		if ls.brokers != nil {
			return sasl.NewScram(mechanism, ls.brokers)
		}
		return sasl.NewScram(mechanism, &scramUsers{
			image:     ls.Image,
			mechanism: mechanism,
			secrets:   ls.Secrets,
			log:       ls.Log,
		})
	case sasl.OAuthBearer:
		return ls.newOAuthMechanism(v)
	default:
		return nil, fmt.Errorf("unsupported mechanism: use one of %s", strings.Join(config.Mechanisms(), ", "))
	}
}

func scramMechanism(name string) (_ messages.ScramMechanism, isScram bool) {
	mechanism, isScram := map[string]messages.ScramMechanism{
		sasl.ScramSHA256: messages.ScramSHA256,
		sasl.ScramSHA512: messages.ScramSHA512,
	}[name]
	return mechanism, isScram
}

// scramUsers looks up the SCRAM credentials of one mechanism in the metadata image.
type scramUsers struct {
	image     func() *metadata.Image
	mechanism messages.ScramMechanism
	secrets   *secrets.Ring
	log       *zap.Logger

	mu          sync.Mutex
	cachedImage *metadata.Image // the version of the metadata from which the cached credentials were read
	cached      []messages.ScramCredential
}

// Credential returns a user's decrypted credential, or false if it is missing or unreadable.
func (u *scramUsers) Credential(user string) (messages.ScramCredential, bool) {
	who := metadata.ScramUser{Name: user, Mechanism: u.mechanism}
	c, ok := u.image().ScramCredential(who)
	if !ok {
		return c, false
	}
	c, err := metadata.OpenScram(u.secrets, who, c)
	if err != nil {
		u.log.Error("cannot decrypt a SCRAM credential; the user cannot authenticate", zap.Error(err))
	}
	return c, err == nil
}

// Credentials returns all readable credentials, ordered by user name.
func (u *scramUsers) Credentials() []messages.ScramCredential {
	img := u.image()
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.cachedImage != img {
		u.cachedImage = img
		u.cached = nil
		for _, user := range img.ScramUsers() {
			c, ok := img.ScramCredential(user)
			if !ok || user.Mechanism != u.mechanism {
				continue
			}
			// An unreadable credential is logged when its user tries to authenticate.
			if c, err := metadata.OpenScram(u.secrets, user, c); err == nil {
				u.cached = append(u.cached, c)
			}
		}
	}
	return u.cached
}

func (ls Security) newOAuthMechanism(v config.Values) (sasl.Mechanism, error) {
	if v.String(config.OAuthJWKS) == "" {
		return nil, fmt.Errorf("%s isn't set: it must point to the token signing keys", config.OAuthJWKS)
	}
	keys, err := sasl.NewKeySet(v.String(config.OAuthJWKS),
		time.Duration(v.Int64(config.OAuthJWKSRefresh))*time.Millisecond, ls.Clock.Now, ls.Log.Named("oauth"))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", config.OAuthJWKS, err)
	}
	if err := keys.CheckFile(); err != nil {
		return nil, fmt.Errorf("%s: %w", config.OAuthJWKS, err)
	}
	return sasl.NewOAuthBearer(sasl.OAuth{
		Keys: keys, Issuer: v.String(config.OAuthIssuer), Audience: v.List(config.OAuthAudience),
		UserClaim: v.String(config.OAuthUserClaim),
		ClockSkew: time.Duration(v.Int64(config.OAuthClockSkew)) * time.Second, Now: ls.Clock.Now,
	}), nil
}

var errNoUsers = errors.New(
	`must be: org.apache.kafka.common.security.plain.PlainLoginModule required user_<name>="<password>" ... ;`)

// parsePlainUsers returns the passwords, by user, from the user_<name> options of a JAAS entry.
func parsePlainUsers(text string) (map[string]string, error) {
	if text == "" {
		return nil, fmt.Errorf("isn't set, %w", errNoUsers)
	}
	entry, err := jaas.Parse(text)
	if err != nil {
		return nil, err
	}
	if entry.Module[strings.LastIndexByte(entry.Module, '.')+1:] != "PlainLoginModule" {
		return nil, errNoUsers
	}
	users := make(map[string]string)
	for key, password := range entry.Options {
		if name, ok := strings.CutPrefix(key, "user_"); ok && name != "" {
			if password == "" {
				return nil, fmt.Errorf("user %s has no password", name)
			}
			users[name] = password
		}
	}
	if len(users) == 0 {
		return nil, errNoUsers
	}
	return users, nil
}
