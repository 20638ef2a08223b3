//go:build integration

package e2e

// In a seed with ACLs, an application is granted access only on the cluster where it first runs. Kagami must bring the
// ACLs to every other, or the application has a write rejected.

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// Each user has its name as the password.
const (
	applicationUser = "shop"
	adminUser       = "admin" // of the Kafka clusters
)

func loginAs(user string) kgo.Opt { return kgo.SASL(plain.Auth{User: user, Pass: user}.AsMechanism()) }

// acceptLogins returns the JAAS config of a listener.
func acceptLogins(users ...string) string {
	config := plainLogin
	for _, user := range users {
		config += fmt.Sprintf(" user_%s=%[1]q", user)
	}
	return config + ";"
}

func writeLogin(t *testing.T, path, user, otherSetting string) {
	t.Helper()
	properties := fmt.Sprintf("%s\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"+
		"sasl.jaas.config=%s username=%q password=%[3]q;\n", otherSetting, plainLogin, user)
	require.NoError(t, os.WriteFile(path, []byte(properties), 0o600))
}

// requireLogins makes the clients of a Kafka broker log in, and enables ACLs.
func requireLogins(broker map[string]string) {
	const protocols = "listener.security.protocol.map"
	broker[protocols] = strings.Replace(broker[protocols], "PLAINTEXT:PLAINTEXT", "PLAINTEXT:SASL_PLAINTEXT", 1)
	maps.Copy(broker, settings(
		"listener.name.plaintext.sasl.enabled.mechanisms=PLAIN",
		"listener.name.plaintext.plain.sasl.jaas.config="+acceptLogins(adminUser, applicationUser),
		"authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS;User:"+adminUser,
	))
}

func (o *operator) withACLs() bool { return o.home.login != "" }

// connection returns the arguments that name the cluster, with one of the two options.
func (s *site) connection(addressOption, fileOption string) []string {
	if s.login == "" {
		return []string{addressOption, s.address}
	}
	return []string{fileOption, s.login}
}

// withTargetLogin adds the file that the purpose of a step asks for.
func (o *operator) withTargetLogin(line commandLine) commandLine {
	switch {
	case !o.withACLs():
	case line.verb() == "target promote":
		return line + commandLine(" --target-config "+o.destinationOf(line).login)
	case line.option("--target-config") == "FILE":
		follower := o.source()
		if everyService(o.selectedBy(line), func(s *service) bool { return s.retired || s.writer == follower }) {
			follower = o.formerSource()
		}
		return commandLine(strings.Replace(string(line), "FILE", follower.login, 1))
	}
	return line
}

// formerSource returns the Kafka cluster that is not the source.
func (o *operator) formerSource() *site {
	if o.source() == o.home {
		return o.clusters[len(o.clusters)-1]
	}
	return o.home
}

// grant lets the application of a service run where its writes belong.
func (o *operator) grant(s *service) {
	if !o.withACLs() {
		return
	}
	allow := func(op kmsg.ACLOperation, kind kmsg.ACLResourceType) aclBinding {
		return aclBinding{
			kind, kmsg.ACLResourcePatternTypeLiteral, s.topic, "User:" + applicationUser, "*", op,
			kmsg.ACLPermissionTypeAllow,
		}
	}
	acls := []aclBinding{
		allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic),
		allow(kmsg.ACLOperationWrite, kmsg.ACLResourceTypeTopic),
		allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup),
		allow(kmsg.ACLOperationWrite, kmsg.ACLResourceTypeTransactionalId),
	}
	require.NoError(o.t, addACLs(o.ctx, s.writer.Side, acls...))
}
