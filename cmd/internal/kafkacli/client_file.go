package kafkacli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/internal/escape"
)

// inapplicableKey matches the settings of Kafka clients and of their serializers that have no meaning
// for a mirror. Nothing that it matches decides where or as whom a mirror connects. Other unknown keys
// may be misspelled, so the cluster rejects them.
var inapplicableKey = regexp.MustCompile(
	`^(acks|retries|send\.buffer\.bytes|receive\.buffer\.bytes|use\.latest\.version|` +
		`(allow|api|auto|basic\.auth|batch|bearer\.auth|buffer|check|client|compression|confluent|connections|default|delivery|enable\.(auto|idempotence|metrics)|exclude\.internal|` +
		`fetch|group|heartbeat|interceptor|isolation|key|linger|max|metadata|metric|metrics|partition|partitioner|reconnect|request|retry|` +
		`schema\.registry|session|socket|transaction|transactional|value|sasl\.login\.(connect|read|refresh|retry)|sasl\.kerberos\.(kinit|min|ticket))\..+|enable\.idempotence)$`)

// LoadMirrorConfig reads a mirror's configs from a properties file, which may have been written for a
// Kafka client. It leaves out the client settings that do not apply, and names them in a note on w.
func LoadMirrorConfig(file string, w io.Writer) (map[string]string, error) {
	props, err := loadClientProperties(file)
	if err != nil {
		return nil, err
	}
	ignored := slices.DeleteFunc(slices.Sorted(maps.Keys(props)), func(key string) bool {
		return !inapplicableKey.MatchString(key)
	})
	for _, key := range ignored {
		delete(props, key)
	}
	if len(ignored) > 0 {
		printf(w, "Note: ignoring client settings in %s that do not apply to a mirror: %s\n",
			file, escape.OneLine(strings.Join(ignored, ", ")))
	}
	return props, nil
}

// LoadConnection reads a properties file with the connection settings for one cluster.
func LoadConnection(file string) (map[string]string, error) {
	props, err := LoadProperties(file)
	if err != nil {
		return nil, err
	}
	if err := config.CheckNoAliases(props); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return props, nil
}

// loadClientProperties is like [LoadConnection], but also converts librdkafka's
// keys for a user name and password, which Confluent Cloud hands out to all but Java users.
func loadClientProperties(file string) (map[string]string, error) {
	props, err := LoadConnection(file)
	user := props["sasl.username"]
	password := props["sasl.password"]
	needsJAAS := user != "" && password != "" && props[config.SASLJAAS] == ""
	if err != nil || !needsJAAS {
		return props, err
	}
	mechanism := cmp.Or(props["sasl.mechanism"], props["sasl.mechanisms"], "PLAIN")
	module := "plain.PlainLoginModule"
	if strings.HasPrefix(mechanism, "SCRAM") {
		module = "scram.ScramLoginModule"
	}
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace
	props["sasl.mechanism"] = mechanism
	props["security.protocol"] = strings.ToUpper(cmp.Or(props["security.protocol"], "PLAINTEXT"))
	props[config.SASLJAAS] = "org.apache.kafka.common.security." + module + ` required username="` + escape(user) +
		`" password="` + escape(password) + `";`
	for _, key := range []string{"sasl.username", "sasl.password", "sasl.mechanisms"} {
		delete(props, key)
	}
	return props, nil
}
