package nodetest

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/pki"
)

// PlainUsers is a JAAS entry for three users. EnableACLs is the setting that turns on authorization.
const (
	PlainUsers = `org.apache.kafka.common.security.plain.PlainLoginModule required user_admin="admin-4711" user_alice="alice-4711" user_bob="bob-4711";`
	EnableACLs = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
)

// Authority is a CA that returns its certificates as PEM text.
type Authority struct {
	t  *testing.T
	ca pki.Authority
}

// NewAuthority creates a CA.
func NewAuthority(t *testing.T) *Authority {
	t.Helper()
	return &Authority{t, pki.NewAuthority(t)}
}

// PEM returns the CA's certificate.
func (a *Authority) PEM() string { return string(a.ca.CA()) }

// Issue returns a private key and its certificate, valid for loopback addresses.
func (a *Authority) Issue(subject pkix.Name) string {
	return string(a.ca.IssueSubject(a.t, subject, time.Now().Add(time.Hour)).PEM(a.t))
}

// ClientTLS returns a client config that trusts the CA. keyPairPEM is an optional client key and
// certificate from Issue.
func (a *Authority) ClientTLS(keyPairPEM string) *tls.Config {
	a.t.Helper()
	c := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
	c.RootCAs.AddCert(a.ca.Cert)
	if keyPairPEM != "" {
		p, err := tls.X509KeyPair([]byte(keyPairPEM), []byte(keyPairPEM))
		require.NoError(a.t, err)
		c.Certificates = []tls.Certificate{p}
	}
	return c
}

// AllListeners returns settings for a listener of every security protocol, with PLAIN and SCRAM
// enabled and certificates from the given CA. The users "admin" and "root" are super users.
func AllListeners(t *testing.T, a *Authority) []string {
	t.Helper()
	dir := t.TempDir()
	return []string{
		"listeners=PLAINTEXT://127.0.0.1:0,TLS://127.0.0.1:0,MUTUAL://[::1]:0,CLEAR://127.0.0.1:0,BOTH://127.0.0.1:0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,TLS:SSL,MUTUAL:SSL,CLEAR:SASL_PLAINTEXT,BOTH:SASL_SSL",
		"ssl.keystore.type=PEM", "ssl.keystore.location=" + WriteFile(t, filepath.Join(dir, "node.pem"),
			a.Issue(pkix.Name{CommonName: "node"})),
		"ssl.truststore.type=PEM", "ssl.truststore.location=" + WriteFile(t, filepath.Join(dir, "ca.pem"), a.PEM()),
		"listener.name.mutual.ssl.client.auth=required",
		"listener.name.mutual.ssl.principal.mapping.rules=RULE:^CN=([^,]+),OU=users.*$/$1/L,DEFAULT",
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
		"listener.name.clear.plain.sasl.jaas.config=" + PlainUsers,
		"listener.name.both.plain.sasl.jaas.config=" + PlainUsers,
		"kagami.bootstrap.scram=SCRAM-SHA-512=[name=admin,password=admin-4711]",
		"super.users=User:admin;User:root",
		EnableACLs,
	}
}

// Plain returns the client option for SASL/PLAIN.
func Plain(user, password string) kgo.Opt {
	return kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism())
}

// StartWithUsers starts a node with ACLs enabled and a SASL_PLAINTEXT listener for PlainUsers.
// admin is a super user.
func StartWithUsers(t *testing.T, dir string) *Node {
	t.Helper()
	return Start(t, dir, "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
		"sasl.enabled.mechanisms=PLAIN",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config="+PlainUsers, EnableACLs, "super.users=User:admin")
}

// DialAs connects to a node from StartWithUsers as one of PlainUsers.
func (n *Node) DialAs(t *testing.T, user string) *kgo.Client {
	t.Helper()
	return Dial(t, n.Addr("SASL_PLAINTEXT"), Plain(user, user+"-4711"), client.MaxVersions())
}

// Allow returns an ACL that allows a user one operation on a resource.
func Allow(
	user string, kind messages.ACLResourceType, name string, op messages.ACLOperation,
) kmsg.CreateACLsRequestCreation {
	return kmsg.CreateACLsRequestCreation{
		ResourceType: kmsg.ACLResourceType(kind), ResourceName: name,
		ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		Principal:           "User:" + user, Host: "*", Operation: kmsg.ACLOperation(op),
		PermissionType: kmsg.ACLPermissionTypeAllow,
	}
}

// CreateACLs creates ACLs and requires success.
func CreateACLs(t *testing.T, admin *kgo.Client, acls ...kmsg.CreateACLsRequestCreation) {
	t.Helper()
	req := kmsg.NewPtrCreateACLsRequest()
	req.Creations = acls
	resp, err := req.RequestWith(t.Context(), admin)
	require.NoError(t, err)
	for _, r := range resp.Results {
		require.NoError(t, kerr.ErrorForCode(r.ErrorCode), "%v", r.ErrorMessage)
	}
}

// DeleteAllACLs deletes every ACL in the cluster.
func DeleteAllACLs(t *testing.T, admin *kgo.Client) {
	t.Helper()
	req := kmsg.NewPtrDeleteACLsRequest()
	req.Filters = []kmsg.DeleteACLsRequestFilter{{
		ResourceType: 1, ResourcePatternType: 1, Operation: 1, PermissionType: 1,
	}}
	resp, err := req.RequestWith(t.Context(), admin)
	require.NoError(t, err)
	for _, r := range resp.Results {
		require.NoError(t, kerr.ErrorForCode(r.ErrorCode))
	}
}

// DeleteACLs deletes ACLs and requires that each of them existed.
func DeleteACLs(t *testing.T, admin *kgo.Client, acls ...kmsg.CreateACLsRequestCreation) {
	t.Helper()
	req := kmsg.NewPtrDeleteACLsRequest()
	for _, r := range acls {
		f := kmsg.NewDeleteACLsRequestFilter()
		f.ResourceType = r.ResourceType
		f.ResourceName = &r.ResourceName
		f.ResourcePatternType = r.ResourcePatternType
		f.Principal = &r.Principal
		f.Host = &r.Host
		f.Operation = r.Operation
		f.PermissionType = r.PermissionType
		req.Filters = append(req.Filters, f)
	}
	resp, err := req.RequestWith(t.Context(), admin)
	require.NoError(t, err)
	for _, r := range resp.Results {
		require.NoError(t, kerr.ErrorForCode(r.ErrorCode))
		require.Len(t, r.MatchingACLs, 1)
	}
}

// PlainMirrorConfig returns the configs for mirroring from a node started by StartWithUsers.
func PlainMirrorConfig(src *Node, user, password string) map[string]*string {
	return map[string]*string{
		"bootstrap.servers": new(src.Addr("SASL_PLAINTEXT")), "security.protocol": new("SASL_PLAINTEXT"),
		"sasl.jaas.config": new(`org.apache.kafka.common.security.plain.PlainLoginModule required username="` + user +
			`" password="` + password + `";`),
	}
}

// SetSCRAM sets a user's SCRAM-SHA-256 password.
func SetSCRAM(t *testing.T, admin *kgo.Client, user, password string) {
	t.Helper()
	res, err := kadm.NewClient(admin).AlterUserSCRAMs(t.Context(), nil,
		[]kadm.UpsertSCRAM{{User: user, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: password}})
	require.NoError(t, err)
	require.NoError(t, res.Error())
}
