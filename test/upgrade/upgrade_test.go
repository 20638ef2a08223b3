//go:build integration

package upgrade

import (
	"archive/zip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"kagami/cmd/cli"
	"kagami/internal/clock"
	"kagami/internal/network"
	"kagami/messages"
	"kagami/persistence"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestCurrentFormatHasArchives(t *testing.T) {
	for _, contents := range []string{"nodes-1", "nodes-3", "reversal-target", "reversal-return"} {
		require.FileExists(t, fmt.Sprintf("testdata/format-%d-%s.zip", persistence.FormatVersion, contents))
	}
}

func TestDataDirectoriesOfEveryFormatKeepTheirContents(t *testing.T) {
	openEach(t, "nodes-*", func(o opened) {
		o.checkRecords()
		o.checkAccess()
		o.checkMirrors()
		o.checkTarget()
		o.checkFailovers()
	})
}

// openEach checks the archives of every format whose names end with a pattern.
func openEach(t *testing.T, contents string, check func(opened)) {
	t.Helper()
	t.Parallel()
	archives, err := filepath.Glob("testdata/format-*-" + contents + ".zip")
	require.NoError(t, err)
	require.NotEmpty(t, archives)
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			t.Parallel()
			check(open(t, archive))
		})
	}
}

// opened is a cluster that runs on a copy of an archive.
type opened struct {
	*nodetest.Cluster
	Facts
}

func open(t *testing.T, archive string) (o opened) {
	t.Helper()
	files, err := zip.OpenReader(archive)
	require.NoError(t, err)
	defer files.Close()
	text, err := fs.ReadFile(files, FactsFile)
	require.NoError(t, errors.Join(err, json.Unmarshal(text, &o.Facts)))
	ids := []messages.NodeID{1, 2, 3}[:o.Facts.Nodes]
	o.Cluster = nodetest.NewCluster(t, ids,
		"listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms=SCRAM-SHA-512",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
		"kagami.secrets.key.file="+nodetest.WriteFile(t, filepath.Join(t.TempDir(), "keys"), o.SecretsKey))
	if len(ids) == 1 {
		clear(o.Peers)
	}
	require.NoError(t, os.CopyFS(o.Dir, files))
	o.Clock = earlierClock{by: time.Since(o.StoppedAt).Truncate(time.Second)}
	require.WithinDuration(t, o.StoppedAt, o.Clock.Now(), time.Minute, "the layout of time.Time has changed")
	var starting errgroup.Group
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	for _, id := range ids {
		starting.Go(func() error { return o.TryStartContext(network.With(ctx, noSource{}), id) })
	}
	require.NoError(t, starting.Wait())
	for _, n := range o.Cluster.Nodes {
		require.Equal(t, o.ClusterID, n.ClusterID())
		require.Zero(t, cli.Run(ctx, []string{"cluster", "wait", "--admin", n.AdminURL()}, nil, t.Output(), t.Output()))
	}
	return o
}

// earlierClock is like a system clock that has been set back, so that nothing in an archive has expired.
type earlierClock struct {
	clock.Wall
	by time.Duration // whole seconds
}

// Now changes only the wall-clock reading, which package time has no function for. Its seconds begin at bit 30 of the
// first word.
func (c earlierClock) Now() time.Time {
	now := time.Now()
	*(*uint64)(unsafe.Pointer(&now)) -= uint64(c.by/time.Second) << 30 // open checks the result
	return now
}

// noSource keeps the nodes from connecting to the former addresses of their source and target, where another test may
// listen now.
type noSource struct{ network.TCP }

func (noSource) Dial(context.Context, string, string) (net.Conn, error) {
	return nil, errors.New("the cluster no longer exists")
}

// try runs a kagami command, whose arguments contain no spaces.
func (o opened) try(command string) (output string, code int) {
	args := strings.Fields(command)
	if !strings.Contains(command, " -b ") && !strings.Contains(command, " --admin ") {
		args = append(args, "-b", o.Cluster.Nodes[1].Kafka())
	}
	var stdout, stderr testkit.Output
	code = cli.Run(o.T.Context(), args, nil, &stdout, &stderr)
	if code != 0 {
		return stdout.String() + stderr.String(), code
	}
	return stdout.String(), code
}

func (o opened) kagami(command string) string {
	o.T.Helper()
	output, code := o.try(command)
	require.Zero(o.T, code, "%s: %s", command, output)
	return output
}

func (o opened) requireRefused(command, reason string) {
	o.T.Helper()
	output, code := o.try(command)
	require.NotZero(o.T, code, command)
	require.Contains(o.T, output, reason)
}

// requireValues requires that the JSON lines of a command have exactly the given values.
func (o opened) requireValues(command string, want []string) {
	o.T.Helper()
	var got []string
	for _, m := range regexp.MustCompile(`"value":"([^"]*)"`).FindAllStringSubmatch(o.kagami(command), -1) {
		got = append(got, m[1])
	}
	require.Equal(o.T, want, got, command)
}

func numbers(first, last int) (values []string) {
	for n := first; n <= last; n++ {
		values = append(values, fmt.Sprint(n))
	}
	return values
}

// write dates its record by the nodes' clock, because they refuse one from the future.
func (o opened) write(topic string) error {
	_, cl, _ := o.Connect(1)
	return cl.ProduceSync(o.T.Context(), &kgo.Record{Topic: topic, Timestamp: o.Clock.Now()}).FirstErr()
}

func (o opened) requireGroupOffset(want int64) {
	o.T.Helper()
	_, _, adm := o.Connect(1)
	offsets, err := adm.FetchOffsets(o.T.Context(), "shop")
	require.NoError(o.T, err)
	require.Equal(o.T, want, offsets["orders"][0].At)
}

func (o opened) checkRecords() {
	o.requireValues("topic consume orders --json", numbers(1, 150))
	o.requireValues("topic consume payments --json", numbers(1, 100))
	o.requireValues("topic consume purged --json", numbers(31, 100))
	o.requireValues("quarantine export --topic purged", numbers(1, 30))
	o.requireValues("topic consume moved --json", append(numbers(1, 100), "written"))
	require.Regexp(o.T, fmt.Sprintf(`"offset":%d,.*"value":"written"`, o.WrittenAt),
		o.kagami("topic consume moved --json"))
	o.requireGroupOffset(90)
	require.Contains(o.T, o.kagami("topic describe orders --json"), `"max.message.bytes":"2000000"`)
}

func (o opened) checkAccess() {
	login := func(password string) string {
		return " -b " + o.Cluster.Nodes[1].Addr("SASL_PLAINTEXT") + " --command-config " +
			nodetest.WriteFile(o.T, filepath.Join(o.T.TempDir(), "login"),
				"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=shop\nsasl.password="+
					password)
	}
	o.requireValues("topic consume orders --json"+login("shop-4711"), numbers(1, 150))
	o.requireRefused("topic consume payments"+login("shop-4711"), "not authorized")
	o.requireRefused("topic consume orders"+login("wrong"), "authentication")
}

func (o opened) checkMirrors() {
	require.ErrorIs(o.T, o.write("orders"), kerr.PolicyViolation)
	require.ErrorIs(o.T, o.write("payments"), kerr.PolicyViolation)
	require.NoError(o.T, o.write("moved"))
	require.Regexp(o.T, `mirror.rewind.ms: "?86400000`, o.kagami("mirror export"))
	require.Contains(o.T, o.kagami("audit --mirror dr --events"), "STOPPED")
}

// checkTarget waits until the feed has noticed that its target is gone, because the exit code changes at that moment.
func (o opened) checkTarget() {
	testkit.Await(o.T, "the feed tries the stored controllers", func() error {
		output, code := o.try("target status --mirror fed --json")
		if code == 0 || !strings.Contains(output, "the cluster no longer exists") {
			return errors.New(output)
		}
		require.Contains(o.T, output, fmt.Sprint(o.GuestID))
		return nil
	})
}

// checkFailovers uses the stored consistent point and restore points. The source is gone, so no new ones can have been
// made.
func (o opened) checkFailovers() {
	before := o.kagami("topic consume ledger --json")
	require.Contains(o.T, o.kagami("failover --mirror dr --topics ledger --yes --json"), `"consistent":["ledger"]`)
	require.NotEmpty(o.T, before)
	require.Equal(o.T, before, o.kagami("topic consume ledger --json"))

	o.kagami("failover --mirror dr --topics orders --yes --at " + o.RewindTo.Format(time.RFC3339))
	o.requireValues("topic consume orders --json", numbers(1, 100))
	o.requireGroupOffset(40)

	o.kagami("failover --mirror fed --to kagami --yes")
	for _, topic := range []string{"ledger", "orders", "payments"} {
		require.NoError(o.T, o.write(topic))
	}
}
