package mirrormaker

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/messages"
)

const (
	keyProtocol  = "security.protocol"
	keyMechanism = "sasl.mechanism"
	keyEndpoint  = "sasl.oauthbearer.token.endpoint.url"
	keyIdentify  = "ssl.endpoint.identification.algorithm"
)

// deployment is an mm2.properties or one Strimzi resource.
type deployment struct {
	name   string
	values map[string]string // a resource's keys are paths, such as spec.mirrors[0].topicsPattern
	taken  map[string]bool   // the keys that need no comment, and the paths of mappings and lists
	flows  []*flow           // those that copy topics
	// explain returns the name under which to list a setting that was not taken, and the reason if one is known.
	explain func(key string) (name, reason string)
}

// setting is a value with its key in the input. The key is empty if the setting is absent.
type setting struct{ key, value string }

// take returns the last of the keys that is set, and marks all of them as converted.
func (d *deployment) take(keys ...string) (found setting) {
	for _, key := range keys {
		if value, ok := d.values[key]; ok {
			found = setting{key, strings.TrimSpace(value)}
			d.taken[key] = true
		}
	}
	return found
}

func prefixed(prefixes []string, key string) (keys []string) {
	for _, prefix := range prefixes {
		keys = append(keys, prefix+key)
	}
	return keys
}

// flow copies topics from one cluster to another, and becomes one mirror.
type flow struct {
	*deployment
	source, target string // aliases
	path           string // of its entry in a resource
	// option returns a setting of the flow's connectors, and client one of the consumer that reads the source.
	option, client func(key string) setting
	// prepare adds the configs that the input implies, which the client's settings then override. It may be nil.
	prepare func()

	topics  selection
	configs map[string]entry // nil unless the flow has been converted
	notes   []string
}

// entry is a mirror config in the output.
type entry struct{ yaml, note string }

func (f *flow) notef(format string, args ...any) {
	f.notes = append(f.notes, fmt.Sprintf(format, args...))
}

func (f *flow) convert() error {
	f.configs = map[string]entry{}
	f.convertTopics()
	f.convertGroups()
	if acls := f.option("sync.topic.acls.enabled"); strings.EqualFold(acls.value, "false") {
		f.configs[config.MirrorACLInclude] = entry{
			"''", acls.key + " is false. Remove this line if the applications need their ACLs after a failover.",
		}
	}
	if f.prepare != nil {
		f.prepare()
	}
	f.convertConnection()
	if f.configs[config.BootstrapServers].yaml == "" {
		return fmt.Errorf("cluster %s has no usable bootstrap servers; write them as HOST:PORT, "+
			"without a config provider, and convert again", f.source)
	}
	return nil
}

func (f *flow) convertTopics() {
	copiesFromTarget := f.convertPolicy()
	// These are the exclusions of Kafka 4.0, which skips fewer topics than earlier versions.
	f.topics = f.selection("topic", `.*\.replica`)
	f.topics.exclude = append(f.topics.exclude, messages.MirrorTopicsExcludeDefault, `\..*`, `mm2.*\.internal`,
		`.*\.checkpoints\.internal`)
	f.notef("MirrorMaker 2's internal topics are excluded. Other names that end in .internal or -internal are not, " +
		"although it skipped them before Kafka 4.0.")
	if !slices.Contains(f.topics.include, "heartbeats") {
		f.topics.exclude = append(f.topics.exclude, "heartbeats")
	}
	f.notef("MirrorMaker 2 also copies heartbeats and *.heartbeats, whatever its patterns say. " +
		"If an application owns such a topic, make sure that the lists below select it.")
	if copiesFromTarget != "" {
		f.topics.exclude = append(f.topics.exclude, copiesFromTarget)
		f.notef("Like MirrorMaker 2, the mirror leaves out %s, the names of copies that came from %s.",
			copiesFromTarget, f.target)
	}
	f.topics.exclude = messages.ParseList(messages.FormatList(f.topics.exclude)) // removes duplicates
}

var plainSeparator = regexp.MustCompile(`^[._-]+$`)

// convertPolicy comments on the names of the copies. It returns the pattern of the topics that the flow skips to avoid
// a cycle, if that is known.
func (f *flow) convertPolicy() string {
	class := f.option("replication.policy.class")
	separator := f.option("replication.policy.separator")
	if separator.key == "" {
		separator.value = "."
	}
	otherAlias := cmp.Or(f.option("source.cluster.alias").key, f.option("target.cluster.alias").key)
	switch {
	case strings.HasSuffix(class.value, ".IdentityReplicationPolicy"):
		f.notef("%s keeps the topics' names, as the mirror does. The copies on %s have other offsets, "+
			"so delete them before %[2]s becomes Kagami's target.", class.key, f.target)
	case class.value != "" && class.value != "org.apache.kafka.connect.mirror.DefaultReplicationPolicy":
		f.notef("Review: renaming has no equivalent. Whatever names %s gives the copies, the mirror keeps those "+
			"of the source.", class.key)
	case otherAlias != "" || !plainSeparator.MatchString(separator.value):
		f.notef("Review: renaming has no equivalent. Whatever prefix %s gives the copies, the mirror keeps the names "+
			"of the source.", cmp.Or(otherAlias, separator.key))
	default:
		f.notef("Review: renaming has no equivalent. The default replication policy names a copy %s%sTOPIC, "+
			"and the mirror names it TOPIC.", f.source, separator.value)
		return regexp.QuoteMeta(f.target+separator.value) + ".+"
	}
	return ""
}

// convertGroups leaves out MirrorMaker 2's default exclusions, because sink connectors need their offsets after a
// failover.
func (f *flow) convertGroups() {
	groups := f.selection("group")
	if !slices.Equal(groups.include, []string{matchAll}) {
		f.configs[config.MirrorGroupsInclude] = entry{yaml: sequence(groups.include)}
	}
	if len(groups.exclude) > 0 {
		f.configs[config.MirrorGroupsExclude] = entry{yaml: sequence(groups.exclude)}
	}
}

// selection converts the filter for a kind of name, "topic" or "group".
func (f *flow) selection(kind string, defaultExclude ...string) selection {
	include := f.option(kind + "s")
	exclude := f.option(kind + "s.exclude")
	old := f.option(kind + "s.blacklist")
	if class := f.option(kind + ".filter.class"); class.value != "" &&
		!strings.HasPrefix(class.value, "org.apache.kafka.connect.mirror.Default") {
		f.notef("Review: the filter in %s has no equivalent, so the mirror selects all %ss.", class.key, kind)
		return selection{include: []string{matchAll}}
	}
	if include.key == "" {
		include.value = matchAll
	}
	s, exact := includeList(include.value)
	if !exact {
		f.notef("Review: %s has a pattern that cannot be converted, such as one with a lookaround or a config "+
			"provider. The mirror selects more %ss instead.", include.key, kind)
	}
	if exclude.key == "" && old.key != "" {
		exclude = old
		f.notef("Review: the %ss in %s are excluded, although MirrorMaker 2 ignores that setting from Kafka 4.0 on.",
			kind, old.key)
	}
	if exclude.key == "" {
		exclude.value = messages.FormatList(defaultExclude)
	}
	excluded, exact := excludeList(exclude.value)
	if !exact {
		f.notef("Review: %s has a pattern that cannot be converted, such as one with a lookaround or a config "+
			"provider. The mirror does not exclude those %ss.", exclude.key, kind)
	}
	s.exclude = append(s.exclude, excluded...)
	return s
}

// plainValue matches addresses, paths, lists and URLs, unless they have a login or a query.
var plainValue = regexp.MustCompile(`^[\w./:\[\]-]*(, *[\w./:\[\]-]*)*$`)

func (f *flow) convertConnection() {
	for _, key := range config.Mirror().Names() {
		if !config.ReachesSource(key) || config.ImportsUsers(key) {
			continue
		}
		if s := f.client(key); s.value != "" || (s.key != "" && key == keyIdentify) {
			f.set(key, s)
		}
	}
	if !strings.HasPrefix(f.configs[keyProtocol].yaml, "SASL") {
		return
	}
	if f.configs[keyMechanism].yaml == "" {
		f.configs[keyMechanism] = entry{"GSSAPI", "This is the default of Java clients."}
	}
	if f.configs[config.SASLJAAS].yaml == "" {
		f.setSecret(config.SASLJAAS, "Write the JAAS entry with which MirrorMaker 2 logs in to this file.")
	}
	if f.configs[keyMechanism].yaml == "OAUTHBEARER" && f.configs[keyEndpoint].yaml == "" {
		f.notef("Review: add %s to the configs. Its JAAS entry needs the options clientId and clientSecret.",
			keyEndpoint)
	}
}

// set converts a setting of the connection to the mirror config key.
func (f *flow) set(key string, s setting) {
	switch key { // Java ignores the case of these values.
	case keyProtocol, config.SSLKeystoreType, config.SSLTruststoreType:
		s.value = strings.ToUpper(s.value)
	case keyIdentify:
		s.value = strings.ToLower(s.value)
	}
	switch def := config.Mirror().Lookup(key); {
	case def.Sensitive() && config.CheckNoProviderReference(key, s.value) != nil:
		f.setSecret(key, "Write the value of "+s.key+
			" to this file, and replace its references to config providers with what they stand for.")
	case def.Sensitive():
		f.setSecret(key, "Write the value of "+s.key+" to this file.")
	case def.Type == config.TypeClass:
		f.notef("%s is left out, because Kagami loads no Java classes. "+
			"The logins with OAuth client credentials and with AWS IAM are built in.", s.key)
	case !plainValue.MatchString(s.value):
		f.notef("Review: %s is left out, because it refers to a config provider or may contain a secret. "+
			"Add %s to the configs.", s.key, key)
	case def.Check(s.value) != nil:
		f.notef("Review: %s is left out, because Kagami does not support its value. Valid values: %s.",
			s.key, def.Valid())
	case strings.HasSuffix(key, ".location"):
		f.configs[key] = entry{scalar(s.value), "This file must exist on every node."}
	default:
		f.configs[key] = entry{yaml: scalar(s.value)}
	}
}

// setSecret refers to a file that the operator must write.
func (f *flow) setSecret(key, note string) {
	f.configs[key] = entry{fileReference("secrets/" + f.source + "/" + key), note}
}

func fileReference(path string) string { return "{file: " + scalar(path) + "}" }
