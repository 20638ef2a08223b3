package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"

	"github.com/jcmturner/gokrb5/v8/krberror"
	"github.com/twmb/franz-go/pkg/kerr"
)

// Auth reports a failure of authentication or TLS, which is logged as an error
// because time alone rarely heals it.
func IsFailure(err error) bool {
	if errors.Is(err, kerr.SaslAuthenticationFailed) || errors.Is(err, kerr.IllegalSaslState) ||
		errors.Is(err, kerr.UnsupportedSaslMechanism) {
		return true
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return true
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return true
	}
	if _, ok := errors.AsType[tls.AlertError](err); ok {
		return true
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return true
	}
	if token, ok := errors.AsType[*TokenError](err); ok && token.Refused {
		return true
	}
	if _, ok := errors.AsType[*KerberosError](err); ok {
		return true
	}
	if kdc, ok := errors.AsType[krberror.Krberror](err); ok && kdc.RootCause == krberror.KDCError {
		return true
	}
	_, ok := errors.AsType[*StoreError](err)
	return ok
}

// Advice names the settings of a connection to look at after an error of TLS or of a login; "" if
// the error says it itself.
func Advice(err error) string {
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return "is the broker's CA among those of ssl.truststore.*?"
	}
	if _, ok := errors.AsType[x509.HostnameError](err); ok {
		return "connect by a name that the broker's certificate has, or set ssl.endpoint.identification.algorithm to nothing"
	}
	switch {
	case errors.Is(err, kerr.SaslAuthenticationFailed):
		return "are user and password in sasl.jaas.config right?"
	case errors.Is(err, kerr.UnsupportedSaslMechanism):
		return "is sasl.mechanism one that the listener offers?"
	case err != nil && strings.HasSuffix(err.Error(), "tls: certificate required"):
		return "the listener wants a certificate of its clients: set ssl.keystore.*"
	}
	return ""
}
