package config

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/messages"
)

// ConvertAdvice is the way out for someone who has given Kagami a whole configuration of MirrorMaker 2.
const ConvertAdvice = "kagami mirror convert turns an mm2.properties or a KafkaMirrorMaker2 resource into a " +
	"mirrors file"

const aliasAdvice = "write one cluster's bootstrap.servers, security.protocol, sasl.* and ssl.* without a prefix"

// mirrorMakerKeys says what replaces the settings of MirrorMaker 2 and the fields of Strimzi's KafkaMirrorMaker2.
// The first match applies.
var mirrorMakerKeys = []struct {
	key    *regexp.Regexp
	advice string
}{
	{wholeKey(`topics|topics\.(whitelist|include)|topicsPattern|topic\.filter\.class`),
		"select topics with --topics or " + MirrorTopicsInclude + ", which is topics in a mirrors file"},
	{wholeKey(`topics\.(exclude|blacklist)|topics(Exclude|Blacklist)Pattern`),
		"leave out topics with --exclude or " + MirrorTopicsExclude + ", which is exclude in a mirrors file"},
	{wholeKey(`groups|groupsPattern|group\.filter\.class`), "select groups with the config " + MirrorGroupsInclude},
	{
		wholeKey(`groups\.(exclude|blacklist)|groups(Exclude|Blacklist)Pattern`),
		"leave out groups with the config " + MirrorGroupsExclude,
	},
	{
		wholeKey(
			`config\.properties\.(exclude|blacklist)|config\.property\.filter\.class|sync\.topic\.configs\..+|use\.defaults\.from|use\.incremental\.alter\.configs`,
		),
		"a mirror always copies topic configs, except those whose names are in " + MirrorTopicPropertiesExclude,
	},
	{
		wholeKey(`sync\.topic\.acls\..+`),
		"a mirror copies the ACLs that " + MirrorACLInclude + " selects, and none if that is empty",
	},
	{wholeKey(`sync\.group\.offsets\..+`),
		"a mirror copies the offsets of the groups in " + MirrorGroupsInclude + " at the interval " +
			MirrorGroupsSyncInterval},
	{
		wholeKey(`replication\.policy\..+|(source|target)\.cluster\.alias|rename\.topics`),
		"a mirror never renames topics, so it needs no such setting",
	},
	{
		wholeKey(`replication\.factor`),
		"mirror topics get the nodes' default.replication.factor, and a target's topics get its --replication-factor",
	},
	{wholeKey(`emit\..+|(checkpoints|heartbeats|offset-syncs)\..+|offset\.lag\.max`),
		"a mirror keeps the source's offsets and reports its own lag, so it needs no checkpoints, " +
			"offset syncs or heartbeats"},
	{
		wholeKey(`refresh\.(topics|groups)\..+`),
		"a mirror finds new topics and groups by itself, so it needs no such setting",
	},
	{
		wholeKey(`config\.providers(\..+)?`),
		"Kagami has no config providers; a mirrors file reads a secret with {file: PATH} or {env: NAME}",
	},
	{
		wholeKey(`transforms(\..+)?|predicates(\..+)?|(key|value|header)\.converter(\..+)?`),
		"a mirror copies every record unchanged, and cannot transform or filter records",
	},
	{
		wholeKey(
			`tasks\.max|tasksMax|connector\.class|(offset|config|status)\.storage\..+|offset\.flush\..+|exactly\.once\..+|dedicated\.mode\..+|forwarding\.admin\.class|admin\.timeout\.ms|add\.source\.alias\.to\.metrics`,
		),
		"a mirror does not run on Kafka Connect, so it needs no such setting",
	},
	{wholeKey(`(source\.)?consumer\.auto\.offset\.reset`), MirrorStartPosition + " says where a copy begins"},
	{wholeKey(`((source|target)\.)?(consumer|producer|admin)\..+`),
		"there is one login for each cluster, whose bootstrap.servers, security.protocol, sasl.* and ssl.* have no " +
			"prefix; other client settings do not apply"},
	{wholeKey(`bootstrapServers|(source|target)\.cluster\..+|.+\.bootstrap\.servers`), aliasAdvice},
	{
		wholeKey(`clusters|enabled|(source|target|connect)Cluster|(source|checkpoint|heartbeat)Connector`),
		"each flow becomes a mirror of its own, which names only its source",
	},
}

func wholeKey(pattern string) *regexp.Regexp { return regexp.MustCompile(`^(?:` + pattern + `)$`) }

// MirrorMakerAdvice says what replaces a setting of MirrorMaker 2 or Strimzi, which may have the prefix of a cluster
// or a flow. It returns "" for any other key.
func MirrorMakerAdvice(key string) string {
	prefix, rest, _ := strings.Cut(key, ".")
	if slices.Contains([]string{"mirror", "controller", "guest"}, prefix) { // Kagami's own
		return ""
	}
	for _, k := range mirrorMakerKeys {
		if k.key.MatchString(key) || k.key.MatchString(rest) {
			return k.advice
		}
	}
	switch {
	case ReachesSource(rest):
		return aliasAdvice
	case strings.Contains(key, "->"):
		return "each flow becomes a mirror of its own, whose settings have no prefix"
	}
	return ""
}

// CheckNotMirrorMaker returns an error that names the way out if [MirrorMakerAdvice] knows the key. The error
// wraps messages.ErrInvalidConfig.
func CheckNotMirrorMaker(key string) error {
	advice := MirrorMakerAdvice(key)
	if advice == "" {
		return nil
	}
	return fmt.Errorf("%w: %q is a setting of MirrorMaker 2: %s (see kagami mirror convert)",
		messages.ErrInvalidConfig, key, advice)
}

// CheckNoAliases rejects a client's settings if they have an address or a protocol only under a prefix, so that the
// client would ignore it. Other settings of MirrorMaker 2 pass, because a client's file is often shared with other
// programs.
func CheckNoAliases(settings map[string]string) error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		for _, plain := range []string{BootstrapServers, "security.protocol"} {
			if strings.HasSuffix(key, "."+plain) && settings[plain] == "" {
				errs = append(errs, CheckNotMirrorMaker(key))
			}
		}
	}
	return errors.Join(errs...)
}

// providerReference matches ${PROVIDER:PATH:KEY} and ${PROVIDER:KEY}. Users choose their providers' names, and a
// password can contain any text. So a reference counts if it has a usual name, or is a whole value or JAAS option.
var providerReference = regexp.MustCompile(`\$\{(file|env|dir|directory|secrets|configmaps|strimzi[a-z]+):[^}]+\}|` +
	`(^|["']|\w=)\$\{[A-Za-z][\w.-]*:[^}]+\}($|["';\s])`)

// CheckNoProviderReference rejects a value that Kafka would have a config provider resolve. The error wraps
// messages.ErrInvalidConfig, and does not show the value.
func CheckNoProviderReference(key, value string) error {
	if !providerReference.MatchString(value) {
		return nil
	}
	return fmt.Errorf("%w: %s: the value refers to a config provider, which Kagami does not resolve; write the value "+
		"itself, or let a mirrors file read the whole secret with {file: PATH} or {env: "+
		"NAME}", messages.ErrInvalidConfig, key)
}
