//go:build integration

package cli

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// A mirror works over TLS and SCRAM with only the minimum ACLs, while its SASL session expires
// every second.
func TestMirrorAndVerifyWithMinimumACLs(t *testing.T) {
	t.Parallel()
	a := nodetest.NewAuthority(t)
	src := nodetest.Start(t, t.TempDir(), append(nodetest.AllListeners(t, a), "connections.max.reauth.ms=1000")...)
	dst := nodetest.Start(t, t.TempDir())
	admin := testkit.Client(t, src.Addr("BOTH"), nodetest.Plain("admin", "admin-4711"),
		kgo.DialTLSConfig(a.ClientTLS("")), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	nodetest.CreateTopic(t, admin, "t", 1, 30, nil)
	_, err := kadm.NewClient(admin).AlterUserSCRAMs(t.Context(), nil,
		[]kadm.UpsertSCRAM{{User: "mirror", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "mirror-4711"}})
	require.NoError(t, err)
	nodetest.CreateACLs(t, admin,
		nodetest.Allow("mirror", messages.ACLTopic, "t", messages.ACLRead),
		nodetest.Allow("mirror", messages.ACLTopic, "t", messages.ACLDescribeConfigs),
		nodetest.Allow("mirror", messages.ACLGroup, "*", messages.ACLDescribe),
		nodetest.Allow("mirror", messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribe),
		nodetest.Allow("mirror", messages.ACLClusterMirror, "*", messages.ACLDescribe))
	adm, dstCl, _ := nodetest.Connect(t, dst.Kafka())
	set := func(password string) map[string]*string {
		return map[string]*string{
			"bootstrap.servers": new(src.Addr("BOTH")), "security.protocol": new("SASL_SSL"),
			"sasl.mechanism": new("SCRAM-SHA-256"),
			"sasl.jaas.config": new(
				`org.apache.kafka.common.security.scram.ScramLoginModule required username="mirror" password="` +
					password + `";`),
			"ssl.truststore.type":     new("PEM"),
			"ssl.truststore.location": new(nodetest.WriteFile(t, filepath.Join(t.TempDir(), "ca.pem"), a.PEM())),
		}
	}
	require.NoError(t, adm.CreateClusterMirror(t.Context(), "m", set("mirror-4711")))
	nodetest.StartTopics(t, adm, src, "m", "t")
	p := &nodetest.Pair{T: t, Src: src, Dst: dst, SrcClient: admin, DstClient: dstCl, Mirrors: adm}
	p.AwaitCaughtUp("t")
	// Keep producing until three SASL sessions have expired.
	for until := time.Now().Add(3 * time.Second); time.Now().Before(until); {
		nodetest.Produce(t, admin, "t", 1)
		p.AwaitCaughtUp("t")
	}
	described, err := adm.DescribeClusterMirrors(t.Context(), []string{"m"}, client.DescribeOptions{})
	require.NoError(t, err)
	require.Len(t, described.Mirrors, 1)
	require.Equal(t, messages.StateMirroring.String(), described.Mirrors["m"].Partitions[0].State)
	require.Zero(t, described.Mirrors["m"].Partitions[0].RetryAttempt)

	// verify authenticates to the source with --source-config and to the destination with
	// --command-config.
	ca := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "ca.pem"), a.PEM())
	secret := func(module, mechanism, user string) string {
		return nodetest.WriteFile(t, filepath.Join(t.TempDir(), user),
			fmt.Sprintf(
				"security.protocol=SASL_SSL\nsasl.mechanism=%s\nssl.truststore.type=PEM\nssl.truststore.location=%s\n"+
					"sasl.jaas.config=%s required username=\"%s\" password=\"%s-4711\";\n",
				mechanism, ca, module, user, user))
	}
	scram := secret("org.apache.kafka.common.security.scram.ScramLoginModule", "SCRAM-SHA-256", "mirror")
	plain := secret("org.apache.kafka.common.security.plain.PlainLoginModule", "PLAIN", "admin")
	code, out, errs := runKagami(t, "verify", "--bootstrap-server", dst.Kafka(), "--mirror", "m",
		"--source-config", scram)
	require.Equal(t, exitOK, code, out+errs)
	require.Contains(t, out, "equal")
	// With the stored credentials.
	code, out, errs = runKagami(t, "verify", "--bootstrap-server", dst.Kafka(), "--mirror", "m")
	require.Equal(t, exitOK, code, out+errs)
	code, out, errs = runKagami(t, "verify", "--bootstrap-server", src.Addr("BOTH"), "--command-config", plain,
		"--mirror", "none")
	require.Equal(t, exitInconclusive, code, out)
	require.Contains(t, errs, `unknown cluster mirror: "none"`)
	code, _, errs = runKagami(t, "verify", "--bootstrap-server", src.Addr("BOTH"), "--mirror", "none",
		"--timeout", "10s")
	require.Equal(t, exitInconclusive, code)
	require.NotContains(t, errs, "unknown cluster mirror")
}

// Without permission to describe the source's ACLs, a mirror copies data, counts a sync error and
// removes no ACLs. With that permission, it copies all ACLs except those on CLUSTER_MIRROR
// resources. The copied ACLs remain after the mirror is deleted.
func TestACLSyncNeedsDescribeOnSource(t *testing.T) {
	t.Parallel()
	src := nodetest.StartWithUsers(t, t.TempDir())
	dst := nodetest.Start(t, t.TempDir(), nodetest.EnableACLs, "super.users=User:ANONYMOUS")
	admin := src.DialAs(t, "admin")
	nodetest.CreateTopic(t, admin, "t", 1, 20, nil)
	nodetest.CreateACLs(t, admin, nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLRead),
		nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLDescribeConfigs),
		nodetest.Allow("alice", messages.ACLGroup, "*", messages.ACLDescribe),
		nodetest.Allow("alice", messages.ACLClusterMirror, "*", messages.ACLDescribe))
	adm, dstCl, _ := nodetest.Connect(t, dst.Kafka())
	nodetest.CreateACLs(t, dstCl, nodetest.Allow("bob", messages.ACLTopic, "mine", messages.ACLRead))
	require.NoError(t,
		adm.CreateClusterMirror(t.Context(), "m", nodetest.PlainMirrorConfig(src, "alice", "alice-4711")))
	nodetest.StartTopics(t, adm, src, "m", "t")
	(&nodetest.Pair{T: t, Src: src, Dst: dst, SrcClient: admin, DstClient: dstCl, Mirrors: adm}).AwaitCaughtUp("t")

	dstACLs := func() (out []string) {
		for _, s := range dst.Store.Image().ACLs() {
			out = append(out, fmt.Sprint(s.ACL, s.Mirrors))
		}
		return out
	}
	own := dstACLs()
	(&site{t: t, address: dst.Kafka()}).awaitStatusText("ACLs cannot be copied: DESCRIBE is missing")
	require.Equal(t, own, dstACLs())
	nodetest.CreateACLs(t, admin,
		nodetest.Allow("alice", messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribe))
	testkit.Await(t, "copied", func() error {
		var want []string
		for _, s := range src.Store.Image().ACLs() {
			if s.Type != messages.ACLClusterMirror {
				want = append(want, fmt.Sprint(s.ACL, []string{"m"}))
			}
		}
		want = append(want, own...)
		got := dstACLs()
		slices.Sort(want)
		slices.Sort(got)
		if !slices.Equal(want, got) || len(got) != 5 {
			return fmt.Errorf("%q, want %q", got, want)
		}
		return nil
	})
	nodetest.StopTopics(t, adm, "t")
	testkit.Await(t, "deleted", func() error { return adm.DeleteClusterMirror(t.Context(), "m") })
	testkit.Await(t, "no ACL is owned by a mirror", func() error {
		for _, s := range dst.Store.Image().ACLs() {
			if len(s.Mirrors) > 0 {
				return fmt.Errorf("%s is owned by %v", s.ACL, s.Mirrors)
			}
		}
		return nil
	})
	require.Len(t, dstACLs(), 5)
	var out strings.Builder
	require.Zero(t, run(t.Context(), []string{
		"audit", "--events", "--mirror", "m", "--bootstrap-server", dst.Kafka(),
	}, &out, io.Discard))
	require.Contains(t, out.String(), "acls copied")
	require.Contains(t, out.String(), "acls left")
}
