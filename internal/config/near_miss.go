package config

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/suggest"
	"kagami/messages"
)

// ignoredKafkaKey matches the settings of Apache Kafka that Kagami ignores, but that
// resemble a critical one.
var ignoredKafkaKey = regexp.MustCompile(
	`(^|\.)(log\.dir$|broker\.heartbeat\.|gssapi\.|sasl\.oauthbearer\.(scope|token\.endpoint|jwks\.endpoint\.retry)\b)`)

// criticalPrefix matches the beginnings under which Kagami knows every key, and all are critical.
var criticalPrefix = regexp.MustCompile(`^(cluster|nats|admin|secrets|auth|authori[sz]er|ssl\.client)\.`)

// criticalShorthands maps the short names that people use for critical configs to their keys.
var criticalShorthands = map[string]string{
	"peers":      ClusterPeers,
	"seeds":      ClusterPeers,
	"authorizer": AuthorizerClass,
	"authoriser": AuthorizerClass,
}

// criticalKeys holds the node configs that decide which cluster a node belongs to and who may use
// it. Ignoring a misspelled one would start a separate cluster or an unprotected node.
var criticalKeys = func() map[string]bool {
	keys := map[string]bool{
		NodeIDConfig: true, "broker.rack": true, "log.dirs": true, AdminListen: true,
		"listeners": true, "advertised.listeners": true, "listener.security.protocol.map": true,
	}
	for _, d := range slices.Concat(brokerClusterDefs(), brokerAccessDefs()) {
		keys[d.Name] = true
	}
	for name := range listenerSet {
		keys[name] = true
	}
	return keys
}()

// normalize removes the differences between a key, its environment variable, and mixtures of both.
// It also removes the product's name, or Kafka's, from the beginning.
func normalize(name string) string {
	dotted := strings.NewReplacer("_", ".", "-", ".").Replace(strings.ToLower(name))
	return strings.TrimPrefix(strings.TrimPrefix(dotted, "kagami."), "kafka.")
}

// criticalNearMiss returns the critical config that an unknown key or environment variable probably
// stands for, or "".
func criticalNearMiss(name string) string {
	typed := normalize(name)
	if ignoredKafkaKey.MatchString(typed) {
		return ""
	}
	if key, ok := criticalShorthands[typed]; ok {
		return key
	}
	known := make(map[string]string, len(brokerSet.names))
	for _, key := range brokerSet.names {
		known[normalize(key)] = key
	}
	candidates := slices.Sorted(maps.Keys(known))
	// The mistake can also be in the prefix of a listener, a mechanism or the admin server.
	first, _, _ := strings.Cut(typed, ".")
	prefixed := suggest.Closest(first, []string{"listener", "admin", "plain", "scram", "oauthbearer"}) != ""
	for rest, more := typed, true; more; _, rest, more = strings.Cut(rest, ".") {
		key := known[suggest.Closest(rest, candidates)]
		i := slices.IndexFunc(candidates, func(c string) bool {
			return criticalKeys[known[c]] && differByLastWord(rest, c)
		})
		if key == "" && i >= 0 {
			key = known[candidates[i]]
		}
		switch {
		case criticalKeys[key]:
			return key
		case key != "" || !prefixed:
			return ""
		}
	}
	return ""
}

// differByLastWord reports whether one key is the other plus a word, as with authorizer.class and
// authorizer.class.name.
func differByLastWord(a, b string) bool {
	if len(a) > len(b) {
		a, b = b, a
	}
	word, ok := strings.CutPrefix(b, a+".")
	return ok && strings.Contains(a, ".") && !strings.Contains(word, ".")
}

// checkUnknownKey returns an error if an unknown key of the properties file must not be ignored.
func checkUnknownKey(key string) error {
	if meant := criticalNearMiss(key); meant != "" {
		return nearMissError(key, meant)
	}
	if key == "export" { // the rest of the line is then the value
		return fmt.Errorf(`%w: a line begins with "export", which hides its setting: remove that word`,
			messages.ErrInvalidConfig)
	}
	if criticalPrefix.MatchString(normalize(key)) {
		return fmt.Errorf("%w: unknown cluster or security setting %q: correct or remove it",
			messages.ErrInvalidConfig, key)
	}
	return nil
}

// checkUnknownVariable returns an error if an unknown KAGAMI_ variable must not be ignored.
func checkUnknownVariable(name string) error {
	if key := suggest.Closest(strings.TrimPrefix(name, variablePrefix), []string{"SECRETS_KEY"}); key != "" {
		return nearMissError(name, variablePrefix+key)
	}
	if meant := criticalNearMiss(name); meant != "" {
		return nearMissError(name, Variable(meant))
	}
	return nil
}

func nearMissError(typed, meant string) error {
	return fmt.Errorf("%w: unknown cluster or security setting %q; did you mean %s? Correct or remove it",
		messages.ErrInvalidConfig, typed, meant)
}
