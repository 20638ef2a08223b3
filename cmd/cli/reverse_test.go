package cli

import (
	"encoding/json"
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

func TestWayBackRejectsInvalidOptions(t *testing.T) {
	for line, want := range map[string]string{
		"reverse --throttle fast":              "--throttle fast is not a number of bytes",
		"reverse --throttle -1":                "--throttle -1 is not a number of bytes",
		"reverse --replication-factor -1":      "--replication-factor must be positive",
		"reverse --target-config /nonexistent": "read /nonexistent",
		"failover --to standby":                "--to accepts kagami, or the HOST:PORT",
		"switchover --to=":                     "--to accepts kagami, or the HOST:PORT",
		"switchover --timeout 0s":              "--timeout must be positive",
	} {
		code, _, errs := runKagami(t, strings.Fields(line+" --mirror m -b 127.0.0.1:1")...)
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
		{
			[]string{"--target-config", file, "--target", "c:9092"},
			map[string]string{"bootstrap.servers": "c:9092", "guest.port": "9095"},
		},
	} {
		cmd := &cobra.Command{}
		settings := addTargetSettingsFlags(cmd)
		require.NoError(t, cmd.ParseFlags(row.args))
		got, err := settings()
		require.NoError(t, err)
		require.Equal(t, row.want, got, row.args)
	}
}

func TestMovesThatNameTheirDestinationGoNowhereElse(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		kagami := func(wantCode int, line string) string {
			t.Helper()
			code, out, errs := runKagami(t, append(strings.Fields(line), "-b", p.Dst.Kafka())...)
			require.Equal(t, wantCode, code, out+errs)
			return out + errs
		}
		kagami(exitOK, "status --wait 1m")
		for _, move := range []string{
			"failover --yes", "failover --dry-run", "switchover --yes", "switchover --dry-run",
		} {
			require.Contains(t, kagami(exitOK, move+" --to "+p.Src.Kafka()), "already writable on "+p.Src.Kafka())
			require.Contains(t, kagami(exitFailed, move+" --to c:9092"), "the standby of these topics is kagami")
		}
		kagami(exitOK, "status")
		kagami(exitOK, "failover --yes --to kagami")
		require.Contains(t, kagami(exitFailed, "switchover --yes --to "+p.Src.Kafka()),
			"cannot move these topics there")

		var reversal struct{ Failback []string }
		require.NoError(t, json.NewDecoder(strings.NewReader(kagami(exitFailed, "reverse --json"))).Decode(&reversal))
		require.Len(t, reversal.Failback, 3)
		reversal.Failback[2] += " --yes"
		for i, command := range reversal.Failback {
			if i == 2 { // only the coordinator knows that the source is copying the topics back
				testkit.Eventually(t, func() bool {
					_, out, _ := runKagami(t, "status", "--json", "-b", p.Dst.Kafka())
					return strings.Contains(out, `"failing-back"`)
				}, "the failback is noticed")
				require.Contains(t, kagami(exitFailed, "failover --undo --yes"), "finish that failback")
			}
			code, out, errs := runKagami(t, strings.Fields(strings.ReplaceAll(command, "'", ""))[1:]...)
			require.Equal(t, exitOK, code, out+errs)
		}
		kagami(exitOK, "status --wait 1m")
	})
}

func TestStuckReturnIsReportedAndCanBeAbandoned(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t, nodetest.EnableACLs, "allow.everyone.if.no.acl.found=true")
		kagami := func(wantCode int, line string) string {
			t.Helper()
			code, out, errs := runKagami(t, append(strings.Fields(line), "-b", p.Dst.Kafka())...)
			require.Equal(t, wantCode, code, out+errs)
			return out + errs
		}
		require.Contains(t, kagami(exitFailed, "target status"), "has no target")
		p.StoreStuckReturn("secret")
		testkit.Await(t, "the status shows a problem", func() error {
			if code, out, _ := runKagami(t, "target", "status", "-b", p.Dst.Kafka()); code != exitFailed ||
				!strings.Contains(out, "Problem:") {
				return errors.New(out)
			}
			return nil
		})
		kagami(exitOK, "status --topics c --wait 1m")
		kagami(exitFailed, "status --wait 3s")
		require.Contains(t, kagami(exitOK, "failover --topics t"), "already writable on this cluster: t")
		code, _, note := runKagami(t, "kafka-cluster-mirrors", "--bootstrap-server", p.Dst.Kafka(),
			"--stop", "--mirror", "m", "--topics", "t")
		require.Equal(t, exitOK, code, note)
		require.Contains(t, note, "topic t: already writable on this cluster")
		require.Contains(t, kagami(exitFailed, "switchover --yes"), "the direction is ambiguous")
		require.Contains(t, kagami(exitFailed, "switchover --topics t --dry-run"), "would not finish")
		require.Contains(t, kagami(exitOK, "reverse --throttle 2MiB --json"), `"throttleBytes":2097152`)
		require.Contains(t, kagami(exitFailed, "switchover --topics t --yes --timeout 6s"), "timed out after 6s")
		require.Contains(t, kagami(exitOK, "target remove --force --yes"), "Broker 1000 may still be registered")
		require.Regexp(t, `return COPYING -> REMOVED .*by=User:ANONYMOUS`, kagami(exitOK, "audit --mirror m --events"))
		require.Regexp(t,
			`(?s)reverse by User:ops .*target remove by User:ANONYMOUS.*accepted: force.*COPYING -> REMOVED`,
			kagami(exitOK, "audit --mirror m"))

		(&site{t: t, cl: p.DstClient}).denyOperation(messages.ACLCluster, messages.ACLClusterName,
			kmsg.ACLOperationDescribe)
		require.Contains(t, kagami(exitFailed, "target status"), "needs DESCRIBE on the cluster")
		kagami(exitOK, "status --topics c --wait 1m")
	})
}

func TestClientsCanNeitherReadNorChangeAReturnsSettings(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const password = "secret-4711"
		p := nodetest.StartPair(t)
		p.StoreStuckReturn(password)
		mirror := kmsg.ConfigResourceType(messages.ResourceClusterMirror)
		stored := func() [2]string {
			image := p.Dst.Store.Image()
			return [2]string{image.Mirror("m").ReturnSettings["ssl.key.password"], image.Topic("t").Returning}
		}
		before := stored()
		require.NotContains(t, before, "")

		replace := func(
			kind kmsg.ConfigResourceType, name string, configs ...kmsg.AlterConfigsRequestResourceConfig,
		) error {
			req := &kmsg.AlterConfigsRequest{
				Resources: []kmsg.AlterConfigsRequestResource{{
					ResourceType: kind, ResourceName: name, Configs: configs,
				}},
			}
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
		require.False(t, strings.Contains(text, password) ||
			strings.Contains(text, before[0]), "the metadata log reveals the settings")
	})
}
