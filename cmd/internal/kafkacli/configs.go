package kafkacli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
)

// entity describes an entity type of kafka-configs.
type entity struct {
	typ      string // value of --entity-type
	short    string // shorthand option, such as "topic" for --topic
	singular string // name used in the output
	resource messages.ResourceType
	defaults bool // whether --entity-default is valid for this entity type
}

// entities returns the supported entity types. A cluster mirror is called "mirror" in the output,
// as in KIP-1279.
func entities() []entity {
	return []entity{
		{"topics", "topic", "topic", messages.ResourceTopic, false},
		{"brokers", "broker", "broker", messages.ResourceBroker, true},
		{"cluster-mirrors", "cluster-mirror", "mirror", messages.ResourceClusterMirror, false},
		{"groups", "group", "group", messages.ResourceGroup, false},
		{"clients", "client", "client", 0, true},
		{"users", "user", "user", 0, true},
	}
}

func entityTypes() string {
	var out []string
	for _, e := range entities() {
		out = append(out, e.typ)
	}
	return strings.Join(out, ", ")
}

// configsTool holds the options and the client for one invocation of kafka-configs.
type configsTool struct {
	Streams
	*flags
	bootstrap, commandConfig, entityName         *string
	addConfig, addConfigFile, deleteConfig       *string
	alter, describe, all, entityDefault          *bool
	named                                        map[string]*string // values of the shorthand options, such as --topic
	brokerDefaults, clientDefaults, userDefaults *bool
	entityTypes                                  *[]string

	entity    entity
	name      string // entity name from the command line; empty selects all entities, unless isDefault is set
	isDefault bool
	client    *kgo.Client
}

// Configs runs kafka-configs and returns its exit code. It supports topics, brokers, cluster
// mirrors, groups, the quotas of clients and users, and SCRAM credentials.
func Configs(ctx context.Context, args []string, s Streams) int {
	f := newFlags("kafka-configs", "This tool helps to manipulate and describe entity config for a topic, broker, "+
		"cluster mirror, group, client or user.")
	t := &configsTool{Streams: s, flags: f, named: map[string]*string{}}
	t.bootstrap = f.stringOption("bootstrap-server", "server to connect to", "The Kafka servers to connect to.")
	t.commandConfig = f.stringOption("command-config", "property file",
		"Properties file with the admin client's configs.")
	t.entityTypes = f.StringArray("entity-type", nil, "Type of entity ("+entityTypes()+").")
	f.args["entity-type"] = "String"
	t.entityName = f.stringOption("entity-name", "String",
		"Name of entity (topic name, broker id, mirror name, client id, user name).")
	t.entityDefault = f.Bool("entity-default", false, "Default entity for brokers, clients and users.")
	t.addConfig = f.stringOption("add-config", "String",
		"Key Value pairs of configs to add. Square brackets can be used to group values which contain commas: "+
			"'k1=v1,k2=[v1,v2,v2],k3=v3'.")
	t.addConfigFile = f.stringOption("add-config-file", "String", "Path to a properties file with configs to add.")
	t.deleteConfig = f.stringOption("delete-config", "String", "config keys to remove 'k1,k2'.")
	t.alter = f.Bool("alter", false, "Alter the configuration for the entity.")
	t.describe = f.Bool("describe", false, "List configs for the given entity.")
	t.all = f.Bool("all", false, "List all configs for the given entity, including static configs and defaults.")
	for _, e := range entities() {
		t.named[e.short] = f.stringOption(e.short, "String", "The "+e.singular+"'s name or id.")
	}
	t.brokerDefaults = f.Bool("broker-defaults", false, "The config defaults for all brokers.")
	t.clientDefaults = f.Bool("client-defaults", false, "The config defaults for all clients.")
	t.userDefaults = f.Bool("user-defaults", false, "The config defaults for all users.")
	return t.execute(ctx, args, s, t.run)
}

func (t *configsTool) run(ctx context.Context) error {
	if err := t.validateOptions(); err != nil {
		return err
	}
	cl, err := Connect(ctx, *t.bootstrap, *t.commandConfig)
	if err != nil {
		return err
	}
	defer cl.Close()
	t.client = cl
	isClient := t.entity.typ == "clients"
	isUser := t.entity.typ == "users"
	switch {
	case *t.describe && isUser:
		err = t.describeUsers(ctx)
	case isUser:
		err = t.alterUser(ctx)
	case *t.describe && isClient:
		err = t.describeClientQuotas(ctx)
	case *t.describe:
		err = t.describeEntities(ctx)
	case isClient:
		err = t.alterClientQuotas(ctx)
	default:
		err = t.alterResource(ctx)
	}
	if err != nil && t.entity.resource == messages.ResourceClusterMirror {
		return ExplainMirrorConfigError(ctx, client.Wrap(cl), err)
	}
	return err
}

func (t *configsTool) validateOptions() error {
	if *t.alter == *t.describe {
		return &usageError{"Command must include exactly one action: --describe, --alter", true}
	}
	if *t.bootstrap == "" {
		return &usageError{"--bootstrap-server must be specified", true}
	}
	if err := t.checkEntity(); err != nil {
		return err
	}
	if !*t.alter {
		if t.entity.resource == messages.ResourceClusterMirror && t.name == "" {
			return usagef("an entity name must be specified with --describe of cluster-mirrors")
		}
		return nil
	}
	switch {
	case t.name == "" && !t.isDefault && t.entity.defaults:
		return usagef("an entity-name or default entity must be specified with --alter of %s", t.entity.typ)
	case t.name == "" && !t.isDefault:
		return usagef("an entity name must be specified with --alter of %s", t.entity.typ)
	case *t.addConfig != "" && *t.addConfigFile != "":
		return usagef("Only one of --add-config or --add-config-file must be specified.")
	case *t.addConfig == "" && *t.addConfigFile == "" && *t.deleteConfig == "":
		return usagef("At least one of --add-config, --add-config-file, or --delete-config must be specified " +
			"with --alter")
	}
	return nil
}

func (t *configsTool) checkEntity() error {
	var found []entity
	for _, e := range entities() {
		if slices.Contains(*t.entityTypes, e.typ) {
			found = append(found, e)
			t.name = *t.entityName
			t.isDefault = *t.entityDefault
		}
		if t.Changed(e.short) {
			found = append(found, e)
			t.name = *t.named[e.short]
		}
		wantsDefaults := map[string]bool{
			"broker": *t.brokerDefaults,
			"client": *t.clientDefaults,
			"user":   *t.userDefaults,
		}
		if wantsDefaults[e.short] {
			found = append(found, e)
			t.isDefault = true
		}
	}
	switch {
	case len(*t.entityTypes) > 0 && len(found) == 0:
		return usagef("Invalid entity type %s, the entity type must be one of %s with the --bootstrap-server argument",
			(*t.entityTypes)[0], entityTypes())
	case len(found) == 0:
		return usagef("At least one entity type must be specified")
	case len(found) > 1 || len(*t.entityTypes) > 1:
		return usagef("Only one entity may be specified. For the quota of a user with a client ID, use kagami quota.")
	}
	t.entity = found[0]
	if t.isDefault && !t.entity.defaults {
		return usagef("--entity-default is only valid with brokers, clients and users")
	}
	if t.isDefault && t.name != "" {
		return usagef("--entity-name and --entity-default cannot be used together")
	}
	if t.entity.typ == "brokers" && t.name != "" {
		if _, err := strconv.ParseInt(t.name, 10, 32); err != nil {
			return usagef("The entity name for brokers must be a valid integer broker id, found: %s", t.name)
		}
	}
	return nil
}

var keyValueSeparator = regexp.MustCompile(`\s*=\s*`)

// configsToAdd returns the configs from --add-config or --add-config-file.
func (t *configsTool) configsToAdd() (map[string]string, error) {
	if *t.addConfigFile != "" {
		return LoadProperties(*t.addConfigFile)
	}
	out := map[string]string{}
	for _, item := range splitOutsideBrackets(*t.addConfig) {
		parts := keyValueSeparator.Split(item, 2)
		if len(parts) != 2 || parts[0] == "" {
			return nil, usagef(`Invalid entity config: all configs to be added must be in the format "key=val".`)
		}
		out[strings.TrimSpace(parts[0])] = strings.TrimSpace(strings.NewReplacer("[", "", "]", "").Replace(parts[1]))
	}
	return out, nil
}

func splitOutsideBrackets(s string) []string {
	var out []string
	depth := 0
	start := 0
	for i, r := range s {
		switch {
		case r == '[':
			depth++
		case r == ']':
			depth--
		case r == ',' && depth <= 0:
			out = append(out, s[start:i])
			start = i + 1
		}
	}
	if out = append(out, s[start:]); len(out) == 1 && strings.TrimSpace(out[0]) == "" {
		return nil
	}
	return out
}

func (t *configsTool) alterResource(ctx context.Context) error {
	add, err := t.configsToAdd()
	if err != nil {
		return err
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType = kmsg.ConfigResourceType(t.entity.resource)
	res.ResourceName = t.name
	for _, key := range slices.Sorted(maps.Keys(add)) {
		res.Configs = append(res.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: key, Op: kmsg.IncrementalAlterConfigOpSet, Value: new(add[key]),
		})
	}
	for _, key := range messages.ParseList(*t.deleteConfig) {
		res.Configs = append(res.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: key,
			Op:   kmsg.IncrementalAlterConfigOpDelete,
		})
	}
	req.Resources = append(req.Resources, res)
	resp, err := req.RequestWith(ctx, t.client)
	if err != nil {
		return fmt.Errorf("alter configs of %s: %w", t.name, err)
	}
	for _, r := range resp.Resources {
		if err := wire.ResponseError(r.ErrorCode, r.ErrorMessage); err != nil {
			return t.withEntityName(t.name, err)
		}
	}
	t.printCompleted()
	return nil
}

// withEntityName adds the topic name to UNKNOWN_TOPIC_OR_PARTITION, because Kafka's message omits
// it. Other errors are returned unchanged.
func (t *configsTool) withEntityName(name string, err error) error {
	if !errors.Is(err, kerr.UnknownTopicOrPartition) || strings.Contains(err.Error(), name) {
		return err
	}
	return fmt.Errorf("%s %s: %w", t.entity.singular, name, err)
}

func (t *configsTool) printCompleted() {
	if t.isDefault {
		t.outf("Completed updating default config for %s in the cluster.\n", t.entity.typ)
	} else {
		t.outf("Completed updating config for %s %s.\n", t.entity.singular, t.name)
	}
}

// isDynamic reports whether a config is set on the entity itself rather than inherited.
func (t *configsTool) isDynamic(e kmsg.DescribeConfigsResponseResourceConfig) bool {
	switch {
	case e.Source == kmsg.ConfigSourceDefaultConfig || e.Source == kmsg.ConfigSourceStaticBrokerConfig:
		return false
	case t.entity.resource == messages.ResourceTopic:
		return e.Source == kmsg.ConfigSourceDynamicTopicConfig
	case t.entity.resource == messages.ResourceBroker && t.isDefault:
		return e.Source == kmsg.ConfigSourceDynamicDefaultBrokerConfig
	case t.entity.resource == messages.ResourceBroker:
		return e.Source == kmsg.ConfigSourceDynamicBrokerConfig
	default: // For mirrors and groups, any value that is not a default or static config counts as dynamic.
		return true
	}
}

func (t *configsTool) describeEntities(ctx context.Context) error {
	names := []string{t.name}
	if t.name == "" && !t.isDefault {
		var err error
		if names, err = t.listEntityNames(ctx); err != nil {
			return err
		}
	}
	for _, name := range names {
		entries, err := describeResource(ctx, t.client, t.entity.resource, name, true)
		if err != nil {
			return t.withEntityName(name, err)
		}
		t.printConfigs(name, entries)
	}
	if t.name == "" && !t.isDefault && t.entity.resource == messages.ResourceBroker {
		t.isDefault = true
		entries, err := describeResource(ctx, t.client, t.entity.resource, "", true)
		if err != nil {
			return err
		}
		t.printConfigs("", entries)
	}
	return nil
}

// listEntityNames returns the names of all topics or the ids of all brokers.
func (t *configsTool) listEntityNames(ctx context.Context) ([]string, error) {
	if t.entity.resource == messages.ResourceGroup {
		return nil, usagef("--entity-name must be specified with --describe of groups")
	}
	meta, err := kadm.NewClient(t.client).Metadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", t.entity.typ, err)
	}
	if t.entity.resource == messages.ResourceTopic {
		return meta.Topics.Names(), nil
	}
	var out []string
	for _, id := range meta.Brokers.NodeIDs() {
		out = append(out, strconv.Itoa(int(id)))
	}
	return out, nil
}

func (t *configsTool) printConfigs(name string, entries []kmsg.DescribeConfigsResponseResourceConfig) {
	kind := "Dynamic"
	if *t.all {
		kind = "All"
	}
	switch {
	case t.isDefault:
		t.outf("Default configs for %s in the cluster are:\n", t.entity.typ)
	default:
		t.outf("%s configs for %s %s are:\n", kind, t.entity.singular, name)
	}
	slices.SortFunc(entries, func(a, b kmsg.DescribeConfigsResponseResourceConfig) int {
		return strings.Compare(a.Name, b.Name)
	})
	for _, e := range entries {
		if !*t.all && !t.isDynamic(e) {
			continue
		}
		var synonyms []string
		for _, s := range e.ConfigSynonyms {
			synonyms = append(synonyms, fmt.Sprintf("%s:%s=%s", s.Source, s.Name, orNull(s.Value)))
		}
		t.outf("  %s=%s sensitive=%t synonyms={%s}\n",
			e.Name, orNull(e.Value), e.IsSensitive, strings.Join(synonyms, ", "))
	}
}

func orNull(s *string) string {
	if s == nil {
		return "null"
	}
	return *s
}
