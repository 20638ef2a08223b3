package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestHandbackRejectsInvalidOptions(t *testing.T) {
	for line, want := range map[string]string{
		"plan --throttle fast":               "--throttle fast is not a number of bytes",
		"start --throttle -1":                "--throttle -1 is not a number of bytes",
		"plan --replication-factor -1":       "--replication-factor must be positive",
		"start --target-config /nonexistent": "read /nonexistent",
		"finish --timeout 0s":                "--timeout must be positive",
	} {
		code, _, errs := runKagami(t, strings.Fields("handback "+line+" --mirror m -b 127.0.0.1:1")...)
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, want)
	}
}

func TestTargetAddressOverridesItsFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "target.properties")
	require.NoError(t, os.WriteFile(file, []byte("bootstrap.servers=old:9092\nguest.port=9095\n"), 0o600))
	for _, row := range []struct {
		args []string
		want map[string]string
	}{
		{nil, nil},
		{[]string{"--target", "c:9092"}, map[string]string{"bootstrap.servers": "c:9092"}},
		{[]string{"--target-config", file}, map[string]string{"bootstrap.servers": "old:9092", "guest.port": "9095"}},
		{[]string{"--target-config", file, "--target", "c:9092"}, map[string]string{"bootstrap.servers": "c:9092", "guest.port": "9095"}},
	} {
		cmd := &cobra.Command{}
		settings := addTargetSettingsFlags(cmd)
		require.NoError(t, cmd.ParseFlags(row.args))
		got, err := settings()
		require.NoError(t, err)
		require.Equal(t, row.want, got, row.args)
	}
}

func TestStuckHandbackIsReportedAndCanBeAbandoned(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t, nodetest.EnableACLs, "allow.everyone.if.no.acl.found=true")
		kagami := func(wantCode int, line string) string {
			t.Helper()
			code, out, errs := runKagami(t, append(strings.Fields(line), "-b", p.Dst.Kafka())...)
			require.Equal(t, wantCode, code, out+errs)
			return out + errs
		}
		require.Contains(t, kagami(exitFailed, "handback status"), "has no handback")
		p.StoreStuckHandback("secret")
		testkit.Await(t, "the status shows a problem", func() error {
			if code, out, _ := runKagami(t, "handback", "status", "-b", p.Dst.Kafka()); code != exitFailed || !strings.Contains(out, "PREPARING, but has a problem") {
				return errors.New(out)
			}
			return nil
		})
		require.Contains(t, kagami(exitOK, "status --topics c --wait 1m"), "The handback of mirror m is PREPARING")
		require.Contains(t, kagami(exitOK, "handback start --throttle 2MiB --json"), `"throttleBytes":2097152`)
		require.Contains(t, kagami(exitFailed, "handback finish --yes --timeout 1s"), "timed out after 1s")
		require.Contains(t, kagami(exitOK, "handback abort --force --yes"), "Broker 1000 may still be registered")
		require.Regexp(t, `handback PREPARING -> ABORTED +cause=abandon by=User:ANONYMOUS`, kagami(exitOK, "audit --mirror m --events"))
		require.Regexp(t, `handback by User:ops .*(\n .*)*handback PREPARING -> ABORTED cause=abandon by=User:ANONYMOUS`, kagami(exitOK, "audit --mirror m"))

		(&site{t: t, cl: p.DstClient}).denyOperation(messages.ACLCluster, messages.ACLClusterName, kmsg.ACLOperationDescribe)
		require.Contains(t, kagami(exitFailed, "handback status"), "needs DESCRIBE on the cluster")
		kagami(exitOK, "status --topics c --wait 1m")
	})
}

func TestClientsCanNeitherReadNorChangeAHandbacksSettings(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const password = "secret-4711"
		p := nodetest.StartPair(t)
		p.StoreStuckHandback(password)
		mirror := kmsg.ConfigResourceType(messages.ResourceClusterMirror)
		stored := func() [2]string {
			image := p.Dst.Store.Image()
			return [2]string{image.Mirror("m").TargetSettings["ssl.key.password"], image.Topic("t").Handback}
		}
		before := stored()
		require.NotContains(t, before, "")

		replace := func(kind kmsg.ConfigResourceType, name string, configs ...kmsg.AlterConfigsRequestResourceConfig) error {
			req := &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{ResourceType: kind, ResourceName: name, Configs: configs}}}
			resp, err := req.RequestWith(t.Context(), p.DstClient.SeedBrokers()[0])
			require.NoError(t, err)
			return kerr.ErrorForCode(resp.Resources[0].ErrorCode)
		}
		source := kmsg.AlterConfigsRequestResourceConfig{Name: config.BootstrapServers, Value: new(p.Src.Kafka())}
		require.NoError(t, replace(mirror, "m", source))
		require.NoError(t, replace(kmsg.ConfigResourceTypeTopic, "t"))
		require.Equal(t, before, stored())

		log := wire.NewPtrReadMetadataLogRequest()
		log.MaxBytes = 1 << 20
		resp, err := p.DstClient.SeedBrokers()[0].Request(t.Context(), log)
		require.NoError(t, err)
		text := string(resp.AppendTo(nil))
		require.Contains(t, text, "ssl.key.password")
		require.False(t, strings.Contains(text, password) || strings.Contains(text, before[0]), "the metadata log reveals the settings")
	})
}
