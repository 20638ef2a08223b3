package auth

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/aws"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/internal/config"
	"kagami/internal/security/jaas"
)

// loginModules maps each supported SASL mechanism to the simple name of its JAAS class.
var loginModules = map[string]string{ //nolint:gosec // These are class names, not credentials.
	"PLAIN": "PlainLoginModule", "SCRAM-SHA-256": "ScramLoginModule", "SCRAM-SHA-512": "ScramLoginModule",
	"OAUTHBEARER": "OAuthBearerLoginModule", "GSSAPI": "Krb5LoginModule", config.MechanismIAM: config.LoginModuleIAM,
}

const mechanisms = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI and AWS_MSK_IAM are supported"

// tokenHandlers are Kafka's built-in OAuth callback classes. They are accepted because this
// package implements the same behaviour.
var tokenHandlers = []string{
	"org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
	"org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler",
}

// parseSASL validates the sasl.* configs. It rejects an unsupported mechanism even if SASL is not
// in use, because the mirror would fail as soon as its protocol was changed.
func (c *Config) parseSASL(configs map[string]string, use bool) []error {
	var errs []error
	mechanism := valueOr(configs, keyMechanism, "PLAIN")
	module, known := loginModules[mechanism]
	if !known {
		return []error{invalidConfigError(keyMechanism, "%q is not supported; %s", mechanism, mechanisms)}
	}
	for _, key := range []string{keyClientCallback, keyLoginCallback, keyLoginClass} {
		isOAuth := key == keyLoginCallback && mechanism == "OAUTHBEARER" && slices.Contains(tokenHandlers, configs[key])
		isIAM := key == keyClientCallback && mechanism == config.MechanismIAM && valueOr(configs, key, "") == iamHandler
		builtIn := isOAuth || isIAM
		if configs[key] != "" && use && !builtIn {
			c.unusable = invalidConfigError(key,
				"Java classes are not supported; remove this config and put the credentials in %s", keyJAAS)
		}
	}
	endpoint, err := parseEndpoint(configs[keyTokenEndpoint])
	if err != nil {
		errs = append(errs, err)
	}
	text := configs[keyJAAS]
	if text == "" {
		if use && c.unusable == nil {
			errs = append(errs, invalidConfigError(keyJAAS, "is required with security.protocol %s", c.Protocol))
		}
		return errs
	}
	entry, err := jaas.Parse(text)
	switch {
	case err != nil:
		return append(errs, invalidConfigError(keyJAAS, "%s", err.Error()))
	case !use || c.unusable != nil:
		return errs
	case entry.Module[strings.LastIndexByte(entry.Module, '.')+1:] != module:
		return append(errs, invalidConfigError(keyJAAS, "login module for %s must be %s", mechanism, module))
	case mechanism == "OAUTHBEARER":
		c.Mechanism = mechanism
		return append(errs, c.parseOAuth(endpoint, entry.Options)...)
	case mechanism == "GSSAPI":
		c.Mechanism = mechanism
		return append(errs, c.parseKerberos(valueOr(configs, keyKerberosService, ""), entry.Options)...)
	case mechanism == config.MechanismIAM:
		c.Mechanism = mechanism
		return append(errs, c.parseIAM(entry.Options)...)
	case entry.Options["tokenauth"] == "true":
		return append(errs, invalidConfigError(keyJAAS, "delegation tokens (tokenauth) are not supported"))
	case entry.Options["username"] == "" || entry.Options["password"] == "":
		return append(errs, invalidConfigError(keyJAAS, "username and password are required"))
	}
	c.Mechanism = mechanism
	c.User = entry.Options["username"]
	c.password = entry.Options["password"]
	return errs
}

// saslOptions returns the kgo option for the configured mechanism. kgo also uses it to
// re-authenticate before a session expires (KIP-368).
func (c Config) saslOptions() []kgo.Opt {
	switch c.Mechanism {
	case "PLAIN":
		return []kgo.Opt{kgo.SASL(plain.Auth{User: c.User, Pass: c.password}.AsMechanism())}
	case "SCRAM-SHA-256":
		return []kgo.Opt{kgo.SASL(scram.Auth{User: c.User, Pass: c.password}.AsSha256Mechanism())}
	case "SCRAM-SHA-512":
		return []kgo.Opt{kgo.SASL(scram.Auth{User: c.User, Pass: c.password}.AsSha512Mechanism())}
	case "OAUTHBEARER":
		return []kgo.Opt{kgo.SASL(c.tokens)}
	case "GSSAPI":
		return []kgo.Opt{kgo.SASL(kerberos.Kerberos(c.kerberos.newSessionAuth))}
	case config.MechanismIAM:
		return []kgo.Opt{kgo.SASL(aws.ManagedStreamingIAM(c.iam.newSessionAuth))}
	}
	return nil
}
