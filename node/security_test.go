package node_test

import (
	"net/http"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// responseErrorCodes returns the top-level error code of a response and that of its first item.
func responseErrorCodes(t *testing.T, resp kmsg.Response) (top, inner int16) {
	t.Helper()
	switch r := resp.(type) {
	case *wire.DescribeClusterMirrorsResponse:
		require.Len(t, r.Mirrors, 1)
		return r.ErrorCode, r.Mirrors[0].ErrorCode
	case *kmsg.DescribeConfigsResponse:
		return 0, r.Resources[0].ErrorCode
	case *kmsg.IncrementalAlterConfigsResponse:
		return 0, r.Resources[0].ErrorCode
	case *kmsg.AlterConfigsResponse:
		return 0, r.Resources[0].ErrorCode
	default:
		return errorCode(resp), 0
	}
}

// Each mirror request is denied until the user has all the ACLs that it requires.
func TestMirrorRequestsRequireACLs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.StartWithUsers(t, t.TempDir())
		admin := n.DialAs(t, "admin")
		const mirror = messages.ACLClusterMirror
		topics := func(r messages.ACLOperation) []kmsg.CreateACLsRequestCreation {
			return []kmsg.CreateACLsRequestCreation{
				nodetest.Allow("", mirror, "m", r),
				nodetest.Allow("", messages.ACLTopic, "t", messages.ACLAlterConfigs),
			}
		}
		cluster := []kmsg.CreateACLsRequestCreation{
			nodetest.Allow("", messages.ACLCluster, messages.ACLClusterName, messages.ACLClusterAction),
		}
		on := func(op messages.ACLOperation) []kmsg.CreateACLsRequestCreation {
			return []kmsg.CreateACLsRequestCreation{nodetest.Allow("", mirror, "m", op)}
		}
		const forbidden, clusterForbidden = wire.CodeClusterMirrorAuthorizationFailed, int16(31)
		bootstrap := "127.0.0.1:1"
		config := func(f func(*kmsg.IncrementalAlterConfigsRequestResource)) kmsg.Request {
			req := kmsg.NewPtrIncrementalAlterConfigsRequest()
			res := kmsg.NewIncrementalAlterConfigsRequestResource()
			res.ResourceType = kmsg.ConfigResourceType(messages.ResourceClusterMirror)
			res.ResourceName = "m"
			f(&res)
			req.Resources = append(req.Resources, res)
			return req
		}
		for i, tc := range []struct {
			name    string
			req     kmsg.Request
			needs   []kmsg.CreateACLsRequestCreation
			refused int16
		}{
			{
				"create", &wire.CreateClusterMirrorRequest{
					MirrorName: "m", Config: []wire.CreateClusterMirrorRequestClusterMirrorConfig{{
						Name: "bootstrap.servers", Value: &bootstrap,
					}},
				}, on(messages.ACLCreate), forbidden,
			},
			{
				"describe", &wire.DescribeClusterMirrorsRequest{MirrorNames: []string{"m"}},
				on(messages.ACLDescribe), forbidden,
			},
			{
				"start", &wire.StartMirrorTopicsRequest{
					MirrorName: "m", Topics: []wire.StartMirrorTopicsRequestTopicData{{TopicName: "t"}},
				}, topics(messages.ACLAlter), forbidden,
			},
			{
				"stop", &wire.StopMirrorTopicsRequest{
					MirrorName: "m", Topics: []wire.StopMirrorTopicsRequestTopicData{{TopicName: "t"}},
				}, topics(messages.ACLAlter), forbidden,
			},
			{
				"pause", &wire.PauseMirrorTopicsRequest{
					MirrorName: "m", Topics: []wire.PauseMirrorTopicsRequestTopicData{{TopicName: "t"}},
				}, topics(messages.ACLAlter), forbidden,
			},
			{
				"resume", &wire.ResumeMirrorTopicsRequest{
					MirrorName: "m", Topics: []wire.ResumeMirrorTopicsRequestTopicData{{TopicName: "t"}},
				}, topics(messages.ACLAlter), forbidden,
			},
			{
				"recover", &wire.RecoverMirrorTopicsRequest{
					MirrorName: "m", Topics: []wire.RecoverMirrorTopicsRequestTopicData{{TopicName: "t"}},
				}, topics(messages.ACLAlter), forbidden,
			},
			{"describe configs", func() kmsg.Request {
				req := kmsg.NewPtrDescribeConfigsRequest()
				req.Resources = []kmsg.DescribeConfigsRequestResource{{
					ResourceType: kmsg.ConfigResourceType(messages.ResourceClusterMirror), ResourceName: "m",
				}}
				return req
			}(), on(messages.ACLDescribeConfigs), forbidden},
			{"alter configs", config(func(r *kmsg.IncrementalAlterConfigsRequestResource) {
				r.Configs = []kmsg.IncrementalAlterConfigsRequestResourceConfig{{
					Name: "bootstrap.servers", Value: &bootstrap,
				}}
			}), on(messages.ACLAlterConfigs), forbidden},
			{"replace configs", func() kmsg.Request {
				req := kmsg.NewPtrAlterConfigsRequest()
				res := kmsg.NewAlterConfigsRequestResource()
				res.ResourceType = kmsg.ConfigResourceType(messages.ResourceClusterMirror)
				res.ResourceName = "m"
				res.Configs = []kmsg.AlterConfigsRequestResourceConfig{{Name: "bootstrap.servers", Value: &bootstrap}}
				req.Resources = append(req.Resources, res)
				return req
			}(), on(messages.ACLAlterConfigs), forbidden},
			{
				"apply", &wire.ApplyClusterMirrorRequest{
					MirrorName: "m", DryRun: true, Config: []wire.ApplyClusterMirrorRequestDeclaredConfig{{
						Name: "bootstrap.servers", Value: &bootstrap,
					}},
				}, on(messages.ACLAlterConfigs), forbidden,
			},
			{"plan", &wire.PlanMirrorStartRequest{MirrorName: "m"}, on(messages.ACLDescribe), forbidden},
			{
				"check", &wire.CheckMirrorSourceRequest{MirrorName: "m", ConnectionOnly: true},
				on(messages.ACLAlter), forbidden,
			},
			{"read the metadata log", &wire.ReadMetadataLogRequest{MaxBytes: 1}, []kmsg.CreateACLsRequestCreation{
				nodetest.Allow("", messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribe),
				nodetest.Allow("", messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribeConfigs),
			}, clusterForbidden},
			{"read states", &wire.ReadMirrorStatesRequest{MirrorName: "m"}, cluster, clusterForbidden},
			{"write states", &wire.WriteMirrorStatesRequest{MirrorName: "m"}, cluster, clusterForbidden},
			{"bump", &wire.BumpLeaderEpochsRequest{}, cluster, clusterForbidden},
			{"delete", &wire.DeleteClusterMirrorRequest{MirrorName: "m"}, on(messages.ACLAlter), forbidden},
		} {
			t.Log(tc.name)
			user := []string{"alice", "bob"}[i%2]
			nodetest.DeleteAllACLs(t, admin)
			cl := n.DialAs(t, user)
			send := func() (int16, int16) {
				resp, err := cl.SeedBrokers()[0].Request(t.Context(), tc.req)
				require.NoError(t, err)
				return responseErrorCodes(t, resp)
			}
			for j := range tc.needs {
				top, inner := send()
				require.Contains(t, []int16{tc.refused, int16(29)}, top+inner, "a required ACL is missing")
				tc.needs[j].Principal = "User:" + user
				nodetest.CreateACLs(t, admin, tc.needs[j])
			}
			top, inner := send()
			require.NotContains(t, []int16{tc.refused, int16(29)}, top)
			require.NotContains(t, []int16{tc.refused, int16(29)}, inner)
		}
	})
}

// ACLs survive a restart, and listings include only the resources that the user may describe.
func TestACLsPersistAndFilterListings(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.StartWithUsers(t, dir)
		admin := n.DialAs(t, "admin")
		for _, name := range []string{"seen", "hidden"} {
			testkit.CreateTopic(t, admin, name, 1, 1)
			m := "mirror-" + name
			resp, err := admin.SeedBrokers()[0].Request(t.Context(), &wire.CreateClusterMirrorRequest{
				MirrorName: m, Config: []wire.CreateClusterMirrorRequestClusterMirrorConfig{{
					Name: "bootstrap.servers", Value: new("127.0.0.1:1"),
				}},
			})
			require.NoError(t, err)
			require.Zero(t, resp.(*wire.CreateClusterMirrorResponse).ErrorCode)
		}
		nodetest.CreateACLs(t, admin, nodetest.Allow("alice", messages.ACLTopic, "seen", messages.ACLWrite),
			nodetest.Allow("alice", messages.ACLClusterMirror, "mirror-seen", messages.ACLDescribe))
		nodetest.Stop(t, n)
		n = nodetest.StartWithUsers(t, dir)
		alice := n.DialAs(t, "alice")
		topics, err := kadm.NewClient(alice).ListTopics(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"seen"}, topics.Names())
		resp, err := alice.SeedBrokers()[0].Request(t.Context(), &wire.ListClusterMirrorsRequest{})
		require.NoError(t, err)
		require.Len(t, resp.(*wire.ListClusterMirrorsResponse).Mirrors, 1)
		require.NoError(t, alice.ProduceSync(t.Context(), &kgo.Record{Topic: "seen", Value: []byte("v")}).FirstErr(),
			"WRITE on a topic permits InitProducerId")
		require.ErrorIs(t, alice.ProduceSync(t.Context(), &kgo.Record{Topic: "hidden", Value: []byte("v")}).FirstErr(),
			kerr.TopicAuthorizationFailed)
		require.ErrorIs(t, alice.ProduceSync(t.Context(), &kgo.Record{Topic: "nothing", Value: []byte("v")}).FirstErr(),
			kerr.TopicAuthorizationFailed)
		req := kmsg.NewPtrMetadataRequest()
		req.IncludeTopicAuthorizedOperations = true
		req.Topics = []kmsg.MetadataRequestTopic{{Topic: new("seen")}}
		meta, err := req.RequestWith(t.Context(), alice)
		require.NoError(t, err)
		require.EqualValues(t, 1<<messages.ACLWrite|1<<messages.ACLDescribe, meta.Topics[0].AuthorizedOperations)
	})
}

func TestAdminServerRequiresPasswordExceptForHealthCheck(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir(), "kagami.admin.user=ops", "kagami.admin.password=ops-4711")
		base := "http://" + n.Admin.Addr()
		get := func(path, user, password string) int {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, base+path, nil)
			require.NoError(t, err)
			if user != "" {
				req.SetBasicAuth(user, password)
			}
			resp, err := http.DefaultClient.Do(req)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			return resp.StatusCode
		}
		require.Equal(t, http.StatusOK, get("/healthz", "", ""))
		for _, path := range []string{"/metrics", "/api/nodes", "/", "/loglevel"} {
			require.Equal(t, http.StatusUnauthorized, get(path, "", ""), path)
			require.Equal(t, http.StatusUnauthorized, get(path, "ops", "wrong"), path)
			require.Equal(t, http.StatusUnauthorized, get(path, "op", "ops-4711"), path)
			require.Equal(t, http.StatusOK, get(path, "ops", "ops-4711"), path)
		}
	})
}

func TestUserNamesWithSpecialCharactersGetOwnACLsAndQuotas(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
			"sasl.enabled.mechanisms=SCRAM-SHA-256", nodetest.EnableACLs, "super.users=User:ANONYMOUS")
		admin := nodetest.Dial(t, n.Kafka())
		adm := kadm.NewClient(admin)
		names := []string{
			"CN=Duke\\, Jr.,OU=a+b", "Łučić 用户", "a:b", "User:a", "user*", " both ", "a\tb\"c'd", "kafka-cluster", "0",
		}
		as := map[string]*kgo.Client{}
		for i, name := range names {
			topic := "t" + string(rune('0'+i))
			_, err := adm.CreateTopic(t.Context(), 1, 1, nil, topic)
			require.NoError(t, err)
			nodetest.SetSCRAM(t, admin, name, "pass-4711")
			nodetest.CreateACLs(t, admin, nodetest.Allow(name, messages.ACLTopic, topic, messages.ACLDescribe))
			res, err := adm.AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
				Entity: kadm.ClientQuotaEntity{{Type: "user", Name: &name}},
				Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: float64(1000 + i)}},
			}})
			require.NoError(t, err)
			require.NoError(t, res[0].Err, "%q", name)
			as[name] = nodetest.Dial(t, n.Addr("SASL_PLAINTEXT"),
				kgo.SASL(scram.Auth{User: name, Pass: "pass-4711"}.AsSha256Mechanism()))
		}
		for i, name := range names {
			topics, err := kadm.NewClient(as[name]).ListTopics(t.Context())
			require.NoError(t, err, "%q", name)
			require.Equal(t, []string{"t" + string(rune('0'+i))}, topics.Names(), "%q", name)
			quotas, err := adm.DescribeClientQuotas(t.Context(), true, []kadm.DescribeClientQuotaComponent{{
				Type: "user", MatchName: &name, MatchType: kmsg.QuotasMatchTypeExact,
			}})
			require.NoError(t, err)
			require.Len(t, quotas, 1, "%q", name)
			require.EqualValues(t, 1000+i, quotas[0].Values[0].Value)
		}
		described, err := adm.DescribeUserSCRAMs(t.Context(), names...)
		require.NoError(t, err)
		require.NoError(t, described.Error())
		_, err = kadm.NewClient(as["user*"]).DescribeUserSCRAMs(t.Context())
		require.ErrorIs(t, err, kerr.ClusterAuthorizationFailed)
	})
}

// errorCode returns the top-level error code of a response that has one.
func errorCode(resp kmsg.Response) int16 {
	return int16(reflect.ValueOf(resp).Elem().FieldByName("ErrorCode").Int())
}
