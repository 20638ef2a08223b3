package kafka

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"path/filepath"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"kagami/test/kafka/pki"
)

// User is a SASL/PLAIN user of a secure cluster.
type User struct{ Name, Password string }

// Security holds the credentials of a cluster that was started with [Options.Secure].
type Security struct {
	CAFile string // PEM certificate of the CA that the brokers trust
	// KeyStoreFile holds a PEM private key and a certificate for 127.0.0.1, issued by that CA.
	KeyStoreFile string
	Broker       User // the super user with which the brokers authenticate
	Other        User // a user without any ACLs

	roots *x509.CertPool
}

func newSecurity(tb testing.TB) *Security {
	tb.Helper()
	dir := tb.TempDir()
	ca := pki.NewAuthority(tb)
	s := &Security{
		CAFile: filepath.Join(dir, "ca.pem"), KeyStoreFile: filepath.Join(dir, "broker.pem"),
		Broker: User{"broker", "broker-secret"}, Other: User{"alice", "alice-secret"}, roots: x509.NewCertPool(),
	}
	s.roots.AddCert(ca.Cert)
	pki.Put(tb, s.CAFile, ca.CA())
	pki.Put(tb, s.KeyStoreFile, ca.Issue(tb, "broker", ca.Cert.NotAfter).PEM(tb))
	return s
}

// Security returns the cluster's credentials, or nil if the cluster is not secure.
func (c *Cluster) Security() *Security { return c.opts.security }

// ClientProperties returns the Kafka client configs with which a user connects.
func (s *Security) ClientProperties(u User) map[string]string {
	return map[string]string{
		"security.protocol": "SASL_SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": s.CAFile,
		"sasl.mechanism": "PLAIN", "sasl.jaas.config": u.jaas(""),
	}
}

// ClientOptions returns the franz-go options with which a user connects. Pass them to
// testkit.Client, because [Cluster.Client] always authenticates as the super user.
func (s *Security) ClientOptions(u User) []kgo.Opt {
	return []kgo.Opt{
		kgo.DialTLSConfig(&tls.Config{RootCAs: s.roots}),
		kgo.SASL(plain.Auth{User: u.Name, Pass: u.Password}.AsMechanism()),
	}
}

func (u User) jaas(options string) string {
	return fmt.Sprintf("org.apache.kafka.common.security.plain.PlainLoginModule required username=%q password=%q%s;",
		u.Name, u.Password, options)
}

func (s *Security) addBrokerProperties(all map[string]string) {
	jaas := s.Broker.jaas(fmt.Sprintf(" user_%s=%q user_%s=%q",
		s.Broker.Name, s.Broker.Password, s.Other.Name, s.Other.Password))
	maps.Copy(all, map[string]string{
		"listener.security.protocol.map":                  "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
		"listener.name.sasl_ssl.plain.sasl.jaas.config":   jaas,
		"listener.name.controller.plain.sasl.jaas.config": jaas,
		"sasl.enabled.mechanisms":                         "PLAIN",
		"sasl.mechanism.inter.broker.protocol":            "PLAIN",
		"sasl.mechanism.controller.protocol":              "PLAIN",
		"ssl.keystore.type":                               "PEM",
		"ssl.keystore.location":                           s.KeyStoreFile,
		"ssl.truststore.type":                             "PEM",
		"ssl.truststore.location":                         s.CAFile,
		"authorizer.class.name":                           "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users":                                     "User:" + s.Broker.Name,
	})
}
