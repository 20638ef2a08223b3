package world

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/client"
	"kagami/cmd/cli"
	"kagami/internal/network"
	"kagami/node"
	"kagami/test/memnet"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// smallInternalTopics has the settings that avoid most idle partitions, which cost much of a scenario's time.
var smallInternalTopics = []string{
	"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=8", "mirror.state.topic.num.partitions=2",
}

// site is a cluster of one node. Applications and mirrors log in on its SASL listener and are subject to
// ACLs. The operator and the oracle are super users, usually on its plain listener, and no fault cuts them off.
type site struct {
	*world
	name           string
	number         int    // the first digit of its ports
	address, login string // of the plain and the SASL listener
	admin          string // the admin server's address
	dir            string
	settings       []string
	disk           nodetest.Disk

	node      *node.Node // nil while the site is down
	startedAt time.Time
	host      *memnet.Host
	cl        *kgo.Client
	adm       *kadm.Client

	source     *site // the site that its mirror copies
	lastStatus client.MirrorStatus
	hasMirror  bool
	declared   string             // the mirrors file that was last applied
	retired    map[string]bool    // topics that the operator no longer expects to follow the source
	completeAt time.Time          // the latest time up to which a status has shown all topics to be copied
	readers    map[string]*reader // by topic
	deeds      []*deed            // in order; empty unless the world is audited

	hadLateClient bool // a client has written or committed here after a move had begun

	ledger
}

// mirrorName is the name of each site's mirror.
const mirrorName = "m"

func (w *world) newSite(name string, number int, settings []string) *site {
	return w.newSiteIn(filepath.Join(w.dir, name), name, number, settings)
}

func (w *world) newSiteIn(dir, name string, number int, settings []string) *site {
	s := &site{
		world: w, name: name, number: number, dir: dir, retired: map[string]bool{}, readers: map[string]*reader{},
		completeAt: time.Now(), ledger: newLedger(),
	}
	s.address = fmt.Sprintf("%s:%d092", name, number)
	s.login = fmt.Sprintf("%s:%d093", name, number)
	s.admin = fmt.Sprintf("127.0.0.1:%d644", number)
	if testing.Short() {
		settings = slices.Concat(smallInternalTopics, settings)
	}
	s.settings = append([]string{
		"log.dirs=" + s.dir, "listeners=PLAINTEXT://" + s.address + ",SASL_PLAINTEXT://" + s.login,
		"kagami.admin.listen=" + s.admin,
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config=" + plainUsers(),
		nodetest.EnableACLs, "super.users=User:ANONYMOUS;User:" + strings.Join(operators, ";User:"),
	}, settings...)
	s.start()
	s.mustRun("acl add --allow-principal User:mirror-a --allow-principal User:mirror-b --allow-principal " +
		"User:mirror-c --operation All --cluster --topic * --group * --transactional-id * --cluster-mirror *")
	return s
}

func (s *site) String() string { return strings.ToUpper(s.name) }

func (s *site) isUp() bool { return s.node != nil }

func (s *site) isLikeKafka() bool { return s.fromKafka && s.name == "a" }

func (s *site) start() {
	s.logf("%s starts", s)
	cfg, err := node.LoadConfig("", s.settings)
	require.NoError(s.t, err)
	cfg.DiskSpace = s.disk.Space
	s.host = virtual.Network().Host(s.name)
	encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{
		MessageKey: "msg", EncodeDuration: zapcore.StringDurationEncoder, ConsoleSeparator: " ",
	})
	log := zap.New(zapcore.NewCore(encoder, zapcore.AddSync(siteLog{s}), zap.InfoLevel),
		zap.WrapCore(func(core zapcore.Core) zapcore.Core {
			return zapcore.NewSamplerWithOptions(core, time.Minute, 12, 0)
		}))
	var host network.Network = s.host
	if s.isLikeKafka() {
		_, port, _ := strings.Cut(s.login, ":")
		host = likeKafka{host, port}
	}
	s.node, err = node.Start(network.With(s.t.Context(), host), cfg, log, zap.NewAtomicLevel())
	require.NoError(s.t, err, "start %s", s)
	s.cl, err = testkit.NewClient(s.address, client.MaxVersions())
	require.NoError(s.t, err)
	s.adm = kadm.NewClient(s.cl)
	s.startedAt = time.Now()
}

// The trace leaves out these log messages.
var routineLog = regexp.MustCompile(`^(ignoring an unknown config|listen|this node is the controller)`)

type siteLog struct{ *site }

func (l siteLog) Write(line []byte) (int, error) {
	if !routineLog.Match(line) {
		l.trace.add(false, fmt.Sprintf("%s: %.400s", l.site, line))
	}
	return len(line), nil
}

// close shuts the node down cleanly, if it is up.
func (s *site) close() {
	if !s.isUp() {
		return
	}
	s.cl.Close()
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()
	require.NoError(s.t, s.node.Close(ctx), "stop %s", s)
	s.node = nil
}

// crash is like kill -9: the node's connections end, and its files stay as they are at this moment.
func (s *site) crash() {
	s.logf("%s crashes", s)
	s.crashWith(s.copyFiles())
}

// copyFiles returns a directory with the node's files as they are at this moment.
func (s *site) copyFiles() (files string) {
	synctest.Wait() // nothing else runs until this goroutine waits again
	files = s.dir + ".copy"
	require.NoError(s.t, os.CopyFS(files, os.DirFS(s.dir)))
	return files
}

// crashWith kills the node, and replaces its files with a copy.
func (s *site) crashWith(files string) {
	s.host.Crash()
	s.close()
	require.NoError(s.t, os.RemoveAll(s.dir))
	require.NoError(s.t, os.Rename(files, s.dir))
}

// result is the outcome of a command.
type result struct {
	code     int
	out, err string
}

func (r result) ok() bool { return r.code == 0 }

func (r result) String() string { return strings.TrimSpace(r.err + r.out) }

// run runs a kagami command against the site, and adds it to the trace. Its arguments have no spaces.
func (s *site) run(format string, args ...any) result {
	return s.runWithInput("", fmt.Sprintf(format, args...))
}

// The trace leaves out the output of these commands if they succeed.
var routineCommand = regexp.MustCompile(`^(acl|user|topic) `)

func (s *site) runWithInput(input, command string) result {
	s.logf("%s$ kagami %s", s, command)
	run := s.runQuietly
	if s.audited && auditName(command) != "" && !s.isLikeKafka() {
		run = s.runAudited
	}
	r := run(input, command)
	if !r.ok() || !routineCommand.MatchString(command) {
		s.logf("exit %d: %.3000s",
			r.code, strings.NewReplacer("\n\n", "\n            ", "\n", "\n            ").Replace(r.String()))
	}
	return r
}

func (s *site) runQuietly(input, command string) result { return s.runOn(s.address, input, command) }

func (s *site) runOn(address, input, command string) result {
	var out, errs bytes.Buffer
	code := cli.Run(s.t.Context(), append(strings.Fields(command), "--bootstrap-server", address),
		strings.NewReader(input), &out, &errs)
	return result{code, out.String(), errs.String()}
}

func (s *site) mustRun(format string, args ...any) result {
	r := s.run(format, args...)
	require.True(s.t, r.ok(), "%s: %s", fmt.Sprintf(format, args...), r)
	return r
}

// status returns what kagami status prints for the topics that match the patterns.
func (s *site) status(patterns string) (m client.MirrorStatus) {
	r := s.runQuietly("", "status --json --topics "+patterns)
	var mirrors []client.MirrorStatus
	require.NoError(s.t, json.Unmarshal([]byte(r.out), &mirrors), "status of %s: %s", s, r)
	m = mirrors[0]
	s.lastStatus = m
	s.notePoints(m)
	text := fmt.Sprintf("%s$ kagami status --topics %s\n            %s, window %d ms: %s",
		s, patterns, m.Status, m.RPOMillis, m.Reason)
	for _, f := range m.Findings {
		text += fmt.Sprintf("\n            %s (risk: %t): %.250s", f.Kind, f.Risk, f)
	}
	s.logf("%s", text)
	return m
}

// mirrorConfigs returns the settings with which the site connects to its source.
func (s *site) mirrorConfigs() []string {
	return []string{
		"bootstrap.servers=" + s.source.login, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN",
		jaasOf("mirror-" + s.name),
		fmt.Sprint("mirror.users.import=", !s.source.isLikeKafka()), "mirror.groups.exclude=.*" + readerSuffix,
		fmt.Sprint("mirror.rewind.ms=", s.window.Milliseconds()),
		"mirror.acl.include=*;*;*;ALLOW,*;*;*;DENY;User:[^m].*", // a fault's DENY for a mirror must end with it
	}
}

// writeFile returns the path of a new file with the given lines.
func (w *world) writeFile(lines ...string) string {
	return nodetest.WriteFile(w.t, filepath.Join(w.dir, fmt.Sprint("file", w.serial.Add(1))), strings.Join(lines, "\n"))
}

// topics returns the site's topics whose names have the prefix, in order.
func (s *site) topics(prefix string) []kadm.TopicDetail {
	all, err := s.adm.ListTopics(kadm.WithAuthorizedOps(s.t.Context())) // the option bypasses the client's cache
	require.NoError(s.t, err)
	return slices.DeleteFunc(all.Sorted(), func(t kadm.TopicDetail) bool {
		return !strings.HasPrefix(t.Topic, prefix) || strings.HasPrefix(t.Topic, "__")
	})
}

// topic returns a topic's metadata, and whether it exists.
func (s *site) topic(name string) (kadm.TopicDetail, bool) {
	for _, t := range s.topics(name) {
		if t.Topic == name {
			return t, true
		}
	}
	return kadm.TopicDetail{}, false
}

func namesOf(topics []kadm.TopicDetail) (names []string) {
	for _, t := range topics {
		names = append(names, t.Topic)
	}
	return names
}
