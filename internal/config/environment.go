package config

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/suggest"
	"kagami/messages"
)

const variablePrefix = "KAGAMI_"

// otherVariable matches the KAGAMI_ variables that are not node settings: the secrets key, the
// options of commands, and those that Kubernetes defines for a Service whose name begins with
// "kagami".
var otherVariable = regexp.MustCompile(
	`^KAGAMI_(SECRETS_KEY|BOOTSTRAP_SERVER|COMMAND_CONFIG|ADMIN|ADMIN_CA|TOPICS|MIRROR|MIRROR_FROM|MIRROR_CONFIG)$` +
		`|_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)$`)

// Variable returns the name of the environment variable that sets a node config.
func Variable(key string) string {
	return variablePrefix +
		strings.ToUpper(strings.NewReplacer(".", "_", "-", "_").Replace(strings.TrimPrefix(key, "kagami.")))
}

// isCriticalKafkaVariable reports whether Kafka's container image would read a cluster or security
// setting from the variable.
func isCriticalKafkaVariable(name string) bool {
	return strings.HasPrefix(name, "KAFKA_") && criticalKeys[normalize(name)]
}

// ClosestNodeSetting returns the node config or environment variable of which name is probably a
// misspelling, or "".
func ClosestNodeSetting(name string) string {
	if isCriticalKafkaVariable(name) {
		return Variable(normalize(name))
	}
	if strings.HasPrefix(name, variablePrefix) {
		return suggest.Closest(name, slices.Collect(maps.Keys(keysByVariable(""))))
	}
	return brokerSet.closest(name)
}

// FromEnvironment returns the node configs that environ, a list of NAME=value, sets. It also returns
// the sorted names of the KAGAMI_ variables that it does not recognize, and of KAFKA_ variables for
// cluster or security settings. A KAGAMI_ variable that is a near miss of such a setting is an error.
//
// An underscore in a variable's name can stand for a dot, a hyphen or an underscore, so a name
// cannot be converted back to a key. Instead, each known key is converted to a name and compared.
// listeners is the node's "listeners" config, which determines the known per-listener keys.
func FromEnvironment(environ []string, listeners string) (values map[string]string, unknown []string, err error) {
	variables := map[string]string{}
	for _, entry := range environ {
		if name, value, _ := strings.Cut(entry, "="); strings.HasPrefix(name, variablePrefix) &&
			!otherVariable.MatchString(name) {
			variables[name] = strings.TrimSpace(value)
		} else if isCriticalKafkaVariable(name) {
			// No error, because it can be meant for a broker that shares the environment.
			unknown = append(unknown, name)
		}
	}
	keys := keysByVariable(listeners)
	values = map[string]string{}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		dotted := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, variablePrefix), "_", "."))
		switch matches := keys[name]; {
		case len(matches) == 1:
			values[matches[0]] = variables[name]
		case len(matches) > 1:
			errs = append(errs, fmt.Errorf("%w: %s can mean %s: rename a listener, or use the properties file",
				messages.ErrInvalidConfig, name, strings.Join(matches, " or ")))
		case isAuthPlugin(dotted):
			// Authentication plugins are not supported. Keep the key, so that ValidateFile reports
			// it as an error.
			values[dotted] = variables[name]
		case strings.HasPrefix(dotted, listenerPrefix):
			// Fail instead of ignoring the variable, because a listener could otherwise start
			// without its intended authentication settings.
			errs = append(errs, fmt.Errorf("%w: %s is not a setting of any listener in %s: "+
				"correct the name or unset the variable", messages.ErrInvalidConfig, name, listeners))
		default:
			unknown = append(unknown, name)
			errs = append(errs, checkUnknownVariable(name))
		}
	}
	slices.Sort(unknown)
	return values, unknown, errors.Join(errs...)
}

// keysByVariable maps the name of each environment variable to the node configs that it can stand
// for. The result includes the per-listener configs of the given listeners.
func keysByVariable(listeners string) map[string][]string {
	scopes := []string{""}
	for _, item := range messages.ParseList(listeners) {
		name, _, _ := strings.Cut(item, "://")
		scopes = append(scopes, listenerPrefix+strings.ToLower(name)+".")
	}
	prefixes := append([]string{adminPrefix}, scopes...)
	for _, scope := range scopes {
		for _, mechanism := range Mechanisms() {
			prefixes = append(prefixes, scope+strings.ToLower(mechanism)+".")
		}
	}
	keys := slices.Clone(brokerSet.names)
	for _, prefix := range prefixes {
		for key := range listenerSet {
			if lookupPrefixedKey(prefix+key) != nil {
				keys = append(keys, prefix+key)
			}
		}
	}
	slices.Sort(keys)
	out := map[string][]string{}
	for _, key := range slices.Compact(keys) {
		name := Variable(key)
		out[name] = append(out[name], key)
	}
	return out
}
