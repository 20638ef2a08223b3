package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/messages"
)

// Config keys for TLS, authentication and authorization. Mirrors use some of the same keys for
// their source connection.
const (
	SSLKeystoreType         = "ssl.keystore.type"
	SSLKeystoreLocation     = "ssl.keystore.location"
	SSLKeystorePassword     = "ssl.keystore.password" //nolint:gosec // a config key, not a credential
	SSLKeyPassword          = "ssl.key.password"
	SSLKeystoreKey          = "ssl.keystore.key"
	SSLKeystoreChain        = "ssl.keystore.certificate.chain"
	SSLTruststoreType       = "ssl.truststore.type"
	SSLTruststoreLocation   = "ssl.truststore.location"
	SSLTruststorePassword   = "ssl.truststore.password" //nolint:gosec // a config key, not a credential
	SSLTruststoreCerts      = "ssl.truststore.certificates"
	SSLClientAuth           = "ssl.client.auth"
	SSLProtocol             = "ssl.protocol"
	SSLProtocols            = "ssl.enabled.protocols"
	SSLCiphers              = "ssl.cipher.suites"
	SSLPrincipalRules       = "ssl.principal.mapping.rules"
	SASLMechanisms          = "sasl.enabled.mechanisms"
	SASLJAAS                = "sasl.jaas.config"
	SASLMaxReauth           = "connections.max.reauth.ms"
	SASLMaxReceive          = "sasl.server.max.receive.size"
	SASLFailureDelay        = "connection.failed.authentication.delay.ms"
	OAuthJWKS               = "sasl.oauthbearer.jwks.endpoint.url"
	OAuthJWKSRefresh        = "sasl.oauthbearer.jwks.endpoint.refresh.ms"
	OAuthAudience           = "sasl.oauthbearer.expected.audience"
	OAuthIssuer             = "sasl.oauthbearer.expected.issuer"
	OAuthClockSkew          = "sasl.oauthbearer.clock.skew.seconds"
	OAuthUserClaim          = "sasl.oauthbearer.sub.claim.name"
	AuthorizerClass         = "authorizer.class.name"
	SuperUsers              = "super.users"
	AllowEveryoneIfNoACL    = "allow.everyone.if.no.acl.found"
	AdminListen             = "kagami.admin.listen"
	AdminProtocol           = "kagami.admin.security.protocol"
	AdminAllowClear         = "kagami.admin.allow.clear"
	AdminAllowAnonymous     = "kagami.admin.allow.anonymous"
	AdminAllowedHosts       = "kagami.admin.allowed.hosts"
	AdminUser               = "kagami.admin.user"
	AdminPassword           = "kagami.admin.password" //nolint:gosec // a config key, not a credential
	BootstrapScram          = "kagami.bootstrap.scram"
	SecretsKeyFile          = "kagami.secrets.key.file"         //nolint:gosec // a config key, not a credential
	SecretsUnreadable       = "kagami.secrets.unreadable.allow" //nolint:gosec // a config key, not a credential
	InterBrokerListenerName = "inter.broker.listener.name"
)

// StandardAuthorizer is the only supported value of authorizer.class.name.
const StandardAuthorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

// listenerPrefix starts a per-listener override: listener.name.<listener>.[<mechanism>.]<key>. The
// listener and mechanism are in lower case.
const listenerPrefix = "listener.name."

// adminPrefix begins the ssl.* keys of the admin server.
const adminPrefix = "kagami.admin."

// Mechanisms returns the SASL mechanisms that listeners support, in the order in which they are
// advertised.
func Mechanisms() []string {
	return []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"}
}

const forListener = " Use the prefix `listener.name.<listener>.` to set it for one listener."

func brokerListenerDefs() []Def {
	return []Def{
		{
			Name: SSLKeystoreType, Type: TypeString, Default: new("JKS"), Change: ChangeRestart,
			check: oneOf("JKS", "PKCS12", "PEM"), Doc: "Format of the key store." + forListener,
		},
		{
			Name: SSLKeystoreLocation, Type: TypeString, Change: ChangeRestart,
			Doc: "Key store with the private key and certificate chain of TLS listeners. " +
				"The file is reloaded when it changes." + forListener,
		},
		{
			Name: SSLKeystorePassword, Type: TypePassword, Change: ChangeRestart,
			Doc: "Password of the key store. Not used with PEM." + forListener,
		},
		{
			Name: SSLKeyPassword, Type: TypePassword, Change: ChangeRestart,
			Doc: "Password of an encrypted PEM key, or of a JKS key if it differs from the store's password." +
				forListener,
		},
		{
			Name: SSLKeystoreKey, Type: TypePassword, Change: ChangeRestart,
			Doc: "Private key as PEM text, instead of a file. Requires ssl.keystore.type=PEM." + forListener,
		},
		{
			Name: SSLKeystoreChain, Type: TypeString, Change: ChangeRestart,
			Doc: "Certificate chain for ssl.keystore.key, as PEM text." + forListener,
		},
		{
			Name: SSLTruststoreType, Type: TypeString, Default: new("JKS"), Change: ChangeRestart,
			check: oneOf("JKS", "PKCS12", "PEM"), Doc: "Format of the trust store." + forListener,
		},
		{
			Name: SSLTruststoreLocation, Type: TypeString, Change: ChangeRestart,
			Doc: "Trust store for verifying client certificates. The file is reloaded when it changes. " +
				"Defaults to the system's trust store." + forListener,
		},
		{
			Name: SSLTruststorePassword, Type: TypePassword, Change: ChangeRestart,
			Doc: "Password of the trust store. Not used with PEM." + forListener,
		},
		{
			Name: SSLTruststoreCerts, Type: TypeString, Change: ChangeRestart,
			Doc: "Trusted certificates as PEM text, instead of a file." + forListener,
		},
		{
			Name: SSLClientAuth, Type: TypeString, Default: new("none"), Change: ChangeRestart,
			check: oneOf("none", "requested", "required"),
			Doc:   "Whether clients must present a certificate." + forListener,
		},
		{
			Name: SSLProtocol, Type: TypeString, Default: new("TLSv1.3"), Change: ChangeRestart,
			check: oneOf("TLSv1.2", "TLSv1.3", "TLS"), Doc: "Highest TLS version that listeners accept." + forListener,
		},
		{
			Name: SSLProtocols, Type: TypeList, Default: new("TLSv1.2,TLSv1.3"), Change: ChangeRestart,
			check: someOf("TLSv1.2", "TLSv1.3").notEmpty(), Doc: "TLS versions that listeners accept." + forListener,
		},
		{
			Name: SSLCiphers, Type: TypeList, Change: ChangeRestart,
			Doc: "Allowed cipher suites, by IANA name. A TLS version without a listed suite is disabled. " +
				"List either all three TLS 1.3 suites or none. Defaults to Go's secure suites." + forListener,
		},
		{
			Name: SSLPrincipalRules, Type: TypeString, Default: new("DEFAULT"), Change: ChangeRestart,
			Doc: "Comma-separated rules that map a certificate's subject to a user name. " +
				"Each is DEFAULT or RULE:pattern/replacement/[LU], with an RE2 pattern." + forListener,
		},
		{
			Name: SASLMechanisms, Type: TypeList, Change: ChangeRestart, check: someOf(Mechanisms()...),
			Doc: "Mechanisms that SASL listeners offer." + forListener,
		},
		{
			Name: SASLJAAS, Type: TypePassword, Change: ChangeRestart,
			Doc: "Defines the users of SASL/PLAIN. Set `listener.name.<listener>.plain.sasl.jaas.config` to " +
				"`org.apache.kafka.common.security.plain.PlainLoginModule required user_<name>=\"<password>\" ...;`.",
		},
		{
			Name: SASLMaxReauth, Type: TypeLong, Default: new("0"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Time within which a SASL client must reauthenticate to keep its connection. " +
				"0 disables reauthentication." + forListener,
		},
		{
			Name: SASLMaxReceive, Type: TypeInt, Default: new("524288"), Change: ChangeRestart, check: atLeast(1024),
			Doc: "Maximum size in bytes of a request from a client that has not authenticated yet." + forListener,
		},
		{
			Name: SASLFailureDelay, Type: TypeInt, Default: new("100"), Change: ChangeRestart, check: between(0, 10000),
			Doc: "Delay before a failed authentication is reported to the client.",
		},
		{
			Name: OAuthJWKS, Type: TypeString, Change: ChangeRestart,
			Doc: "Location of the JSON Web Key Set used to verify OAUTHBEARER tokens: " +
				"file:///path or https://host/path." + forListener,
		},
		{
			Name: OAuthJWKSRefresh, Type: TypeLong, Default: new("3600000"), Change: ChangeRestart,
			check: atLeast(1000), Doc: "Interval at which the JSON Web Key Set is reloaded." + forListener,
		},
		{
			Name: OAuthAudience, Type: TypeList, Change: ChangeRestart,
			Doc: "Accepted token audiences. If unset, the audience is not checked." + forListener,
		},
		{
			Name: OAuthIssuer, Type: TypeString, Change: ChangeRestart,
			Doc: "Required token issuer. If unset, the issuer is not checked." + forListener,
		},
		{
			Name: OAuthClockSkew, Type: TypeInt, Default: new("30"), Change: ChangeRestart, check: between(0, 3600),
			Doc: "Tolerated clock difference between the token issuer and this node." + forListener,
		},
		{
			Name: OAuthUserClaim, Type: TypeString, Default: new("sub"), Change: ChangeRestart,
			Doc: "Token claim that holds the user name." + forListener,
		},
		{
			Name: "security.inter.broker.protocol", Type: TypeString, Change: ChangeRestart,
			Doc: "Ignored. Use the cluster.tls.* settings to secure traffic between nodes.",
		},
		{
			Name: "sasl.mechanism.inter.broker.protocol", Type: TypeString, Change: ChangeRestart,
			Doc: "Ignored. Use cluster.user and cluster.password for authentication between nodes.",
		},
	}
}

func brokerAccessDefs() []Def {
	return []Def{
		{
			Name: AuthorizerClass, Type: TypeString, Default: new(""), Change: ChangeRestart,
			check: oneOf("", StandardAuthorizer),
			Doc: "Set this to Kafka's StandardAuthorizer to enforce ACLs. " +
				"If it is empty, every client may perform every operation.",
		},
		{
			Name: SuperUsers, Type: TypeString, Default: new(""), Change: ChangeRestart, check: principalList(),
			Doc: "Principals that bypass ACL checks.",
		},
		{
			Name: AllowEveryoneIfNoACL, Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Whether all clients may access a resource that has no ACLs.",
		},
		{
			Name: BootstrapScram, Type: TypePassword, Change: ChangeRestart,
			Doc: "Initial SCRAM user, created only if the cluster has no SCRAM credentials. " +
				"The format is that of kafka-storage --add-scram: `SCRAM-SHA-256=[name=admin,password=...]`. " +
				"Remove the setting once the user exists.",
		},
		{
			Name: AdminProtocol, Type: TypeString, Default: new("PLAINTEXT"), Change: ChangeRestart,
			check: oneOf("PLAINTEXT", "SSL"),
			Doc: "Whether the admin server uses HTTP (PLAINTEXT) or HTTPS (SSL). HTTPS uses the ssl.* settings, " +
				"which can be overridden with the prefix `kagami.admin.`. Client certificates are required only with " +
				"`kagami.admin.ssl.client.auth=required`, and never for /healthz and /readyz.",
		},
		{
			Name: AdminAllowClear, Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Allows the admin server to listen on a non-loopback address without TLS. " +
				"If false, such a node does not start.",
		},
		{
			Name: AdminAllowAnonymous, Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Allows the admin server to listen on a non-loopback address without requiring a password or client " +
				"certificate. If false, such a node does not start.",
		},
		{
			Name: AdminAllowedHosts, Type: TypeList, Change: ChangeRestart,
			Doc: "Additional DNS names under which an admin server without TLS and without a password may be " +
				"reached, for example that of a reverse proxy.",
		},
		{
			Name: SecretsKeyFile, Type: TypeString, Change: ChangeRestart,
			Doc: "File with the keys that encrypt mirror passwords and SCRAM credentials in the metadata log. " +
				"It holds one key from `kagami secrets new-key` per line, and must be readable only by its owner. " +
				"The first key encrypts, and all keys decrypt. A first line of `clear` converts the secrets back to " +
				"plaintext. If unset, the keys come from the environment variable KAGAMI_SECRETS_KEY. " +
				"Without keys, secrets are stored in plaintext.",
		},
		{
			Name: SecretsUnreadable, Type: TypeBoolean, Default: new("false"), Change: ChangeRestart,
			Doc: "Allows the node to start even if it cannot decrypt some secrets. " +
				"The affected mirrors and users do not work until their secrets are set again.",
		},
		{
			Name: AdminUser, Type: TypeString, Change: ChangeRestart,
			Doc: "User name for HTTP basic authentication on the admin server, except for /healthz and /readyz. " +
				"If unset, no password is required.",
		},
		{Name: AdminPassword, Type: TypePassword, Change: ChangeRestart, Doc: "Password for kagami.admin.user."},
	}
}

// principalList accepts Type:name items separated by semicolons.
func principalList() check {
	return check{"User:name items, separated by semicolons", func(v string) string {
		for _, p := range ParseSuperUsers(v) {
			if kind, name, ok := strings.Cut(p, ":"); !ok || kind == "" || name == "" {
				return fmt.Sprintf("has %q, want User:name", p)
			}
			// Detect a list of users that is separated by commas. Other commas are allowed, because
			// a distinguished name contains them.
			if strings.Contains(p, ",User:") {
				return fmt.Sprintf("has %q: separate users by semicolons", p)
			}
		}
		return ""
	}}
}

// ParseSuperUsers splits the semicolon-separated value of super.users into principals.
func ParseSuperUsers(v string) []string {
	var out []string
	for item := range strings.SplitSeq(v, ";") {
		if item = strings.TrimSpace(item); item != "" {
			out = append(out, item)
		}
	}
	return out
}

// Listener reads the settings of one listener.
type Listener struct {
	prefix string // key prefix of the configs that apply only to this listener
	values map[string]string
}

// ListenerValues returns the named listener's settings, given the node's static properties.
func ListenerValues(name string, static map[string]string) Listener {
	return Listener{prefix: listenerPrefix + strings.ToLower(name) + ".", values: static}
}

// AdminValues reads the ssl.* settings of the admin server.
func AdminValues(static map[string]string) Listener {
	return Listener{prefix: adminPrefix, values: static}
}

// ForMechanism returns the listener's effective settings for a SASL mechanism. Pass "" for
// settings that do not depend on a mechanism. The first of these forms of a key that is set wins:
//
//	listener.name.<listener>.<mechanism>.<key>
//	listener.name.<listener>.<key>
//	<mechanism>.<key>
//	<key>
func (l Listener) ForMechanism(mechanism string) Values {
	mechanism = strings.ToLower(mechanism)
	out := make(map[string]string)
	prefixes := []string{"", l.prefix}
	if mechanism != "" {
		prefixes = []string{"", mechanism + ".", l.prefix, l.prefix + mechanism + "."}
	}
	for _, prefix := range prefixes {
		for key, v := range l.values {
			if rest, ok := strings.CutPrefix(key, prefix); ok && brokerSet.Lookup(rest) != nil {
				out[rest] = v
			}
		}
	}
	return Values{set: brokerSet, values: out}
}

// Has reports whether key is set under this listener's prefix, followed by the mechanism if that is
// not empty. Unlike ForMechanism, it does not fall back to less specific forms of the key.
func (l Listener) Has(mechanism, key string) bool {
	prefix := l.prefix
	if mechanism != "" {
		prefix += strings.ToLower(mechanism) + "."
	}
	_, ok := l.values[prefix+key]
	return ok
}

// lookupPrefixedKey returns the definition of a key with a listener, mechanism or admin prefix. It
// returns nil for any other key.
func lookupPrefixedKey(key string) *Def {
	if rest, ok := strings.CutPrefix(key, adminPrefix); ok && strings.HasPrefix(rest, "ssl.") &&
		rest != SSLPrincipalRules {
		return listenerSet[rest]
	}
	rest, ofListener := strings.CutPrefix(key, listenerPrefix)
	if ofListener {
		var ok bool
		if _, rest, ok = strings.Cut(rest, "."); !ok {
			return nil
		}
	}
	for _, m := range Mechanisms() {
		if r, ok := strings.CutPrefix(rest, strings.ToLower(m)+"."); ok {
			return listenerSet[r]
		}
	}
	if !ofListener {
		return nil
	}
	return listenerSet[rest]
}

// listenerSet holds the configs that can be overridden per listener.
var listenerSet = func() map[string]*Def {
	out := make(map[string]*Def)
	for _, d := range brokerListenerDefs() {
		if d.Name != SASLFailureDelay && !strings.Contains(d.Name, "inter.broker") {
			out[d.Name] = &d
		}
	}
	return out
}()

// isAuthPlugin reports whether key configures a Java class that takes part in authentication. Such
// keys are rejected rather than ignored, because ignoring one could admit clients that the class
// would refuse.
func isAuthPlugin(key string) bool {
	for _, name := range []string{
		"principal.builder.class", "sasl.server.callback.handler.class", "ssl.engine.factory.class",
	} {
		if key == name || strings.HasSuffix(key, "."+name) {
			return true
		}
	}
	return false
}

// checkListenerKeys validates the listener and admin server overrides. handled lists the keys that
// it recognized.
func checkListenerKeys(static map[string]string) (handled map[string]bool, errs []error) {
	handled = make(map[string]bool)
	names := make(map[string]bool)
	for _, item := range BrokerValues(nil, static).List("listeners") {
		name, _, _ := strings.Cut(item, "://")
		names[strings.ToLower(name)] = true
	}
	for _, key := range slices.Sorted(maps.Keys(static)) {
		if isAuthPlugin(key) && static[key] != "" {
			handled[key] = true
			errs = append(errs, fmt.Errorf("%w: %s: Java classes are not supported; remove this setting",
				messages.ErrInvalidConfig, key))
			continue
		}
		d := lookupPrefixedKey(key)
		if d == nil {
			continue
		}
		handled[key] = true
		as := *d
		as.Name = key
		if err := as.Check(static[key]); err != nil {
			errs = append(errs, err)
		}
		if rest, ok := strings.CutPrefix(key, listenerPrefix); ok {
			if name, _, _ := strings.Cut(rest, "."); !names[name] {
				errs = append(errs, as.errorf("there is no listener %s (the name must be in lower case)", name))
			}
		}
	}
	return handled, errs
}
