package node

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/broker"
	"kagami/broker/certs"
	"kagami/broker/sasl"
	"kagami/internal/config"
	"kagami/internal/security/jaas"
	"kagami/internal/security/keystore"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func (c *Config) parseListeners(v config.Values, invalid func(key, reason string)) {
	advertised := map[string]messages.Endpoint{}
	for _, item := range messages.ParseList(v.String("advertised.listeners")) {
		name, host, port, err := parseListener(item)
		if err != nil {
			invalid("advertised.listeners", err.Error())
			continue
		}
		if isWildcardHost(host) {
			invalid("advertised.listeners", fmt.Sprintf("%s has no host that clients can connect to", item))
		}
		if _, duplicate := advertised[name]; duplicate {
			invalid("advertised.listeners", fmt.Sprintf("%s is listed twice", name))
		}
		advertised[name] = messages.Endpoint{Listener: name, Host: host, Port: port}
	}
	seen := map[string]bool{}
	for _, item := range messages.ParseList(v.String("listeners")) {
		name, host, port, err := parseListener(item)
		if err != nil {
			invalid("listeners", err.Error())
			continue
		}
		if seen[name] {
			invalid("listeners", fmt.Sprintf("%s is listed twice", name))
		}
		seen[name] = true
		protocol := name
		for _, m := range messages.ParseList(v.String("listener.security.protocol.map")) {
			if from, to, ok := strings.Cut(m, ":"); ok && strings.EqualFold(from, name) {
				protocol = strings.ToUpper(to)
			}
		}
		c.listeners = append(c.listeners, broker.Listener{Name: name, Protocol: protocol, Address: net.JoinHostPort(host, strconv.Itoa(int(port)))})
		ep, ok := advertised[name]
		if !ok {
			ep = messages.Endpoint{Listener: name, Host: host, Port: port}
			if isWildcardHost(host) {
				invalid("advertised.listeners", fmt.Sprintf("listener %s binds to all interfaces: set advertised.listeners to an address that clients can reach", name))
			}
		}
		ep.Protocol = protocol
		c.Advertised = append(c.Advertised, ep)
	}
	for _, name := range slices.Sorted(maps.Keys(advertised)) {
		if !seen[name] {
			invalid("advertised.listeners", fmt.Sprintf("there is no listener %s", name))
		}
	}
	if len(c.listeners) == 0 {
		invalid("listeners", "want at least one, e.g. PLAINTEXT://localhost:9094")
	}
	for _, key := range []string{config.InterBrokerListenerName, "mirror.admin.listener.name"} {
		if name := v.String(key); name != "" && !seen[strings.ToUpper(name)] {
			invalid(key, "there is no listener of that name")
		}
	}
}

// isWildcardHost reports whether host binds to all interfaces, like "", 0.0.0.0 or ::.
func isWildcardHost(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

// parseListener parses NAME://host:port. An IPv6 host must be in brackets.
func parseListener(item string) (name, host string, port int32, err error) {
	name, addr, ok := strings.Cut(item, "://")
	if !ok || name == "" {
		return "", "", 0, fmt.Errorf("%q is not NAME://host:port", item)
	}
	host, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return "", "", 0, fmt.Errorf("%q is not NAME://host:port: %w", item, err)
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return "", "", 0, fmt.Errorf("%q: port %s is not between 0 and 65535", item, portText)
	}
	return strings.ToUpper(name), host, int32(n), nil
}

// listenerSecurity builds the TLS and SASL configuration of Kafka listeners.
type listenerSecurity struct {
	static map[string]string
	image  func() *metadata.Image
	now    func() time.Time
	// secrets decrypts SCRAM credentials. If it is nil, only unencrypted credentials can be read.
	secrets *secrets.Ring
	log     *zap.Logger
}

// configureListeners returns a copy of listeners with TLS and SASL configured. The error names every
// misconfigured listener.
func (ls listenerSecurity) configureListeners(listeners []broker.Listener) ([]broker.Listener, error) {
	var errs []error
	out := slices.Clone(listeners)
	for i := range out {
		if err := ls.configure(&out[i]); err != nil {
			errs = append(errs, fmt.Errorf("%w: listener %s (%s): %w", ErrConfigValue, out[i].Name, out[i].Protocol, err))
		}
	}
	return out, errors.Join(errs...)
}

func (ls listenerSecurity) configure(l *broker.Listener) error {
	scoped := config.ListenerValues(l.Name, ls.static)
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
		return fmt.Errorf("the security protocol is none of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL: set it in listener.security.protocol.map")
	}
}

func (ls listenerSecurity) configureTLS(l *broker.Listener, v config.Values) error {
	rules, err := certs.ParseRules(v.String(config.SSLPrincipalRules))
	if err != nil {
		return err
	}
	s := tlsSettings(v)
	if l.Protocol == broker.ProtocolSASLSSL && !config.ListenerValues(l.Name, ls.static).Has("", config.SSLClientAuth) {
		s.ClientAuth = "none" // as in Kafka, SASL_SSL ignores the unprefixed ssl.client.auth
	}
	server, err := certs.NewServer(s, ls.log.Named("tls").With(zap.String("listener", l.Name)))
	if err != nil {
		return err
	}
	l.TLS, l.User, l.Expires = server.Config(), rules.User, server.Expires
	return nil
}

// tlsSettings collects the ssl.* settings of a listener or of the admin server.
func tlsSettings(v config.Values) certs.Settings {
	return certs.Settings{
		Protocol: v.String(config.SSLProtocol), Protocols: v.List(config.SSLProtocols), Ciphers: v.List(config.SSLCiphers), ClientAuth: v.String(config.SSLClientAuth),
		Key: keystore.Store{
			Type: v.String(config.SSLKeystoreType), File: v.String(config.SSLKeystoreLocation), Password: v.String(config.SSLKeystorePassword),
			KeyPassword: v.String(config.SSLKeyPassword), Key: v.String(config.SSLKeystoreKey), Chain: v.String(config.SSLKeystoreChain),
		},
		Trust: keystore.Store{
			Type: v.String(config.SSLTruststoreType), File: v.String(config.SSLTruststoreLocation), Password: v.String(config.SSLTruststorePassword),
			Chain: v.String(config.SSLTruststoreCerts),
		},
	}
}

func (ls listenerSecurity) configureSASL(l *broker.Listener, scoped config.Listener) error {
	v := scoped.ForMechanism("")
	names := v.List(config.SASLMechanisms)
	if len(names) == 0 {
		return fmt.Errorf("%s isn't set: specify at least one of %s", config.SASLMechanisms, strings.Join(config.Mechanisms(), ", "))
	}
	l.SASL = &broker.SASL{ReceiveBytesMax: v.Int(config.SASLMaxReceive), FailureDelay: time.Duration(v.Int64(config.SASLFailureDelay)) * time.Millisecond}
	var errs []error
	for _, name := range names {
		values := scoped.ForMechanism(name)
		m, err := ls.newMechanism(name, values)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
			continue
		}
		l.SASL.Mechanisms = append(l.SASL.Mechanisms, broker.Mechanism{Mechanism: m, MaxReauth: time.Duration(values.Int64(config.SASLMaxReauth)) * time.Millisecond})
	}
	return errors.Join(errs...)
}

func (ls listenerSecurity) newMechanism(name string, v config.Values) (sasl.Mechanism, error) {
	switch name {
	case sasl.Plain:
		users, err := parsePlainUsers(v.String(config.SASLJAAS))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", config.SASLJAAS, err)
		}
		return sasl.NewPlain(users), nil
	case sasl.ScramSHA256:
		return sasl.NewScram(messages.ScramSHA256, &scramUsers{image: ls.image, mechanism: messages.ScramSHA256, secrets: ls.secrets, log: ls.log})
	case sasl.ScramSHA512:
		return sasl.NewScram(messages.ScramSHA512, &scramUsers{image: ls.image, mechanism: messages.ScramSHA512, secrets: ls.secrets, log: ls.log})
	case sasl.OAuthBearer:
		return ls.newOAuthMechanism(v)
	default:
		return nil, fmt.Errorf("unsupported mechanism: use one of %s", strings.Join(config.Mechanisms(), ", "))
	}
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
		u.cachedImage, u.cached = img, nil
		for _, user := range img.ScramUsers() {
			c, ok := img.ScramCredential(user)
			if !ok || user.Mechanism != u.mechanism {
				continue
			}
			if c, err := metadata.OpenScram(u.secrets, user, c); err == nil { // an unreadable credential is logged when its user tries to authenticate
				u.cached = append(u.cached, c)
			}
		}
	}
	return u.cached
}

func (ls listenerSecurity) newOAuthMechanism(v config.Values) (sasl.Mechanism, error) {
	if v.String(config.OAuthJWKS) == "" {
		return nil, fmt.Errorf("%s isn't set: it must point to the token signing keys", config.OAuthJWKS)
	}
	keys, err := sasl.NewKeySet(v.String(config.OAuthJWKS), time.Duration(v.Int64(config.OAuthJWKSRefresh))*time.Millisecond, ls.now, ls.log.Named("oauth"))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", config.OAuthJWKS, err)
	}
	if err := keys.CheckFile(); err != nil {
		return nil, fmt.Errorf("%s: %w", config.OAuthJWKS, err)
	}
	return sasl.NewOAuthBearer(sasl.OAuth{
		Keys: keys, Issuer: v.String(config.OAuthIssuer), Audience: v.List(config.OAuthAudience), UserClaim: v.String(config.OAuthUserClaim),
		ClockSkew: time.Duration(v.Int64(config.OAuthClockSkew)) * time.Second, Now: ls.now,
	}), nil
}

var errNoUsers = errors.New(`must be: org.apache.kafka.common.security.plain.PlainLoginModule required user_<name>="<password>" ... ;`)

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
