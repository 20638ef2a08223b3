package kraft

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestMirrorCredentialsAreSentOnlyToTheSource(t *testing.T) {
	mirror := map[string]string{"bootstrap.servers": "source:9092", "sasl.jaas.config": "secret"}
	for key, wantInherited := range map[string]bool{
		GuestListener: true, "bootstrap.servers": false, ControllerServers: false,
	} {
		s, err := ParseSettings(map[string]string{key: "elsewhere:9092"}, mirror)
		require.NoError(t, err)
		require.Equal(t, wantInherited, s.Brokers["sasl.jaas.config"] != "", key)
		require.Equal(t, wantInherited, s.Controller["sasl.jaas.config"] != "", key)
	}
}

func TestPrefixesSelectTheListener(t *testing.T) {
	s, err := ParseSettings(map[string]string{
		"security.protocol": "SASL_SSL", "controller.security.protocol": "SSL", "guest.ssl.keystore.type": "PEM",
		GuestPrincipals: "User:a;User:b", GuestPort: "9095",
	}, nil)
	require.NoError(t, err)
	require.Equal(t, []string{"SASL_SSL", "SSL"}, []string{
		s.Brokers["security.protocol"], s.Controller["security.protocol"],
	})
	require.Equal(t, ListenerSettings{
		Port: 9095, Principals: []string{"User:a", "User:b"}, Security: map[string]string{"ssl.keystore.type": "PEM"},
	}, s.Listener)
}

func TestInvalidGuestSettingsAreNamed(t *testing.T) {
	for key, value := range map[string]string{
		GuestPort: "70000", GuestBrokerID: "-1", "guest.prot": "1", GuestPrincipals: "kafka",
	} {
		_, err := ParseSettings(map[string]string{key: value}, nil)
		require.ErrorIs(t, err, messages.ErrInvalidConfig)
		require.ErrorContains(t, err, key)
	}
}

func TestOnlyTheMirrorNamesLearnedBrokers(t *testing.T) {
	const key = "mirror.source.brokers"
	mirror := map[string]string{"bootstrap.servers": "source:9092", key: "learned:9092"}
	for _, row := range []struct {
		given, mirror map[string]string
		want          string
	}{
		{nil, mirror, "learned:9092"},
		{map[string]string{ControllerServers: "source:9093"}, mirror, "learned:9092"},
		{map[string]string{key: "thief:1"}, mirror, "learned:9092"},
		{map[string]string{key: "thief:1"}, map[string]string{"bootstrap.servers": "source:9092"}, ""},
		{map[string]string{"bootstrap.servers": "elsewhere:9092"}, mirror, ""},
	} {
		s, err := ParseSettings(row.given, row.mirror)
		require.NoError(t, err)
		require.Equal(t, row.want, s.Brokers[key], "%v", row.given)
	}
}

func TestSettingsOfMirrorMakerAreRejected(t *testing.T) {
	const reference = `M required password="${file:/hunter2:key}";`
	for key, want := range map[string]string{
		"B.bootstrap.servers": "without a prefix", "target.cluster.bootstrap.servers": "without a prefix",
		"replication.factor": "--replication-factor",
		"sasl.jaas.config":   "config provider", "guest.sasl.jaas.config": "config provider",
		"controller.ssl.key.password": "config provider",
	} {
		_, err := ParseSettings(map[string]string{key: reference}, map[string]string{"bootstrap.servers": "a:9092"})
		require.ErrorContains(t, err, want, key)
		require.NotContains(t, err.Error(), "hunter2")
	}
	_, err := ParseSettings(map[string]string{
		"auto.offset.reset": "latest", "schema.registry.ssl.key.password": reference,
	}, nil)
	require.NoError(t, err, "other settings in a client's file are ignored")
}
