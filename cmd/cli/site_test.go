package cli

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// site is a cluster whose mirror "m" is operated through kafka-cluster-mirrors.
type site struct {
	t       *testing.T
	node    *nodetest.Node
	dir     string
	address string
	options []string // node configs (key=value) that override the test defaults
	mirrors *client.Client
	cl      *kgo.Client
	adm     *kadm.Client
}

func (s *site) start() {
	defaults := []string{
		"listeners=PLAINTEXT://" + s.address, nodetest.EnableACLs, "allow.everyone.if.no.acl.found=true",
	}
	s.node = nodetest.Start(s.t, s.dir, append(defaults, s.options...)...)
	s.mirrors, s.cl, s.adm = nodetest.Connect(s.t, s.address)
}

func (s *site) createMirrorOf(source *site) {
	s.t.Helper()
	nodetest.CreateMirror(s.t, s.mirrors, "m", map[string]*string{"bootstrap.servers": &source.address})
}

// runTool runs kafka-cluster-mirrors and requires the exit code wantCode. It returns standard
// output followed by standard error.
func (s *site) runTool(wantCode int, args string) string {
	s.t.Helper()
	code, out, errs := runMirrorsTool(s.t, s.node, strings.Fields(args)...)
	require.Equal(s.t, wantCode, code, "%s: %s%s", args, out, errs)
	return out + errs
}

func (s *site) mustRunTool(args string) string { s.t.Helper(); return s.runTool(exitOK, args) }

func (s *site) awaitOutput(args, want string) {
	s.t.Helper()
	testkit.Await(s.t, args+" shows "+want, func() error {
		if out := s.mustRunTool(args); !strings.Contains(out, want) {
			return errors.New(out)
		}
		return nil
	})
}

func (s *site) runKagami(args ...string) (string, error) {
	var out bytes.Buffer
	if run(s.t.Context(), append(args, "--bootstrap-server", s.address), &out, &out) != exitOK {
		return "", errors.New(out.String())
	}
	return out.String(), nil
}

func (s *site) awaitCopyOf(source *site) {
	s.t.Helper()
	testkit.Await(s.t, "the copy is complete", func() error {
		if _, err := describedTruncations(s.t, s.node); err != nil {
			return fmt.Errorf("%w: %s", err, s.mustRunTool("--describe --failed"))
		}
		if got, want := fmt.Sprint(endOffsets(s.t, s.cl)), fmt.Sprint(endOffsets(s.t, source.cl)); got != want {
			return fmt.Errorf("log ends are %s, want %s", got, want)
		}
		_, err := s.runKagami("verify", "--mirror", "m", "--deep")
		return err
	})
}

// produce writes records to topic "t" with a new producer, which also proves that the topic is
// writable.
func (s *site) produce(records int) {
	s.t.Helper()
	_, cl, _ := nodetest.Connect(s.t, s.address)
	nodetest.Produce(s.t, cl, "t", records)
}

func (s *site) denyOperation(kind messages.ACLResourceType, name string, op kmsg.ACLOperation) {
	s.t.Helper()
	denied := nodetest.Allow("ANONYMOUS", kind, name, messages.ACLOperation(op))
	denied.PermissionType = kmsg.ACLPermissionTypeDeny
	nodetest.CreateACLs(s.t, s.cl, nodetest.Allow("ANONYMOUS", kind, name, messages.ACLOperation(kmsg.ACLOperationAll)),
		denied)
}

func (s *site) setMirrorVersion(level int16) {
	s.t.Helper()
	update := kmsg.UpdateFeaturesRequestFeatureUpdate{Feature: "mirror.version", MaxVersionLevel: level, UpgradeType: 1}
	if level == 0 {
		update.AllowDowngrade = true
		update.UpgradeType = 3
	}
	req := kmsg.NewPtrUpdateFeaturesRequest()
	req.FeatureUpdates = append(req.FeatureUpdates, update)
	_, err := req.RequestWith(s.t.Context(), s.cl)
	require.NoError(s.t, err)
	require.EqualValues(s.t, level, s.node.Store.Image().MirrorVersion())
}

func (s *site) requireAudit(want string) {
	s.t.Helper()
	out, err := s.runKagami("audit", "--mirror", "m", "--events")
	require.NoError(s.t, err)
	require.Contains(s.t, out, want)
}

func (s *site) deleteRecordsBelow(offset int64) {
	s.t.Helper()
	deleted, err := s.adm.DeleteRecords(s.t.Context(), kadm.OffsetsList{{Topic: "t", At: offset}}.Offsets())
	require.NoError(s.t, errors.Join(err, deleted.Error()))
}

func (s *site) awaitQuarantined(records int) {
	s.t.Helper()
	testkit.Await(s.t, fmt.Sprint("at least ", records, " records are in quarantine"), func() error {
		out, err := s.runKagami("quarantine", "export", "--topic", "t")
		if got := strings.Count(out, "\n"); err == nil && got < records {
			return fmt.Errorf("it has %d", got)
		}
		return err
	})
}

func (s *site) losePartition() {
	s.t.Helper()
	nodetest.Stop(s.t, s.node)
	require.DirExists(s.t, filepath.Join(s.dir, "t-0"))
	require.NoError(s.t, os.RemoveAll(filepath.Join(s.dir, "t-0")))
	// The node refuses to serve the partition until an operator creates an empty directory for it.
	require.NoError(s.t, os.Mkdir(filepath.Join(s.dir, "t-0"), 0o700))
	s.start()
}

func newSite(t *testing.T) *site {
	t.Helper()
	s := &site{t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t)}
	s.start()
	return s
}

// mirroredSites returns a source cluster with 20 records in partition 0 of topic "t", and a
// destination cluster that has mirrored them.
func mirroredSites(t *testing.T) (a, b *site) {
	t.Helper()
	a = newSite(t)
	b = newSite(t)
	nodetest.CreateTopic(t, a.cl, "t", 2, 20, nil)
	b.createMirrorOf(a)
	b.mustRunTool("--start --topics t")
	b.awaitCopyOf(a)
	return a, b
}
