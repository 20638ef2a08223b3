//go:build integration

package node_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kagami/messages"
	"kagami/node"
	"kagami/persistence/metadata"
	"kagami/test/kafka/leak"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// secretsLongEnv names an environment variable that makes TestRollingRestartEnablesEncryption also
// rotate the key and scan the journal's files. This is optional because JetStream's Raft logs take
// 20 to 190 s to drop purged data, regardless of the write rate.
const secretsLongEnv = "KAGAMI_SECRETS_LONG"

// raftCompactionInterval is how often JetStream compacts a stream's Raft log. The first time can come before the filler
// data has been written.
const raftCompactionInterval = 2 * time.Minute

// Rolling restarts enable encryption in a running cluster. Afterwards no data directory contains a
// plaintext secret, and a node without the key cannot start.
func TestRollingRestartEnablesEncryption(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3}, withSCRAMListener()...)
	core, logs := observer.New(zapcore.DebugLevel)
	c.Logger = zap.New(core)
	c.Start(1, 2, 3)
	writeSecrets(t, c.Nodes[1].Kafka(), "m")
	adm, _, _ := nodetest.Connect(t, c.Nodes[1].Kafka())
	nodetest.CreateMirror(t, adm, "fill", map[string]*string{"bootstrap.servers": new("127.0.0.1:1")})
	first := newSecretsKey(t)
	second := newSecretsKey(t)
	scanner := secretScanner(t, c.Nodes[1], map[string]string{"first key": first, "second key": second})
	require.NotEmpty(t, scanner.ScanDir(t, c.Dir), "the scanner must find unencrypted secrets")

	roll := func(lines ...string) {
		file := keyFile(t, lines...)
		c.PerNode = func(messages.NodeID) []string { return []string{"kagami.secrets.key.file=" + file} }
		for _, id := range []messages.NodeID{1, 2, 3} {
			c.Stop(id)
			c.Start(id)
			for other := range c.Nodes { // SCRAM authentication must work on every node after each restart
				requireAuthentication(t, c.Nodes[other].Addr("SCRAM"), true)
			}
		}
	}
	long := os.Getenv(secretsLongEnv) != ""
	findLeaks := func(scanner *leak.Scanner) map[string][]string {
		found := scanner.ScanDir(t, c.Dir)
		if !long {
			maps.DeleteFunc(found, func(path string, _ []string) bool {
				return strings.Contains(path, "/"+node.JournalDir+"/")
			})
		}
		return found
	}
	fills := 0
	filling := 0
	if long {
		filling = 8
	}
	clean := func(what string, scanner *leak.Scanner, key string) {
		t.Helper()
		_, cl, _ := nodetest.Connect(t, c.Nodes[1].Kafka())
		testkit.AwaitWithin(t, 2*raftCompactionInterval+testkit.Timeout, what, func() error {
			// Write filler data, because JetStream removes purged data from disk only after another
			// 2 MiB of writes. Heartbeats alone would take too long to write that much.
			for range filling {
				fills++
				alter := nodetest.AlterMirror(t, cl, "fill", map[string]*string{
					"ssl.truststore.location": new(fmt.Sprint("/", strings.Repeat("x", 30<<10), fills)),
				})
				if alter.ErrorCode != 0 { // retry, because a controller election may be in progress
					return fmt.Errorf("alter the mirror: error %d", alter.ErrorCode)
				}
			}
			for id := range c.Nodes {
				counts := c.Nodes[id].Store.Image().SecretCounts()
				if len(counts) != 1 || counts[keyID(t, key)] == 0 {
					return fmt.Errorf("node %d has secrets under %v", id, counts)
				}
				if found := findLeaks(scanner); len(found) > 0 {
					return errors.New(leak.Describe(found))
				}
			}
			return nil
		})
	}
	// Restart each node with a key file that begins with "clear". The nodes can then decrypt with
	// the first key, but still write plaintext, because not every node has that key yet.
	roll("clear", first)
	require.Contains(t, c.Nodes[1].Store.Image().SecretCounts(), "")
	roll(first)
	clean("plaintext secrets disappear", scanner, first)
	writeSecrets(t, c.Nodes[2].Kafka(), "m2")
	require.Empty(t, findLeaks(scanner))

	for _, e := range logs.All() { // forwarded requests contain passwords, which must not be logged
		require.Empty(t, scanner.Find(fmt.Append(nil, e.Message, e.ContextMap())))
	}
	require.NotEmpty(t, logs.FilterLevelExact(zapcore.DebugLevel).All())
	for id := range c.Nodes {
		requireOwnerOnlyFiles(t, c.DataDir(id))
	}
	c.Stop(3)
	err := c.TryStart(3, "kagami.secrets.key.file=")
	require.ErrorIs(t, err, metadata.ErrSecretsKey)
	require.ErrorContains(t, err, keyID(t, first))
	c.Start(3)

	if !long {
		return
	}
	roll(first, second)
	roll(second, first)
	clean("the first key is no longer used", scanner, second)
	roll(second)
	for id := range c.Nodes {
		values, _ := decryptSecrets(t, c.Nodes[id], "m2")
		require.Equal(t, storePassword, values["ssl.truststore.password"])
	}
}

// A node is down while the others enable encryption, rotate the key and purge the old records. It
// restarts with the new key, catches up and purges its own plaintext secrets.
func TestNodeCatchesUpAfterMissingKeyRotation(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t,
		withSCRAMListener("authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"super.users=User:ANONYMOUS;User:u")...)
	writeSecrets(t, c.Nodes[1].Kafka(), "m")
	_, cl, kadmin := c.Connect(1)
	testkit.CreateTopic(t, cl, "before", 2, 3)
	acl := func(topic string) {
		b := kadm.NewACLs().Topics(topic).Allow("User:a").AllowHosts("*").ResourcePatternType(
			kadm.ACLPatternLiteral).Operations(kadm.OpRead)
		res, err := kadmin.CreateACLs(t.Context(), b)
		require.NoError(t, err)
		for _, r := range res {
			require.NoError(t, r.Err)
		}
	}
	acl("before")
	scanner := secretScanner(t, c.Nodes[1], nil)
	first := newSecretsKey(t)
	second := newSecretsKey(t)
	testkit.Await(t, "node 3 to know the ACL", func() error {
		if len(c.Nodes[3].Store.Image().ACLs()) == 0 {
			return errors.New("none")
		}
		return nil
	})
	c.Stop(3)
	for _, lines := range [][]string{{first}, {second, first}} {
		file := keyFile(t, lines...)
		c.PerNode = func(messages.NodeID) []string { return []string{"kagami.secrets.key.file=" + file} }
		c.Stop(1)
		c.Stop(2)
		c.Start(1, 2)
	}
	awaitPurged := func(id messages.NodeID) {
		t.Helper()
		testkit.AwaitWithin(t, testkit.Timeout, fmt.Sprint("node ", id, " purges old secrets"), func() error {
			img := c.Nodes[id].Store.Image()
			if counts := img.SecretCounts(); !maps.Equal(counts, map[string]int{keyID(t, second): 4}) {
				return fmt.Errorf("secrets under %v", counts)
			}
			dir := c.Nodes[id].Config.DataDir + "/__cluster_metadata-0"
			if found := scanner.ScanDir(t, dir); len(found) > 0 {
				return errors.New(leak.Describe(found))
			}
			return nil
		})
	}
	awaitPurged(1)
	awaitPurged(2)
	_, _, kadmin = c.Connect(1)
	acl("while")
	c.Start(3)
	awaitPurged(3)
	testkit.Await(t, "the same image", func() error {
		a := c.Nodes[1].Store.Image()
		b := c.Nodes[3].Store.Image()
		if len(a.ACLs()) != 2 || fmt.Sprint(a.ACLs()) != fmt.Sprint(b.ACLs()) || b.Topic("before") == nil ||
			len(b.Topic("before").Partitions) != 2 {
			return fmt.Errorf("ACLs %v and %v, topic %v", a.ACLs(), b.ACLs(), b.Topic("before"))
		}
		return nil
	})
	values, _ := decryptSecrets(t, c.Nodes[3], "m")
	require.Contains(t, values["sasl.jaas.config"], mirrorPassword)
	requireAuthentication(t, c.Nodes[3].Addr("SCRAM"), true)
}
