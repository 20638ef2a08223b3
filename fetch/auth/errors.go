package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"strings"

	"github.com/jcmturner/gokrb5/v8/krberror"
	"github.com/twmb/franz-go/pkg/kerr"
)

// IsFailure reports whether err is a TLS or authentication failure. Unlike network errors, these
// usually need an operator's attention.
func IsFailure(err error) bool { return isTLSFailure(err) || isLoginFailure(err) }

func isTLSFailure(err error) bool {
	// How crypto/tls reports the peer's alert.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return true
	}
	return wraps[*tls.CertificateVerificationError](err) || wraps[x509.UnknownAuthorityError](err) ||
		wraps[tls.RecordHeaderError](err) || wraps[tls.AlertError](err) || wraps[*StoreError](err)
}

func isLoginFailure(err error) bool {
	if token, ok := errors.AsType[*TokenError](err); ok && token.Refused {
		return true
	}
	if kdc, ok := errors.AsType[krberror.Krberror](err); ok && kdc.RootCause == krberror.KDCError {
		return true
	}
	return errors.Is(err, kerr.SaslAuthenticationFailed) || errors.Is(err, kerr.IllegalSaslState) ||
		errors.Is(err, kerr.UnsupportedSaslMechanism) || errors.Is(err, errNoAWSCredentials) ||
		wraps[*KerberosError](err)
}

// wraps reports whether err is or wraps an error of type E.
func wraps[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// IsIssuerFailure reports whether a token endpoint or a KDC did not issue credentials, for whatever reason.
func IsIssuerFailure(err error) bool { return wraps[*TokenError](err) || wraps[krberror.Krberror](err) }

// Advice suggests which config to check after a TLS or SASL error. It returns an empty string if
// it has no suggestion.
func Advice(err error) string {
	switch {
	case wraps[x509.UnknownAuthorityError](err):
		return "check that ssl.truststore.* contains the broker's CA"
	case wraps[x509.HostnameError](err):
		return "use a host name from the broker's certificate, or set ssl.endpoint.identification.algorithm to an " +
			"empty string"
	case errors.Is(err, kerr.SaslAuthenticationFailed):
		return "check the user name and password in sasl.jaas.config"
	case errors.Is(err, errNoAWSCredentials):
		return "give this machine an IAM role or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
			"and check the aws* options in sasl.jaas.config"
	case errors.Is(err, kerr.UnsupportedSaslMechanism):
		return "check that the listener supports the configured sasl.mechanism"
	case err != nil && strings.HasSuffix(err.Error(), "tls: certificate required"):
		return "the listener requires a client certificate: set ssl.keystore.*"
	}
	return ""
}
