package kafkacli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/messages/wire/wiretest"
)

// fakeSource is a mirrorSource with a fixed list of topics.
type fakeSource struct {
	topics map[string]fetch.SourceTopic
	err    error
}

func (s *fakeSource) Topics(context.Context, []string) (fetch.Cluster, error) {
	return fetch.Cluster{ID: "src", Topics: s.topics}, s.err
}

func (s *fakeSource) Close() error { return nil }

// fakeDestination is a scripted cluster against which tests run kafka-cluster-mirrors.
type fakeDestination struct {
	*wiretest.Cluster
	source     *fakeSource
	connection map[string]string // the configs with which the tool connected to the source
}

func newFakeDestination(t *testing.T) *fakeDestination {
	t.Helper()
	c, err := wiretest.NewCluster(1)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	c.Handle(wire.KeyListClusterMirrors, func(int32, kmsg.Request) kmsg.Response {
		return wire.NewPtrListClusterMirrorsResponse()
	})
	return &fakeDestination{Cluster: c, source: &fakeSource{}}
}

// runMirrors runs kafka-cluster-mirrors against the destination.
func (d *fakeDestination) runMirrors(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	m := newMirrorsTool(Streams{&out, &errs})
	m.pollInterval = time.Millisecond
	m.source = func(_ context.Context, _ string, configs map[string]string) (mirrorSource, error) {
		d.connection = configs
		return d.source, nil
	}
	code = m.execute(t.Context(), append([]string{"--bootstrap-server", d.Addr(0)}, args...), m.Streams, m.run)
	return code, out.String(), errs.String()
}

// trimLineEnds removes the padding at the end of every line.
func trimLineEnds(s string) string {
	lines := strings.Split(s, "\n")
	for i := range lines {
		lines[i] = strings.TrimRight(lines[i], " ")
	}
	return strings.Join(lines, "\n")
}

// acceptTopics serves start, stop, pause, resume and recover requests. A topic succeeds unless
// codes has an error code for it.
func (d *fakeDestination) acceptTopics(codes map[string]int16, message *string) {
	d.Handle(wire.KeyStartMirrorTopics, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := wire.NewPtrStartMirrorTopicsResponse()
		resp.ErrorMessage = message
		for _, t := range req.(*wire.StartMirrorTopicsRequest).Topics {
			resp.Topics = append(resp.Topics, wire.StartMirrorTopicsResponseTopicResult{
				Name: t.TopicName, ErrorCode: codes[t.TopicName],
			})
		}
		return resp
	})
	d.Handle(wire.KeyStopMirrorTopics, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := wire.NewPtrStopMirrorTopicsResponse()
		resp.ErrorMessage = message
		for _, t := range req.(*wire.StopMirrorTopicsRequest).Topics {
			resp.Topics = append(resp.Topics, wire.StopMirrorTopicsResponseTopicResult{
				Name: t.TopicName, ErrorCode: codes[t.TopicName],
			})
		}
		return resp
	})
	d.Handle(wire.KeyPauseMirrorTopics, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := wire.NewPtrPauseMirrorTopicsResponse()
		for _, t := range req.(*wire.PauseMirrorTopicsRequest).Topics {
			resp.Topics = append(resp.Topics, wire.PauseMirrorTopicsResponseTopicResult{
				Name: t.TopicName, ErrorCode: codes[t.TopicName],
			})
		}
		return resp
	})
	d.Handle(wire.KeyResumeMirrorTopics, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := wire.NewPtrResumeMirrorTopicsResponse()
		for _, t := range req.(*wire.ResumeMirrorTopicsRequest).Topics {
			resp.Topics = append(resp.Topics, wire.ResumeMirrorTopicsResponseTopicResult{
				Name: t.TopicName, ErrorCode: codes[t.TopicName],
			})
		}
		return resp
	})
	d.Handle(wire.KeyRecoverMirrorTopics, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := wire.NewPtrRecoverMirrorTopicsResponse()
		for _, t := range req.(*wire.RecoverMirrorTopicsRequest).Topics {
			resp.Topics = append(resp.Topics, wire.RecoverMirrorTopicsResponseTopicResult{
				Name: t.TopicName, ErrorCode: codes[t.TopicName],
			})
		}
		return resp
	})
}

type part = wire.DescribeClusterMirrorsResponsePartitionDetail

func describedPartition(partition int32, source, dest, lag int64, state string) part {
	p := wire.NewDescribeClusterMirrorsResponsePartitionDetail()
	p.PartitionIndex = partition
	p.SourceOffset = source
	p.DestinationOffset = dest
	p.Lag = lag
	p.State = state
	return p
}

// serveDescribe serves DescribeClusterMirrors from partitions keyed by mirror and topic.
func (d *fakeDestination) serveDescribe(mirrors map[string]map[string][]part) {
	d.Handle(wire.KeyDescribeClusterMirrors, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := wire.NewPtrDescribeClusterMirrorsResponse()
		requested := req.(*wire.DescribeClusterMirrorsRequest).MirrorNames
		for _, name := range requested {
			if mirrors[name] == nil {
				resp.Mirrors = append(resp.Mirrors, wire.DescribeClusterMirrorsResponseDescribedMirror{
					MirrorName: name, ErrorCode: wire.CodeUnknownClusterMirror,
				})
			}
		}
		for name, topics := range mirrors {
			if len(requested) > 0 && requested[0] != name {
				continue
			}
			m := wire.NewDescribeClusterMirrorsResponseDescribedMirror()
			m.MirrorName = name
			for topic, ps := range topics {
				m.Topics = append(m.Topics, wire.DescribeClusterMirrorsResponseTopicPartitions{
					TopicName: topic, Partitions: ps,
				})
			}
			resp.Mirrors = append(resp.Mirrors, m)
		}
		return resp
	})
}

// serveConfigs serves DescribeConfigs. A nil value is a hidden password, and a nil map means that
// the mirror does not exist.
func (d *fakeDestination) serveConfigs(configs map[string]*string) {
	d.Handle(32, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := kmsg.NewPtrDescribeConfigsResponse()
		for _, r := range req.(*kmsg.DescribeConfigsRequest).Resources {
			res := kmsg.NewDescribeConfigsResponseResource()
			res.ResourceType = r.ResourceType
			res.ResourceName = r.ResourceName
			if configs == nil {
				res.ErrorCode = wire.CodeUnknownClusterMirror
			}
			for name, value := range configs {
				cfg := kmsg.NewDescribeConfigsResponseResourceConfig()
				cfg.Name = name
				cfg.Value = value
				cfg.IsSensitive = value == nil
				res.Configs = append(res.Configs, cfg)
			}
			resp.Resources = append(resp.Resources, res)
		}
		return resp
	})
}

func TestMirrorsToolRejectsInvalidArguments(t *testing.T) {
	b := newFakeDestination(t)
	for name, tc := range map[string]struct {
		args  []string
		want  string
		usage bool
	}{
		"no action":      {nil, oneAction, true},
		"two actions":    {[]string{"--list", "--describe"}, oneAction, true},
		"mirror missing": {[]string{"--delete"}, "--mirror must be specified", false},
		"config missing": {
			[]string{"--create", "--mirror", "m"}, "--mirror-config must be specified when creating a mirror", false,
		},
		"start lacks topics": {
			[]string{"--start", "--mirror", "m"}, "--topics must be specified when starting mirror topic(s)", false,
		},
		"stop lacks topics": {
			[]string{"--stop", "--mirror", "m", "--topics", ""},
			"--topics must be specified when stopping mirror topic(s)", false,
		},
		"pause lacks topics": {
			[]string{"--pause", "--mirror", "m"}, "--topics must be specified when pausing mirror topic(s)", false,
		},
		"resume lacks topics": {
			[]string{"--resume", "--mirror", "m"}, "--topics must be specified when resuming mirror topic(s)", false,
		},
		"recover lacks topics": {
			[]string{"--recover", "--mirror", "m"}, "--topics must be specified when recovering mirror topic(s)", false,
		},
		"exclude misplaced": {
			[]string{"--stop", "--mirror", "m", "--topics", "t", "--exclude", "x"},
			"--exclude is only valid with --start", false,
		},
		"json misplaced": {
			[]string{"--list", "--json"}, "--json is only supported for describing mirrors", false,
		},
		"failed misplaced": {
			[]string{"--list", "--failed"}, "--failed is only supported for describing mirrors", false,
		},
		"dry-run misplaced": {
			[]string{"--list", "--dry-run"}, "--dry-run is only valid with --start and --stop", false,
		},
		"wait misplaced": {
			[]string{"--list", "--wait"}, "--wait is only valid with --start and --stop, without --dry-run", false,
		},
		"wait for a dry run": {
			[]string{"--stop", "--mirror", "m", "--topics", "t", "--dry-run", "--wait"},
			"--wait is only valid with --start and --stop, without --dry-run", false,
		},
		"unknown option": {[]string{"--colour"}, "colour is not a recognized option; see --help", false},
		"mistyped option": {
			[]string{"--descibe"}, "descibe is not a recognized option; did you mean --describe?", false,
		},
		"no dashes":          {[]string{"list"}, "list is not an option; did you mean --list?", false},
		"ambiguous":          {[]string{"--re", "--mirror", "m"}, "re is ambiguous: recover, resume", false},
		"no option":          {[]string{"--list", "what"}, "what is not an option; see --help", false},
		"bad pattern":        {[]string{"--pause", "--mirror", "m", "--topics", "("}, "", false},
		"no file":            {[]string{"--create", "--mirror", "m", "--mirror-config", "/no/such/file"}, "", false},
		"no command config":  {[]string{"--list", "--command-config", "/no/such/file"}, "", false},
		"argument is absent": {[]string{"--list", "--mirror"}, "flag needs an argument: --mirror; see --help", false},
	} {
		t.Run(name, func(t *testing.T) {
			code, out, errs := b.runMirrors(t, tc.args...)
			require.Equal(t, 1, code)
			require.Empty(t, out)
			first, rest, _ := strings.Cut(errs, "\n")
			if tc.want != "" {
				require.Equal(t, tc.want, first)
			}
			require.NotEmpty(t, first)
			require.Equal(t, tc.usage, strings.Contains(rest, "Description"), errs)
		})
	}
}

func TestBootstrapServerIsRequired(t *testing.T) {
	code, out, errs := run(t, func(s Streams) int { return ClusterMirrors(t.Context(), []string{"--list"}, s) })
	require.Equal(t, 1, code)
	require.Empty(t, out)
	require.Equal(t, "--bootstrap-server must be specified\n", errs)
}

func TestHelpAndVersionPrintToStandardOutput(t *testing.T) {
	code, out, errs := run(t, func(s Streams) int { return ClusterMirrors(t.Context(), []string{"--help"}, s) })
	require.Zero(t, code)
	require.Empty(t, errs)
	require.Contains(t, out, "creates cluster mirrors and manages mirrored topics")
	for _, option := range []string{
		"--bootstrap-server <server to connect to>", "--topics <names or regex>", "--failed", "--dry-run", "--recover",
	} {
		require.Contains(t, out, option)
	}
	code, out, _ = run(t, func(s Streams) int { return ClusterMirrors(t.Context(), []string{"--version"}, s) })
	require.Zero(t, code)
	require.Equal(t, Version()+"\n", out)
}

func TestCreateSendsConfigsFromPropertiesFile(t *testing.T) {
	b := newFakeDestination(t)
	code16 := int16(0)
	b.Handle(wire.KeyCreateClusterMirror, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrCreateClusterMirrorResponse()
		resp.ErrorCode = code16
		if code16 != 0 {
			resp.ErrorMessage = new("Mirror 'my-mirror' already exists.")
		}
		return resp
	})
	file := filepath.Join(t.TempDir(), "m.properties")
	require.NoError(t,
		os.WriteFile(file, []byte("# source\nbootstrap.servers = localhost:9091\nsasl.jaas.config=a required "+
			"password\\=\"${x}\\u0041\" \\\n   b;\n"), 0o600))
	code, out, errs := b.runMirrors(t, "--create", "--mirror", "my-mirror", "--mirror-config", file)
	require.Zero(t, code, errs)
	require.Equal(t, "Created mirror my-mirror\n", out)
	req := b.Requests(wire.KeyCreateClusterMirror)[0].(*wire.CreateClusterMirrorRequest)
	require.Equal(t, "my-mirror", req.MirrorName)
	require.Equal(t, "localhost:9091", *req.Config[0].Value)
	require.Equal(t, `a required password="${x}A" b;`, *req.Config[1].Value)

	code16 = wire.CodeClusterMirrorAlreadyExists
	code, out, errs = b.runMirrors(t, "--create", "--mirror", "my-mirror", "--mirror-config", file)
	require.Equal(t, 1, code)
	require.Empty(t, out)
	require.Equal(t, "Mirror 'my-mirror' already exists.\n", errs)
}

func TestDeletePrintsConfirmation(t *testing.T) {
	b := newFakeDestination(t)
	b.Handle(wire.KeyDeleteClusterMirror, func(int32, kmsg.Request) kmsg.Response {
		return wire.NewPtrDeleteClusterMirrorResponse()
	})
	code, out, errs := b.runMirrors(t, "--delete", "--mirror", "my-mirror")
	require.Zero(t, code, errs)
	require.Equal(t, "Deleted mirror my-mirror\n", out)
}

func TestListPrintsMirrorsSortedByName(t *testing.T) {
	b := newFakeDestination(t)
	var mirrors []wire.ListClusterMirrorsResponseListedMirror
	b.Handle(wire.KeyListClusterMirrors, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrListClusterMirrorsResponse()
		resp.Mirrors = mirrors
		return resp
	})
	_, out, _ := b.runMirrors(t, "--list")
	require.Equal(t, "No mirrors found\n", out)

	servers := "localhost:9091,localhost:9092"
	mirrors = []wire.ListClusterMirrorsResponseListedMirror{
		{MirrorName: "new-mirror", TopicCount: 1, SourceClusterID: "lBq12jYZRp-9wF3M9MPopg", SourceBootstrap: servers},
		{MirrorName: "my-mirror", TopicCount: 2, SourceClusterID: "lBq12jYZRp-9wF3M9MPopg", SourceBootstrap: servers},
		{MirrorName: "zz-mirror-with-a-name-of-more-than-30", SourceBootstrap: servers + "," + servers},
	}
	code, out, errs := b.runMirrors(t, "--list")
	require.Zero(t, code, errs)
	require.Empty(t,
		cmp.Diff(`MIRROR                                TOPICS     CLUSTER-ID                 BOOTSTRAP-SERVER
my-mirror                             2          lBq12jYZRp-9wF3M9MPopg     localhost:9091,localhost:9092
new-mirror                            1          lBq12jYZRp-9wF3M9MPopg     localhost:9091,localhost:9092
zz-mirror-with-a-name-of-more-than-30 0          -                          localhost:9091,localhost:9092,localhost:9091,localhost:9092
`, trimLineEnds(out)), "widths")
}

var sampleMirrors = map[string]map[string][]part{
	"my-mirror": {
		"foo": {
			describedPartition(2, 94, 90, 4, "MIRRORING"), describedPartition(0, 69, 66, 3, "MIRRORING"),
			describedPartition(1, 94, 84, 10, "MIRRORING"),
		},
		"bar": {describedPartition(0, -1, -1, -1, "STOPPED")},
	},
	"new-mirror": {"baz": {describedPartition(0, -1, -1, -1, "PAUSED"), describedPartition(1, -1, -1, -1, "PAUSED")}},
}

func TestDescribePrintsOneRowPerPartition(t *testing.T) {
	b := newFakeDestination(t)
	b.serveDescribe(nil)
	_, out, _ := b.runMirrors(t, "--describe")
	require.Equal(t, "No mirror partitions found\n", out)
	_, out, _ = b.runMirrors(t, "--describe", "--json")
	require.Equal(t, "[]\n", out)
	_, out, _ = b.runMirrors(t, "--describe", "--failed")
	require.Equal(t, "No failed mirror partitions found\n", out)

	b.serveDescribe(sampleMirrors)
	code, out, errs := b.runMirrors(t, "--describe")
	require.Zero(t, code, errs)
	require.Empty(t,
		cmp.Diff(
			`MIRROR                         TOPIC                                    PARTITION  SOURCE-OFFSET   DESTINATION-OFFSET LAG      STATE
my-mirror                      bar                                      0          -               -                  -        STOPPED
my-mirror                      foo                                      0          69              66                 3        MIRRORING
my-mirror                      foo                                      1          94              84                 10       MIRRORING
my-mirror                      foo                                      2          94              90                 4        MIRRORING
new-mirror                     baz                                      0          -               -                  -        PAUSED
new-mirror                     baz                                      1          -               -                  -        PAUSED
`,
			trimLineEnds(out),
		))
	require.Equal(t, 139, len(strings.SplitN(out, "\n", 2)[0]), "the last column is padded")

	_, out, _ = b.runMirrors(t, "--describe", "--mirror", "new-mirror")
	require.Equal(t, 3, strings.Count(out, "\n"))
	code, out, errs = b.runMirrors(t, "--describe", "--mirror", "nobody")
	require.Equal(t, 1, code)
	require.Empty(t, out)
	require.Contains(t, errs, "does not exist")
}

func TestDescribeJSONIncludesTruncatedAndSkippedOffsets(t *testing.T) {
	b := newFakeDestination(t)
	p := describedPartition(0, 10, 4, 6, "MIRRORING")
	p.LastMirrorEpoch = 5
	p.CutRecords = 3
	p.CutBytes = 200
	p.CutFrom = 7
	p.CutTo = 10
	p.GapFrom = 0
	p.GapTo = 4
	p.GapAtMs = 1771239071191
	b.serveDescribe(map[string]map[string][]part{"m": {"a": {p}, "b": {describedPartition(0, -1, -1, -1, "PAUSED")}}})
	code, out, errs := b.runMirrors(t, "--describe", "--json")
	require.Zero(t, code, errs)
	require.Empty(t,
		cmp.Diff(
			`[{"mirror":"m","topic":"a","partition":0,"sourceOffset":10,"destinationOffset":4,"lag":6,"state":"MIRRORING","lastMirrorEpoch":5,`+
				`"cutRecords":3,"cutBytes":200,"cutFrom":7,"cutTo":10,"gapFrom":0,"gapTo":4,"gapTime":"2026-02-16T10:51:11Z"},`+
				`{"mirror":"m","topic":"b","partition":0,"sourceOffset":-1,"destinationOffset":-1,"lag":-1,"state":"PAUSED","lastMirrorEpoch":-1}]`+"\n",
			out,
		))
}

func TestDescribeFailedShowsOnlyFailedPartitionsWithErrors(t *testing.T) {
	b := newFakeDestination(t)
	p := describedPartition(1, 10, 4, 6, "FAILED")
	p.RetryAttempt = 3
	p.ErrorText = "connect to source: refused\nagain"
	b.serveDescribe(map[string]map[string][]part{"m": {"a": {p, describedPartition(0, 5, 5, 0, "MIRRORING")}}})
	code, out, errs := b.runMirrors(t, "--describe", "--failed")
	require.Zero(t, code, errs)
	require.Empty(t,
		cmp.Diff(
			`MIRROR                         TOPIC                                    PARTITION  SOURCE-OFFSET   DESTINATION-OFFSET LAG      STATE        RETRY    ERROR
m                              a                                        1          10              4                  6        FAILED       3        connect to source: refused again
`,
			trimLineEnds(out),
		))
	_, out, _ = b.runMirrors(t, "--describe", "--failed", "--json")
	var rows []map[string]any
	require.NoError(t, json.Unmarshal([]byte(out), &rows))
	require.Len(t, rows, 1)
	require.Equal(t, float64(3), rows[0]["retry"])
	require.Equal(t, p.ErrorText, rows[0]["error"])
}

func TestValuesAreNeverShortened(t *testing.T) {
	b := newFakeDestination(t)
	b.serveDescribe(map[string]map[string][]part{
		"m": {"a": {describedPartition(0, 1234567890, -1, 123456789, "LOG_TRUNCATION")}},
	})
	_, out, _ := b.runMirrors(t, "--describe")
	require.Contains(t, out, "1234567890      -                  123456789 LOG_TRUNCATION\n")
}

func TestTopicActionsPrintTheMatchingTopics(t *testing.T) {
	for _, tc := range []struct {
		args []string
		want string
	}{
		{
			[]string{"--stop", "--topics", "ba.,foo"},
			"Stopped mirroring for 2 topic(s) in mirror my-mirror: [bar, foo]\n",
		},
		{[]string{"--stop", "--topic", "bar"}, "Stopped mirroring for 1 topic(s) in mirror my-mirror: [bar]\n"},
		{
			[]string{"--stop", "--topics", "nothing"},
			"No matching topics found in mirror my-mirror. Patterns moved to its exclude list.\n",
		},
		{[]string{"--pause", "--topics", ".*"}, "Paused mirroring for 2 topic(s) in mirror my-mirror: [bar, foo]\n"},
		{[]string{"--resume", "--topics", "foo"}, "Resumed mirroring for 1 topic(s) in mirror my-mirror: [foo]\n"},
		{[]string{"--recover", "--topics", "foo"}, "Recovered mirroring for 1 topic(s) in mirror my-mirror: [foo]\n"},
	} {
		t.Run(strings.Join(tc.args, " "), func(t *testing.T) {
			b := newFakeDestination(t)
			b.serveDescribe(sampleMirrors)
			b.acceptTopics(nil, nil)
			code, out, errs := b.runMirrors(t, append(tc.args, "--mirror", "my-mirror")...)
			require.Zero(t, code, errs)
			require.Equal(t, tc.want, out)
			if strings.Contains(t.Name(), "--stop") {
				errs = strings.TrimPrefix(errs, incompleteWarning(3))
			}
			require.Empty(t, errs)
			for _, r := range b.Requests(wire.KeyStopMirrorTopics) {
				require.Equal(t, messages.ParseList(tc.args[2]), r.(*wire.StopMirrorTopicsRequest).Patterns,
					"patterns are sent, matched or not")
			}
		})
	}
	for _, a := range []string{"--pause", "--resume", "--recover"} {
		b := newFakeDestination(t)
		b.serveDescribe(sampleMirrors)
		code, out, errs := b.runMirrors(t, a, "--topics", "nothing", "--mirror", "my-mirror")
		require.Equal(t, 1, code)
		require.Empty(t, out)
		require.Equal(t, "No matching topics found in mirror my-mirror\n", errs)
	}
}

// --stop must include a topic that has no partition state yet. The tool finds it through the
// topic's mirror.name config.
func TestStopIncludesTopicWithoutPartitionState(t *testing.T) {
	b := newFakeDestination(t)
	b.serveDescribe(map[string]map[string][]part{"my-mirror": {}})
	b.SetTopic("orphan", wiretest.Topic{Leaders: []int32{0}})
	b.serveConfigs(map[string]*string{"mirror.name": new("my-mirror.paused")})
	b.acceptTopics(nil, nil)
	code, out, errs := b.runMirrors(t, "--stop", "--topics", ".*", "--mirror", "my-mirror")
	require.Zero(t, code, errs)
	require.Equal(t, "Stopped mirroring for 1 topic(s) in mirror my-mirror: [orphan]\n", out)
}

func TestPartialFailureIsReportedPerTopic(t *testing.T) {
	b := newFakeDestination(t)
	b.serveDescribe(sampleMirrors)
	b.acceptTopics(map[string]int16{"bar": wire.CodeMirrorTopicAlreadyPaused}, nil)
	code, out, errs := b.runMirrors(t, "--pause", "--topics", ".*", "--mirror", "my-mirror")
	require.Equal(t, 1, code)
	require.Equal(t, "Paused mirroring for 1 topic(s) in mirror my-mirror: [foo]\n", out)
	require.Equal(t, "bar: The mirror topic is already paused.\n", errs)
}

func sourceTopics(names ...string) map[string]fetch.SourceTopic {
	out := map[string]fetch.SourceTopic{}
	for i, n := range names {
		out[n] = fetch.SourceTopic{
			Name: n, ID: messages.TopicID{byte(i + 1)}, Partitions: make([]fetch.SourcePartition, i+1),
		}
	}
	return out
}

// --start selects source topics with the patterns that the mirror will have after the request.
func TestStartSelectsSourceTopics(t *testing.T) {
	b := newFakeDestination(t)
	b.serveConfigs(map[string]*string{
		"bootstrap.servers": new("a:1"), "mirror.topics.exclude": new("__.*,orders-old,orders-eu"),
	})
	b.acceptTopics(nil, nil)
	b.source.topics = sourceTopics("orders-us", "orders-eu", "orders-old", "orders-internal", "payments",
		"__consumer_offsets")
	code, out, errs := b.runMirrors(t, "--start", "--mirror", "my-mirror", "--topics", "orders-.*,orders-eu,__.*",
		"--exclude", "orders-internal")
	require.Zero(t, code, errs)
	require.Equal(t, "Started 2 mirror topic(s) in mirror my-mirror: [orders-eu, orders-us]\n", out)
	req := b.Requests(wire.KeyStartMirrorTopics)[0].(*wire.StartMirrorTopicsRequest)
	require.Equal(t, []string{"orders-.*", "orders-eu", "__.*"}, req.IncludePatterns)
	require.Equal(t, []string{"orders-internal"}, req.ExcludePatterns)
	require.Equal(t, "orders-eu", req.Topics[0].TopicName)
	require.Equal(t, int32(2), req.Topics[0].NumPartitions)
	require.Equal(t, messages.TopicID{2}, req.Topics[0].TopicID)
	require.Equal(t, "a:1", b.connection["bootstrap.servers"])

	code, out, errs = b.runMirrors(t, "--start", "--mirror", "my-mirror", "--topics", "later-.*")
	require.Zero(t, code, errs)
	require.Equal(t, "No matching topics found yet. Patterns saved to mirror my-mirror for auto-discovery.\n", out)
	req = b.Requests(wire.KeyStartMirrorTopics)[1].(*wire.StartMirrorTopicsRequest)
	require.Empty(t, req.Topics)
	require.Equal(t, []string{"later-.*"}, req.IncludePatterns)
	require.Empty(t, errs)

	// The tool warns if every matching topic is excluded by the mirror's stored exclude list.
	b.serveConfigs(map[string]*string{"bootstrap.servers": new("a:1"), "mirror.topics.exclude": new("__.*,.*")})
	code, out, errs = b.runMirrors(t, "--start", "--mirror", "my-mirror", "--topics", "orders-u.")
	require.Zero(t, code, errs)
	require.Contains(t, out, "No matching topics found yet.")
	require.Contains(t, errs,
		"1 topic matches, such as orders-us, but the mirror's mirror.topics.exclude excludes it: __.*,.*.")
}

func TestStartReportsMirrorSourceAndTopicErrors(t *testing.T) {
	b := newFakeDestination(t)
	b.serveConfigs(nil)
	code, out, errs := b.runMirrors(t, "--start", "--mirror", "my-mirror", "--topics", "a")
	require.Equal(t, 1, code)
	require.Empty(t, out)
	require.Equal(t, "Mirror 'my-mirror' not found or has no configuration\n", errs)

	b.serveConfigs(map[string]*string{"bootstrap.servers": new("a:1")})
	b.source.err = errors.New("no route")
	code, _, errs = b.runMirrors(t, "--start", "--mirror", "my-mirror", "--topics", "a")
	require.Equal(t, 1, code)
	require.Equal(t, "list topics of the source: no route\n", errs)

	b.source.err = nil
	b.source.topics = sourceTopics("a", "b")
	b.acceptTopics(map[string]int16{"b": 42}, new("b: matches the exclude entry b"))
	code, out, errs = b.runMirrors(t, "--start", "--mirror", "my-mirror", "--topics", "a,b")
	require.Equal(t, 1, code)
	require.Equal(t, "Started 1 mirror topic(s) in mirror my-mirror: [a]\n", out)
	require.Equal(t, "b: matches the exclude entry b\n", errs)
}

// The cluster never returns passwords, so it lists the source's topics unless --mirror-config has them.
func TestStartNeedsNoSecrets(t *testing.T) {
	b := newFakeDestination(t)
	b.serveConfigs(map[string]*string{"bootstrap.servers": new("a:1"), "sasl.jaas.config": nil})
	b.acceptTopics(nil, nil)
	b.source.topics = sourceTopics("a")
	b.servePlan(wire.PlanMirrorStartResponse{
		Topics: []wire.PlanMirrorStartResponsePlannedTopic{{
			TopicName: "a", SourceTopicID: messages.TopicID{7}, SourcePartitions: 3,
		}},
	})
	code, _, errs := b.runMirrors(t, "--start", "--mirror", "m", "--topics", "a")
	require.Zero(t, code, errs)
	require.Nil(t, b.connection)
	started := b.Requests(wire.KeyStartMirrorTopics)[0].(*wire.StartMirrorTopicsRequest).Topics[0]
	require.EqualValues(t, messages.TopicID{7}, started.TopicID)
	require.EqualValues(t, 3, started.NumPartitions)
	file := filepath.Join(t.TempDir(), "m.properties")
	require.NoError(t, os.WriteFile(file, []byte("sasl.jaas.config=secret\n"), 0o600))
	code, out, errs := b.runMirrors(t, "--start", "--mirror", "m", "--topics", "a", "--mirror-config", file)
	require.Zero(t, code, errs)
	require.NotContains(t, out+errs, "secret")
	require.Equal(t, map[string]string{"bootstrap.servers": "a:1", "sasl.jaas.config": "secret"}, b.connection)
}

func TestDescribeWarnsAboutDeadNodeAndListsItsPartitions(t *testing.T) {
	c, err := wiretest.NewCluster(2)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	b := &fakeDestination{Cluster: c}
	b.serveDescribe(map[string]map[string][]part{"m": {"t": {describedPartition(0, 5, 5, 0, "MIRRORING")}}})
	b.SetTopic("t", wiretest.Topic{Leaders: []int32{0, 1}})
	b.serveConfigs(map[string]*string{"mirror.name": new("m")})
	b.Down(1)
	code, out, errs := b.runMirrors(t, "--describe")
	require.Zero(t, code)
	require.Contains(t, errs, "Warning: node 1 (")
	require.Equal(t, []string{"m", "t", "1", "-", "-", "-", "-"}, strings.Fields(strings.Split(out, "\n")[2]))
}
