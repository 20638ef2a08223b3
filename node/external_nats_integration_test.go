//go:build integration

package node_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/membership"
	"kagami/cluster/rebuild"
	"kagami/messages"
	"kagami/node"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// startNATSCluster starts three NATS servers with TLS, an account for Kagami and an unrelated
// account.
func startNATSCluster(t *testing.T, cert, key string) (urls []string, servers []*server.Server) {
	t.Helper()
	dir := t.TempDir()
	addresses := []string{nodetest.FreeAddr(t), nodetest.FreeAddr(t), nodetest.FreeAddr(t)}
	for i, address := range addresses {
		file := filepath.Join(dir, fmt.Sprint(i, ".conf"))
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `
server_name: theirs-%d, listen: "127.0.0.1:-1", max_payload: 32MB
cluster { name: theirs, listen: "%s", routes: ["nats-route://%s"] }
jetstream { store_dir: "%s", max_file_store: 1TB }
tls { cert_file: "%s", key_file: "%s", timeout: 5 }
accounts {
  KAGAMI { jetstream: enabled, users: [{user: kagami, password: "right-4711"}] }
  OTHERS { jetstream: enabled, users: [{user: else, password: "x"}] }
  SYS { users: [{user: sys, password: "y"}] }
}
system_account: SYS
`, i, address, strings.Join(addresses, `", "nats-route://`), filepath.Join(dir, fmt.Sprint("js", i)), cert, key),
			0o600))
		s := runNATS(t, file)
		servers = append(servers, s)
		urls = append(urls, "tls://"+s.Addr().String())
	}
	return urls, servers
}

// Three nodes form a cluster on external NATS, replicate, and survive the loss of one NATS server
// and one node.
func TestNodesFormClusterOnExternalNATS(t *testing.T) {
	t.Parallel()
	files := testCertificates(t, 9)(9)
	path := func(i int) string { _, p, _ := strings.Cut(files[i], "="); return p }
	urls, servers := startNATSCluster(t, path(1), path(2))

	c := nodetest.NewCluster(t, nil, "nats.url="+strings.Join(urls, ","), "nats.user=kagami",
		"nats.password=right-4711", "nats.tls.ca.file="+path(0), "kagami.journal.max.bytes=67108864")
	c.Start(1, 2, 3)
	id := c.Nodes[1].ClusterID()
	require.Equal(t, id, c.Nodes[3].ClusterID())
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 6, 3)
	nodetest.Produce(t, cl, "t", 20)
	requireEncryptedReplication(t, c, cl)
	c.AwaitEqualReplicas("t", 6, 1, 2)
	c.AwaitEqualReplicas("t", 6, 1, 3)
	require.NoDirExists(t, c.DataDir(1)+"/"+node.JournalDir)

	servers[0].Shutdown()
	c.Stop(2)
	testkit.Await(t, "leaders move off node 2", func() error {
		for p := range int32(6) {
			if part := c.Nodes[1].Store.Image().Topic("t").Partitions[p]; part.Leader == 2 {
				return fmt.Errorf("partition %d is led by node 2", p)
			}
		}
		return nil
	})
	nodetest.Produce(t, cl, "t", 20)
	produceLarge(t, cl)
	c.Start(2)
	require.Equal(t, id, c.Nodes[2].ClusterID())
	c.AwaitEqualReplicas("t", 6, 1, 2)

	// Another cluster's data directory, wrong credentials and an unknown CA are rejected.
	alone, err := nodetest.TryStart(t, c.DataDir(4), "node.id=4")
	require.NoError(t, err)
	nodetest.Stop(t, alone)
	err = c.TryStart(4)
	require.ErrorIs(t, err, membership.ErrForeignCluster)
	require.ErrorContains(t, err, id)
	require.ErrorContains(t, err, alone.ClusterID())
	err = c.TryStart(5, "nats.password=wrong-0815")
	for i, url := range urls { // the error lists every server with its own failure
		want := "Authorization Violation (check nats.user"
		if i == 0 {
			want = "connection refused"
		}
		require.Regexp(t, regexp.QuoteMeta(url)+": [^;]*"+regexp.QuoteMeta(want), err.Error())
	}
	require.NotContains(t, err.Error(), "wrong-0815")
	err = c.TryStart(5, "nats.tls.ca.file=")
	require.ErrorAs(t, err, new(x509.UnknownAuthorityError))
	require.ErrorContains(t, err, "check nats.tls.ca.file")
	for _, e := range c.Logs.All() {
		require.NotContains(t, fmt.Sprint(e.Message, e.ContextMap()), "right-4711")
	}
}

func TestUnusableExternalNATSIsRejected(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, tc := range []struct {
		set  []string
		want string
	}{
		{[]string{"nats.url=nats://a:secret@h:1"}, "has a user"},
		{[]string{"nats.url=http://h:1"}, "isn't nats://"},
		{[]string{"nats.url=nats://h:1", "nats.user=u"}, "set together"},
		{[]string{"nats.url=nats://h:1", "nats.token=t", "nats.credentials.file=f"}, "more than one"},
		{[]string{"nats.url=nats://h:1", "cluster.peers=1@127.0.0.1:1,2@127.0.0.1:2"}, "nats.url"},
	} {
		_, err := node.LoadConfig("", nodetest.Settings(dir, tc.set...))
		require.ErrorContains(t, err, tc.want)
		require.NotContains(t, err.Error(), "secret")
	}
	for name, tc := range map[string]struct {
		change func(*server.Options)
		want   string
	}{
		"small messages": {func(o *server.Options) { o.MaxPayload = 1 << 20 }, "set max_payload"},
		"no JetStream":   {func(o *server.Options) { o.JetStream = false }, "JetStream isn't enabled"},
	} {
		t.Run(name, func(t *testing.T) {
			o := &server.Options{
				Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true, JetStream: true,
				StoreDir: t.TempDir(), MaxPayload: 32 << 20,
			}
			tc.change(o)
			s, err := server.NewServer(o)
			require.NoError(t, err)
			s.Start()
			defer s.Shutdown()
			require.True(t, s.ReadyForConnections(10*time.Second))
			c := nodetest.NewCluster(t, []messages.NodeID{}, "nats.url=nats://"+s.Addr().String())
			require.ErrorContains(t, c.TryStart(1), tc.want)
		})
	}
	require.NoError(t, os.RemoveAll(dir))
}

func TestRebuildMovesAClusterToNewExternalNATS(t *testing.T) {
	t.Parallel()
	newNATS := func() []string {
		return []string{
			"nats.url=" + startNATS(t, t.TempDir(), nodetest.FreeAddr(t), "").ClientURL(), "nats.journal.replicas=1",
		}
	}
	lost := nodetest.NewCluster(t, nil, newNATS()...)
	lost.Start(1)
	_, cl, _ := lost.Connect(1)
	nodetest.CreateTopic(t, cl, "t", 1, 5, nil)
	lost.Stop(1)

	c := nodetest.NewCluster(t, nil, newNATS()...)
	plan, err := rebuild.NewPlan(t.Context(), []string{lost.DataDir(1)})
	require.NoError(t, err)
	require.NoError(t, plan.Write(t.Context(), c.DataDir(1), messages.Requester{}, time.Now()))
	require.NoError(t, c.TryStart(1, "nats.url="))
	c.Stop(1)
	require.ErrorIs(t, c.TryStart(1, lost.Shared...), membership.ErrForeignCluster)
	c.Start(1)
	c.Start(2)
	c.AwaitEqualReplicas("t", 1, 1, 2)
	_, _, adm := c.Connect(2)
	require.EqualValues(t, 5, nodetest.EndOffset(t, adm, "t"))
}

func startNATS(t *testing.T, dir, listen, config string) *server.Server {
	t.Helper()
	file := filepath.Join(t.TempDir(), "nats.conf")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil,
		"listen: %q, max_payload: 32MB\njetstream { store_dir: %q, max_file_store: 1TB }\n%s", listen, dir, config),
		0o600))
	return runNATS(t, file)
}

func runNATS(t *testing.T, file string) *server.Server {
	t.Helper()
	// The Raft election timeout is shared by all NATS servers in the process, so set it to the
	// value that the Kagami nodes use by default.
	require.NoError(t, bus.SetElectionTimeout(time.Second))
	o, err := server.ProcessConfigFile(file)
	require.NoError(t, err)
	o.NoSigs = true
	o.NoLog = true
	s, err := server.NewServer(o)
	require.NoError(t, err)
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	require.True(t, s.ReadyForConnections(10*time.Second))
	return s
}

// A running node logs that NATS rejects its credentials, and recovers once they are accepted
// again.
func TestNodeSurvivesNATSAuthenticationOutage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	right := `authorization { token: "right-4711" }`
	s := startNATS(t, dir, nodetest.FreeAddr(t), right)
	address := s.Addr().String()
	c := nodetest.NewCluster(t, nil, "nats.url=nats://"+address, "nats.token=right-4711", "nats.journal.replicas=1",
		"default.replication.factor=1",
		"mirror.state.topic.replication.factor=1", "kagami.journal.max.bytes=67108864")
	c.Start(1)
	_, cl, _ := c.Connect(1)
	nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
	s.Shutdown()
	s.WaitForShutdown()
	s = startNATS(t, dir, address, `authorization { token: "another" }`)
	testkit.Await(t, "the rejection is logged", func() error {
		for _, e := range c.Logs.FilterMessage("connection to NATS lost; reconnecting").All() {
			if text := fmt.Sprint(e.ContextMap()); strings.Contains(text, "authorization violation") {
				require.NotContains(t, text, "-4711")
				return nil
			}
		}
		return errors.New("none")
	})
	s.Shutdown()
	s.WaitForShutdown()
	startNATS(t, dir, address, right)
	nodetest.Produce(t, cl, "t", 10)
	c.Stop(1) // stop the node now, because the test cleanup would stop NATS first
}

// natsJWT returns a server config in operator mode, and credentials files for a known and an
// unknown account.
func natsJWT(t *testing.T) (config, right, wrong string) {
	t.Helper()
	key := func(kp nkeys.KeyPair, err error) (nkeys.KeyPair, string) {
		t.Helper()
		require.NoError(t, err)
		public, err := kp.PublicKey()
		require.NoError(t, err)
		return kp, public
	}
	operator, operatorID := key(nkeys.CreateOperator())
	_, sysID := key(nkeys.CreateAccount())
	account, accountID := key(nkeys.CreateAccount())
	foreign, foreignID := key(nkeys.CreateAccount())
	encode := func(c jwt.Claims, by nkeys.KeyPair) string {
		t.Helper()
		text, err := c.Encode(by)
		require.NoError(t, err)
		return text
	}
	oc := jwt.NewOperatorClaims(operatorID)
	oc.SystemAccount = sysID
	ac := jwt.NewAccountClaims(accountID)
	ac.Limits.JetStreamLimits = jwt.JetStreamLimits{
		MemoryStorage: jwt.NoLimit, DiskStorage: jwt.NoLimit, Streams: jwt.NoLimit, Consumer: jwt.NoLimit,
	}
	config = fmt.Sprintf("operator: %q\nsystem_account: %s\nresolver: MEMORY\nresolver_preload: {\n %s: "+
		"%q\n %s: %q\n}\n", encode(oc, operator),
		sysID, sysID, encode(jwt.NewAccountClaims(sysID), operator), accountID, encode(ac, operator))
	credentials := func(name string, of nkeys.KeyPair, issuer string) string {
		t.Helper()
		user, userID := key(nkeys.CreateUser())
		uc := jwt.NewUserClaims(userID)
		uc.IssuerAccount = issuer
		seed, err := user.Seed()
		require.NoError(t, err)
		text, err := jwt.FormatUserConfig(encode(uc, of), seed)
		require.NoError(t, err)
		file := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(file, text, 0o600))
		return file
	}
	return config, credentials("right.creds", account, accountID), credentials("wrong.creds", foreign, foreignID)
}

// With each authentication method, a node can bootstrap, serve and restart. Wrong credentials
// yield an error with the server's address and the reason.
func TestNodeAuthenticatesToExternalNATSWithEachMethod(t *testing.T) {
	t.Parallel()
	certificates := testCertificates(t, 1, 2)
	untrusted := testCertificates(t, 3)
	file := func(of func(messages.NodeID) []string, id messages.NodeID, n int) string {
		_, path, _ := strings.Cut(of(id)[n], "=")
		return path
	}
	const ca, cert, key = 0, 1, 2
	jwtConfig, right, wrong := natsJWT(t)
	for name, tc := range map[string]struct {
		config       string
		right, wrong []string
		want         string
	}{
		"token": {
			`authorization { token: "right-4711" }`, []string{"nats.token=right-4711"},
			[]string{"nats.token=wrong-0815"}, "Authorization Violation",
		},
		"credentials": {
			jwtConfig, []string{"nats.credentials.file=" + right}, []string{"nats.credentials.file=" + wrong},
			"Authorization Violation",
		},
		"no credentials file": {
			jwtConfig, []string{"nats.credentials.file=" + right},
			[]string{"nats.credentials.file=" + filepath.Join(t.TempDir(), "none.creds")}, "none.creds",
		},
		"client certificate": {
			fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q, verify: true, timeout: 5 }",
				file(certificates, 1, cert), file(certificates, 1, key), file(certificates, 1, ca)),
			[]string{
				"nats.tls.ca.file=" + file(certificates, 2, ca),
				"nats.tls.certificate.file=" + file(certificates, 2, cert),
				"nats.tls.key.file=" + file(certificates, 2, key),
			},
			[]string{
				"nats.tls.ca.file=" + file(certificates, 2, ca),
				"nats.tls.certificate.file=" + file(untrusted, 3, cert), "nats.tls.key.file=" + file(untrusted, 3, key),
			},
			"nats.tls.certificate.file",
		},
		"no client certificate": {
			fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q, verify: true, timeout: 5 }",
				file(certificates, 1, cert), file(certificates, 1, key), file(certificates, 1, ca)),
			[]string{
				"nats.tls.ca.file=" + file(certificates, 2, ca),
				"nats.tls.certificate.file=" + file(certificates, 2, cert),
				"nats.tls.key.file=" + file(certificates, 2, key),
			},
			[]string{"nats.tls.ca.file=" + file(certificates, 2, ca)}, "nats.tls.certificate.file",
		},
		"user by certificate": {
			fmt.Sprintf(`tls { cert_file: %q, key_file: %q, ca_file: %q, verify_and_map: true, timeout: 5 }
authorization { users: [{user: "CN=node-2"}] }`, file(certificates, 1, cert), file(certificates, 1, key),
				file(certificates, 1, ca)),
			[]string{
				"nats.tls.ca.file=" + file(certificates, 2, ca),
				"nats.tls.certificate.file=" + file(certificates, 2, cert),
				"nats.tls.key.file=" + file(certificates, 2, key),
			},
			[]string{
				"nats.tls.ca.file=" + file(certificates, 2, ca),
				"nats.tls.certificate.file=" + file(certificates, 1, cert),
				"nats.tls.key.file=" + file(certificates, 1, key),
			},
			"Authorization Violation",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := "nats://" + startNATS(t, t.TempDir(), "127.0.0.1:-1", tc.config).Addr().String()
			c := nodetest.NewCluster(t, nil, "nats.url="+url, "nats.journal.replicas=1", "default.replication.factor=1",
				"mirror.state.topic.replication.factor=1", "kagami.journal.max.bytes=67108864")
			err := c.TryStart(2, tc.wrong...)
			require.ErrorContains(t, err, tc.want)
			require.ErrorContains(t, err, strings.TrimPrefix(url, "nats://"))
			require.NotContains(t, err.Error(), "-0815")
			c.Shared = append(c.Shared, tc.right...)
			c.Start(1)
			id := c.Nodes[1].ClusterID()
			_, cl, _ := c.Connect(1)
			nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
			c.Stop(1)
			c.Start(1)
			require.Equal(t, id, c.Nodes[1].ClusterID())
			for _, e := range c.Logs.All() {
				require.NotContains(t, fmt.Sprint(e.Message, e.ContextMap()), "-4711")
			}
		})
	}
}

// Nodes shut down cleanly while external NATS is down, without waiting for every subscription to
// drain.
func TestNodesShutDownWhileExternalNATSIsDown(t *testing.T) {
	t.Parallel()
	s := startNATS(t, t.TempDir(), "127.0.0.1:-1", "")
	c := nodetest.NewCluster(t, nil, "nats.url=nats://"+s.Addr().String(), "nats.journal.replicas=1",
		"default.replication.factor=1",
		"mirror.state.topic.replication.factor=1", "kagami.journal.max.bytes=67108864")
	c.Start(1, 2)
	_, cl, _ := c.Connect(1)
	nodetest.CreateTopic(t, cl, "t", 4, 10, nil)
	s.Shutdown()
	s.WaitForShutdown()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		c.Stop(1)
		c.Stop(2)
	}()
	select {
	case <-ended:
	case <-time.After(60 * time.Second):
		// A node that waited for its NATS subscriptions to drain would take about 100 s.
		require.Fail(t, "the nodes did not shut down")
		<-ended
	}
}
