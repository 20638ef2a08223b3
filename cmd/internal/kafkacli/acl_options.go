package kafkacli

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"kagami/messages"
)

// ACLOptions are the options that name ACLs. kafka-acls and kagami acl share them.
type ACLOptions struct {
	set                                            *pflag.FlagSet
	pattern                                        *string
	cluster, producer, consumer                    *bool
	named                                          map[messages.ACLResourceType]*[]string
	allow, deny, allowHosts, denyHosts, operations *[]string

	resources   []messages.ACL // resources named on the command line; only Type, Name and Pattern are set
	ops         []messages.ACLOperation
	patternType messages.ACLPattern
}

// AddACLOptions defines the options in set. Call [ACLOptions.Bindings] or [ACLOptions.Filter] once,
// after set was parsed.
func AddACLOptions(set *pflag.FlagSet) *ACLOptions {
	many := func(name, help string) *[]string { return set.StringArray(name, nil, help) }
	return &ACLOptions{
		set: set,
		named: map[messages.ACLResourceType]*[]string{
			messages.ACLTopic:           many("topic", "A topic's `NAME`, or '*' for all topics."),
			messages.ACLGroup:           many("group", "A group's `NAME`, or '*' for all groups."),
			messages.ACLTransactionalID: many("transactional-id", "A transactional `ID`, or '*' for all of them."),
			messages.ACLClusterMirror:   many("cluster-mirror", "A mirror's `NAME`, or '*' for all mirrors."),
		},
		cluster: set.Bool("cluster", false, "The cluster resource."),
		pattern: set.String("resource-pattern-type", "literal",
			"The `TYPE` of the resource names: literal or prefixed. To list or remove, also any or match."),
		allow: many("allow-principal",
			"A `PRINCIPAL` that is allowed, such as User:app, or User:* for all users."),
		deny:       many("deny-principal", "A `PRINCIPAL` that is denied."),
		allowHosts: many("allow-host", "The IP `ADDRESS` from which --allow-principal applies. Default: *."),
		denyHosts:  many("deny-host", "The IP `ADDRESS` from which --deny-principal applies. Default: *."),
		operations: many("operation", "An `OPERATION`, such as Read or DescribeConfigs. Default: All."),
		producer: set.Bool("producer", false,
			"Shorthand for WRITE, DESCRIBE and CREATE on the topics, and WRITE and DESCRIBE on the transactional IDs."),
		consumer: set.Bool("consumer", false,
			"Shorthand for READ and DESCRIBE on the topics, and READ on the groups."),
	}
}

// Bindings returns the ACLs that the options describe, or an error if the options are invalid or
// lack a resource or a principal.
func (o *ACLOptions) Bindings() (acls []messages.ACL, _ error) {
	if err := o.parse(true); err != nil {
		return nil, err
	}
	for _, r := range o.resources {
		acls = append(acls, o.aclsForResource(r)...)
	}
	return acls, nil
}

// Filter returns a function that reports whether the options select an ACL. An omitted option selects
// every value. narrowed is false if that is true of all options.
func (o *ACLOptions) Filter() (selects func(messages.ACL) bool, narrowed bool, _ error) {
	if err := o.parse(false); err != nil {
		return nil, false, err
	}
	sides := len(*o.allow) + len(*o.allowHosts) + len(*o.deny) + len(*o.denyHosts)
	within := func(list []string, value string) bool { return len(list) == 0 || slices.Contains(list, value) }
	return func(a messages.ACL) bool {
		principals := *o.allow
		hosts := *o.allowHosts
		if a.Permission == messages.ACLDeny {
			principals, hosts = *o.deny, *o.denyHosts
		}
		selectsOtherSide := sides > 0 && len(principals)+len(hosts) == 0
		if selectsOtherSide || !within(principals, a.Principal) || !within(hosts, a.Host) {
			return false
		}
		selectsOperations := len(o.ops) > 0 || *o.producer || *o.consumer
		if selectsOperations && !slices.Contains(o.operationsOn(a.Type), a.Operation) {
			return false
		}
		if len(o.resources) == 0 {
			return !o.set.Changed("resource-pattern-type") || o.patternType < messages.ACLLiteral ||
				o.patternType == a.Pattern
		}
		return slices.ContainsFunc(o.resources, func(r messages.ACL) bool { return resourceFilter(r).Matches(a) })
	}, sides+len(o.resources)+len(o.ops) > 0, nil
}

// resourceFilter selects every ACL of the resource r.
func resourceFilter(r messages.ACL) messages.ACLFilter {
	return messages.ACLFilter{
		Type:       r.Type,
		Name:       &r.Name,
		Pattern:    r.Pattern,
		Operation:  messages.ACLAny,
		Permission: messages.ACLPermissionAny,
	}
}

var errNoResource = &usageError{
	"You must specify at least one resource: --topic <topic> or --cluster or --group <group> or --transactional-id " +
		"<id> or --cluster-mirror <mirror>", true,
}

// parse validates the options, and fills in the fields that derive from them.
func (o *ACLOptions) parse(adding bool) error {
	if err := o.checkPattern(adding); err != nil {
		return err
	}
	for _, kind := range []messages.ACLResourceType{
		messages.ACLTopic, messages.ACLGroup, messages.ACLTransactionalID, messages.ACLClusterMirror,
	} {
		for _, name := range *o.named[kind] {
			o.resources = append(o.resources, messages.ACL{
				Type:    kind,
				Name:    strings.TrimSpace(name),
				Pattern: o.patternType,
			})
		}
	}
	if *o.cluster {
		o.resources = append(o.resources, messages.ACL{
			Type:    messages.ACLCluster,
			Name:    messages.ACLClusterName,
			Pattern: messages.ACLLiteral,
		})
	}
	for _, text := range *o.operations {
		op, err := parseOperation(text)
		if err != nil {
			return err
		}
		o.ops = append(o.ops, op)
	}
	if err := o.checkRoles(); err != nil {
		return err
	}
	switch {
	case adding && len(o.resources) == 0:
		return errNoResource
	case adding && len(*o.allow)+len(*o.deny) == 0:
		return &usageError{
			"You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.", true,
		}
	}
	return o.checkOperations()
}

// checkRoles validates the use of --producer and --consumer.
func (o *ACLOptions) checkRoles() error {
	switch {
	case !*o.producer && !*o.consumer:
		return nil
	case len(*o.allow) == 0 || len(*o.deny)+len(o.ops) > 0:
		return usagef("--producer and --consumer need --allow-principal, and cannot be combined with " +
			"--deny-principal or --operation.")
	case len(*o.named[messages.ACLTopic]) == 0 || (*o.consumer && len(*o.named[messages.ACLGroup]) == 0):
		return usagef("--producer needs --topic, and --consumer needs --topic and --group.")
	}
	for _, r := range o.resources {
		if len(o.operationsOn(r.Type)) == 0 {
			return usagef("The chosen role has no operations on ResourceType %s. "+
				"Use --operation in a separate command.", r.Type)
		}
	}
	return nil
}

// operationsOn returns the operations that the command line selects for a type of resource.
func (o *ACLOptions) operationsOn(kind messages.ACLResourceType) []messages.ACLOperation {
	type byResource = map[messages.ACLResourceType][]messages.ACLOperation
	if len(o.ops) == 0 && !*o.producer && !*o.consumer {
		return []messages.ACLOperation{messages.ACLAll}
	}
	ops := slices.Clone(o.ops)
	if *o.producer {
		ops = byResource{
			messages.ACLTopic:           {messages.ACLWrite, messages.ACLCreate, messages.ACLDescribe},
			messages.ACLTransactionalID: {messages.ACLWrite, messages.ACLDescribe},
		}[kind]
	}
	if *o.consumer {
		ops = append(ops, byResource{
			messages.ACLTopic: {messages.ACLDescribe, messages.ACLRead},
			messages.ACLGroup: {messages.ACLRead},
		}[kind]...)
	}
	return slices.Compact(ops)
}

func (o *ACLOptions) checkPattern(adding bool) error {
	for p := messages.ACLPatternAny; p <= messages.ACLPrefixed; p++ {
		if strings.EqualFold(*o.pattern, p.String()) {
			o.patternType = p
		}
	}
	switch {
	case o.patternType == 0:
		return usagef("--resource-pattern-type %s: must be literal, prefixed, any or match", *o.pattern)
	case adding && o.patternType < messages.ACLLiteral:
		return usagef("A '--resource-pattern-type' value of '%s' is not valid when adding acls.", *o.pattern)
	}
	return nil
}

func (o *ACLOptions) checkOperations() error {
	for _, r := range o.resources {
		for _, op := range o.ops {
			if op != messages.ACLAll && !slices.Contains(messages.ACLOperations(r.Type), op) {
				return usagef("ResourceType %s only supports operations %v",
					r.Type, append([]messages.ACLOperation{messages.ACLAll}, messages.ACLOperations(r.Type)...))
			}
		}
	}
	return nil
}

// parseOperation parses the name of an ACL operation. It ignores case and underscores, so
// AlterConfigs equals ALTER_CONFIGS.
func parseOperation(text string) (messages.ACLOperation, error) {
	plain := func(s string) string { return strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(s), "_", "")) }
	for op := messages.ACLAll; op <= messages.ACLTwoPhaseCommit; op++ {
		if plain(op.String()) == plain(text) {
			return op, nil
		}
	}
	return 0, usagef("--operation %s is unknown", text)
}

// aclsForResource returns an ACL on resource r for each combination of the principals, hosts and
// operations on the command line.
func (o *ACLOptions) aclsForResource(r messages.ACL) []messages.ACL {
	ops := o.operationsOn(r.Type)
	var out []messages.ACL
	side := func(principals, hosts []string, p messages.ACLPermission) {
		if len(hosts) == 0 {
			hosts = []string{messages.ACLWildcard}
		}
		for _, who := range principals {
			for _, host := range hosts {
				for _, op := range ops {
					e := r
					e.Principal = who
					e.Host = host
					e.Operation = op
					e.Permission = p
					out = append(out, e)
				}
			}
		}
	}
	side(*o.allow, *o.allowHosts, messages.ACLAllow)
	side(*o.deny, *o.denyHosts, messages.ACLDeny)
	return out
}
