package cli

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/cmd/internal/kafkacli"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

// The mirror's user is a super user of the source, so only the destination limits what is relayed.
func TestVerifyAndSwitchoverUseTheStoredCredentialsWithinTheCallersACLs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSecuredSite(t)
		b := newSite(t)
		ctx := t.Context()
		a.kagami(exitOK, "root-4711\n", "user create root --mechanism SCRAM-SHA-256")
		a.awaitLogin("root", "root-4711")
		nodetest.CreateTopic(t, a.cl, "t", 2, 20, nil)
		nodetest.CreateTopic(t, a.cl, "private", 1, 1, nil)
		nodetest.CreateTopic(t, b.cl, "private", 1, 0, nil)
		a.kagami(exitOK, "", "group reset g --topic t --partition 0 --to 7 --execute")
		settings := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "m.properties"), fmt.Sprintf(`bootstrap.servers=%s
security.protocol=SASL_PLAINTEXT
sasl.mechanism=SCRAM-SHA-256
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="root" password="root-4711";
`, a.node.Addr("SASL_PLAINTEXT")))
		b.kagami(exitOK, "", "mirror create --mirror m --mirror-config "+settings)
		b.kagami(exitOK, "", "mirror start --topics t --wait")
		b.awaitCopyOf(a) // runs kagami verify --deep

		src, err := kafkacli.ConnectSource(ctx, nil, kafkacli.SourceOptions{Mirror: "m", Bootstrap: b.address})
		require.NoError(t, err)
		defer src.Close()
		adm := kadm.NewClient(src)
		_, err = adm.Metadata(ctx)
		require.NoError(t, err)
		fetch := func(topic string) error {
			req := kmsg.NewPtrFetchRequest()
			req.Topics = []kmsg.FetchRequestTopic{{
				Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()},
			}}
			_, err := src.Broker(1).RetriableRequest(ctx, req)
			return err
		}
		failure := func(_ any, err error) error { return err }
		relayed := func(address string, req kmsg.Request) error {
			frame := kmsg.NewRequestFormatter().AppendRequest(nil, req, 0)
			resp, err := (&wire.RelayToSourceRequest{
				MirrorName: "m", Address: address, RequestKey: req.Key(), RequestVersion: req.GetVersion(),
				Request: frame[12:],
			}).RequestWith(ctx, b.mirrors.Kgo())
			require.NoError(t, err)
			return wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
		}
		const notRelayed = "does not relay this request"
		require.NoError(t, fetch("t"))
		require.ErrorContains(t, fetch("private"), `"private"`)
		require.ErrorContains(t, relayed("", &kmsg.FetchRequest{Version: 13}), notRelayed)
		require.ErrorContains(t, relayed("", &kmsg.MetadataRequest{Version: 3}), notRelayed)
		require.ErrorContains(t, relayed(b.address, &kmsg.MetadataRequest{Version: 4}), "no live broker")
		require.ErrorContains(t, failure(adm.DeleteTopic(ctx, "t")), notRelayed)
		require.ErrorContains(t, failure(adm.DescribeBrokerConfigs(ctx, 1)), notRelayed)
		require.ErrorContains(t, failure(adm.AlterTopicConfigs(ctx,
			[]kadm.AlterConfig{{Name: "retention.ms", Value: new("1")}}, "t")), notRelayed)
		require.ErrorContains(t, failure(adm.AlterTopicConfigs(ctx,
			[]kadm.AlterConfig{{Name: config.MirrorWriteFence, Value: new("x")}}, "private")), `"private"`)

		const switchover = "switchover --yes --quiet-period 0s"
		for _, c := range []struct {
			kind       messages.ACLResourceType
			name, flag string
			op         kmsg.ACLOperation
			refused    func() error
		}{
			{messages.ACLTopic, "t", "--topic", kmsg.ACLOperationRead, func() error { return fetch("t") }},
			{messages.ACLTopic, "t", "--topic", kmsg.ACLOperationAlterConfigs, func() error {
				return failure(adm.AlterTopicConfigs(ctx,
					[]kadm.AlterConfig{{Name: config.MirrorWriteFence, Value: new("x")}}, "t"))
			}},
			{
				messages.ACLGroup, "g", "--group", kmsg.ACLOperationDescribe,
				func() error { return failure(b.runKagami("switchover", "--yes", "--quiet-period", "0s")) },
			},
			{
				messages.ACLClusterMirror, "m", "--cluster-mirror", kmsg.ACLOperationAlter,
				func() error { return failure(b.runKagami("verify", "--mirror", "m")) },
			},
		} {
			b.denyOperation(c.kind, c.name, c.op)
			require.ErrorContains(t, c.refused(),
				fmt.Sprintf("User:ANONYMOUS needs %s on ", messages.ACLOperation(c.op)))
			b.kagami(exitOK, "", "acl remove --yes "+c.flag+" "+c.name)
		}
		a.awaitWritable() // the refused switchover has lifted its fence

		b.kagami(exitFailed, "", switchover+" --reverse", "--source-config")
		b.kagami(exitOK, "", switchover, "The old source rejects writes")
		require.Contains(t, b.words("group lag g"), "g Empty t 0 7 ")
		require.ErrorIs(t, a.cl.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr(), kerr.PolicyViolation)
	})
}
