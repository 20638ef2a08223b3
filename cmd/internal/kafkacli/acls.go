package kafkacli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// aclsTool holds the options and the client for one invocation of kafka-acls.
type aclsTool struct {
	Streams
	*flags
	bootstrap, commandConfig, pattern                          *string
	add, remove, list, cluster, producer, consumer             *bool
	named                                                      map[messages.ACLResourceType]*[]string
	allow, deny, allowHosts, denyHosts, operations, principals *[]string

	resources   []messages.ACL // resources named on the command line; only Type, Name and Pattern are set
	ops         []messages.ACLOperation
	patternType messages.ACLPattern
	client      *kgo.Client
}

// ACLs runs kafka-acls and returns its exit code. It supports cluster mirror resources (KIP-1279).
func ACLs(ctx context.Context, args []string, s Streams) int {
	f := newFlags("kafka-acls", "This tool helps to manage acls on kafka.")
	t := &aclsTool{Streams: s, flags: f, named: map[messages.ACLResourceType]*[]string{}}
	many := func(name, arg, help string) *[]string {
		f.args[name] = arg
		return f.StringArray(name, nil, help)
	}
	t.bootstrap = f.stringOption("bootstrap-server", "server to connect to", "The Kafka servers to connect to.")
	t.commandConfig = f.stringOption("command-config", "property file", "Properties file with the admin client's configs.")
	t.add = f.Bool("add", false, "Indicates you are trying to add ACLs.")
	t.remove = f.Bool("remove", false, "Indicates you are trying to remove ACLs.")
	t.list = f.Bool("list", false, "List ACLs for the specified resource, use --topic <topic> or --group <group> or --cluster to specify a resource.")
	f.Bool("force", false, "Accepted for compatibility. This tool never prompts for confirmation.")
	t.named[messages.ACLTopic] = many("topic", "topic", "Topic to which ACLs should be added or removed. '*' indicates all topics.")
	t.named[messages.ACLGroup] = many("group", "group", "Consumer group. '*' indicates all groups.")
	t.named[messages.ACLTransactionalID] = many("transactional-id", "transactional-id", "The transactionalId. '*' indicates all of them.")
	t.named[messages.ACLClusterMirror] = many("cluster-mirror", "mirror", "Cluster mirror. '*' indicates all mirrors.")
	t.cluster = f.Bool("cluster", false, "Add/Remove cluster ACLs.")
	t.pattern = f.String("resource-pattern-type", "literal", "The type of the resource pattern or pattern filter: literal or prefixed; with --list and --remove also any and match.")
	f.args["resource-pattern-type"] = "ANY|MATCH|LITERAL|PREFIXED"
	t.allow = many("allow-principal", "allow-principal", "principal is in principalType:name format. User:'*' is the wild card indicating all users.")
	t.deny = many("deny-principal", "deny-principal", "Principal to deny, in the same format as --allow-principal.")
	t.allowHosts = many("allow-host", "allow-host", "Host from which principals listed in --allow-principal will have access. Default: *.")
	t.denyHosts = many("deny-host", "deny-host", "Host from which principals listed in --deny-principal will be denied access. Default: *.")
	t.operations = many("operation", "String", "Operation that is being allowed or denied. Default: All.")
	t.producer = f.Bool("producer", false, "Shorthand for WRITE, DESCRIBE and CREATE on the topics, and WRITE and DESCRIBE on the transactional IDs.")
	t.consumer = f.Bool("consumer", false, "Shorthand for READ and DESCRIBE on the topics, and READ on the groups.")
	t.principals = many("principal", "principal", "List ACLs for the specified principal only.")
	return t.execute(ctx, args, s, t.run)
}

func (t *aclsTool) run(ctx context.Context) error {
	if err := t.validateOptions(); err != nil {
		return err
	}
	cl, err := Connect(ctx, *t.bootstrap, *t.commandConfig)
	if err != nil {
		return err
	}
	defer cl.Close()
	t.client = cl
	switch {
	case *t.add:
		err = t.addACLs(ctx)
	case *t.remove:
		err = t.removeACLs(ctx)
	default:
		err = t.listACLs(ctx)
	}
	return err
}

func (t *aclsTool) validateOptions() error {
	actions := 0
	for _, a := range []*bool{t.add, t.remove, t.list} {
		if *a {
			actions++
		}
	}
	switch {
	case actions != 1:
		return &usageError{"Command must include exactly one action: --list, --add, --remove.", true}
	case *t.bootstrap == "":
		return &usageError{"--bootstrap-server must be specified", true}
	}
	if err := t.checkPattern(); err != nil {
		return err
	}
	for _, kind := range []messages.ACLResourceType{messages.ACLTopic, messages.ACLGroup, messages.ACLTransactionalID, messages.ACLClusterMirror} {
		for _, name := range *t.named[kind] {
			t.resources = append(t.resources, messages.ACL{Type: kind, Name: strings.TrimSpace(name), Pattern: t.patternType})
		}
	}
	if *t.cluster {
		t.resources = append(t.resources, messages.ACL{Type: messages.ACLCluster, Name: messages.ACLClusterName, Pattern: messages.ACLLiteral})
	}
	for _, text := range *t.operations {
		op, err := parseOperation(text)
		if err != nil {
			return err
		}
		t.ops = append(t.ops, op)
	}
	if err := t.checkRoles(); err != nil {
		return err
	}
	if *t.list && len(t.resources) == 0 {
		return nil
	}
	switch {
	case len(t.resources) == 0:
		return &usageError{"You must specify at least one resource: --topic <topic> or --cluster or --group <group> or --transactional-id <id> or --cluster-mirror <mirror>", true}
	case *t.add && len(*t.allow)+len(*t.deny) == 0:
		return &usageError{"You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.", true}
	case *t.remove && len(*t.allow)+len(*t.deny) == 0 && len(t.ops)+len(*t.allowHosts)+len(*t.denyHosts)+len(*t.principals) > 0:
		return usagef("--remove needs --allow-principal or --deny-principal to select ACLs. To remove every ACL of a resource, name only the resource.")
	}
	return t.checkOperations()
}

// checkRoles validates the use of --producer and --consumer.
func (t *aclsTool) checkRoles() error {
	switch {
	case !*t.producer && !*t.consumer:
		return nil
	case len(*t.allow) == 0 || len(*t.deny)+len(t.ops) > 0:
		return usagef("--producer and --consumer need --allow-principal, and cannot be combined with --deny-principal or --operation.")
	case len(*t.named[messages.ACLTopic]) == 0 || *t.consumer && len(*t.named[messages.ACLGroup]) == 0:
		return usagef("--producer needs --topic, and --consumer needs --topic and --group.")
	}
	for _, r := range t.resources {
		if len(t.operationsOn(r.Type)) == 0 {
			return usagef("The chosen role has no operations on ResourceType %s. Use --operation in a separate command.", r.Type)
		}
	}
	return nil
}

// operationsOn returns the operations that the command line selects for a type of resource.
func (t *aclsTool) operationsOn(kind messages.ACLResourceType) []messages.ACLOperation {
	type byResource = map[messages.ACLResourceType][]messages.ACLOperation
	if len(t.ops) == 0 && !*t.producer && !*t.consumer {
		return []messages.ACLOperation{messages.ACLAll}
	}
	ops := slices.Clone(t.ops)
	if *t.producer {
		ops = byResource{
			messages.ACLTopic:           {messages.ACLWrite, messages.ACLCreate, messages.ACLDescribe},
			messages.ACLTransactionalID: {messages.ACLWrite, messages.ACLDescribe},
		}[kind]
	}
	if *t.consumer {
		ops = append(ops, byResource{messages.ACLTopic: {messages.ACLDescribe, messages.ACLRead}, messages.ACLGroup: {messages.ACLRead}}[kind]...)
	}
	return slices.Compact(ops)
}

func (t *aclsTool) checkPattern() error {
	for p := messages.ACLPatternAny; p <= messages.ACLPrefixed; p++ {
		if strings.EqualFold(*t.pattern, p.String()) {
			t.patternType = p
		}
	}
	switch {
	case t.patternType == 0:
		return usagef("--resource-pattern-type %s: must be literal, prefixed, any or match", *t.pattern)
	case *t.add && t.patternType < messages.ACLLiteral:
		return usagef("A '--resource-pattern-type' value of '%s' is not valid when adding acls.", *t.pattern)
	}
	return nil
}

func (t *aclsTool) checkOperations() error {
	for _, r := range t.resources {
		for _, op := range t.ops {
			if op != messages.ACLAll && !slices.Contains(messages.ACLOperations(r.Type), op) {
				return usagef("ResourceType %s only supports operations %v", r.Type, append([]messages.ACLOperation{messages.ACLAll}, messages.ACLOperations(r.Type)...))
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
func (t *aclsTool) aclsForResource(r messages.ACL) []messages.ACL {
	ops := t.operationsOn(r.Type)
	var out []messages.ACL
	side := func(principals, hosts []string, p messages.ACLPermission) {
		if len(hosts) == 0 {
			hosts = []string{messages.ACLWildcard}
		}
		for _, who := range principals {
			for _, host := range hosts {
				for _, op := range ops {
					e := r
					e.Principal, e.Host, e.Operation, e.Permission = who, host, op, p
					out = append(out, e)
				}
			}
		}
	}
	side(*t.allow, *t.allowHosts, messages.ACLAllow)
	side(*t.deny, *t.denyHosts, messages.ACLDeny)
	return out
}

func (t *aclsTool) printACLs(title string, r messages.ACL, entries []messages.ACL) {
	t.outf("%s ACLs for resource `ResourcePattern(resourceType=%s, name=%s, patternType=%s)`:\n", title, r.Type, r.Name, r.Pattern)
	for _, e := range entries {
		t.outf("      (principal=%s, host=%s, operation=%s, permissionType=%s)\n", e.Principal, e.Host, e.Operation, e.Permission)
	}
}

func aclError(code int16, text *string) error {
	if code == 0 {
		return nil
	}
	err := kerr.ErrorForCode(code)
	if text != nil && *text != "" {
		return fmt.Errorf("%s: %w", *text, err)
	}
	return err
}

func (t *aclsTool) addACLs(ctx context.Context) error {
	for _, r := range t.resources {
		entries := t.aclsForResource(r)
		req := kmsg.NewPtrCreateACLsRequest()
		for _, e := range entries {
			req.Creations = append(req.Creations, kmsg.CreateACLsRequestCreation{
				ResourceType: kmsg.ACLResourceType(e.Type), ResourceName: e.Name, ResourcePatternType: kmsg.ACLResourcePatternType(e.Pattern),
				Principal: e.Principal, Host: e.Host, Operation: kmsg.ACLOperation(e.Operation), PermissionType: kmsg.ACLPermissionType(e.Permission),
			})
		}
		resp, err := req.RequestWith(ctx, t.client)
		if err != nil {
			return fmt.Errorf("create ACLs: %w", err)
		}
		for _, res := range resp.Results {
			if err := aclError(res.ErrorCode, res.ErrorMessage); err != nil {
				return err
			}
		}
		t.printACLs("Adding", r, entries)
	}
	return nil
}

func (t *aclsTool) removeACLs(ctx context.Context) error {
	req := kmsg.NewPtrDeleteACLsRequest()
	filter := func(r messages.ACL) kmsg.DeleteACLsRequestFilter {
		return kmsg.DeleteACLsRequestFilter{
			ResourceType: kmsg.ACLResourceType(r.Type), ResourceName: &r.Name, ResourcePatternType: kmsg.ACLResourcePatternType(r.Pattern), Operation: 1, PermissionType: 1,
		}
	}
	for _, r := range t.resources {
		entries := t.aclsForResource(r)
		if len(entries) == 0 { // Without a principal, remove all of the resource's ACLs.
			req.Filters = append(req.Filters, filter(r))
		}
		for _, e := range entries {
			f := filter(r)
			f.Principal, f.Host, f.Operation, f.PermissionType = &e.Principal, &e.Host, kmsg.ACLOperation(e.Operation), kmsg.ACLPermissionType(e.Permission)
			req.Filters = append(req.Filters, f)
		}
	}
	resp, err := req.RequestWith(ctx, t.client)
	if err != nil {
		return fmt.Errorf("delete ACLs: %w", err)
	}
	for _, res := range resp.Results {
		if err := aclError(res.ErrorCode, res.ErrorMessage); err != nil {
			return err
		}
		for _, m := range res.MatchingACLs {
			e := messages.ACL{
				Type: messages.ACLResourceType(m.ResourceType), Name: m.ResourceName, Pattern: messages.ACLPattern(m.ResourcePatternType),
				Principal: m.Principal, Host: m.Host, Operation: messages.ACLOperation(m.Operation), Permission: messages.ACLPermission(m.PermissionType),
			}
			t.printACLs("Removed", e, []messages.ACL{e})
		}
	}
	return nil
}

// listACLs prints the ACLs of the given resources, or all ACLs if none was given.
func (t *aclsTool) listACLs(ctx context.Context) error {
	if len(t.resources) > 0 {
		for _, r := range t.resources {
			if err := t.listMatchingACLs(ctx, r.Type, &r.Name, r.Pattern); err != nil {
				return err
			}
		}
		return nil
	}
	return t.listMatchingACLs(ctx, messages.ACLAnyResource, nil, messages.ACLPatternAny)
}

func (t *aclsTool) listMatchingACLs(ctx context.Context, kind messages.ACLResourceType, name *string, pattern messages.ACLPattern) error {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType, req.ResourceName, req.ResourcePatternType = kmsg.ACLResourceType(kind), name, kmsg.ACLResourcePatternType(pattern)
	req.Operation, req.PermissionType = 1, 1
	resp, err := req.RequestWith(ctx, t.client)
	if err == nil {
		err = aclError(resp.ErrorCode, resp.ErrorMessage)
	}
	if err != nil {
		return fmt.Errorf("describe ACLs: %w", err)
	}
	for _, res := range resp.Resources {
		r := messages.ACL{Type: messages.ACLResourceType(res.ResourceType), Name: res.ResourceName, Pattern: messages.ACLPattern(res.ResourcePatternType)}
		var entries []messages.ACL
		for _, a := range res.ACLs {
			if len(*t.principals) > 0 && !slices.Contains(*t.principals, a.Principal) {
				continue
			}
			e := r
			e.Principal, e.Host, e.Operation, e.Permission = a.Principal, a.Host, messages.ACLOperation(a.Operation), messages.ACLPermission(a.PermissionType)
			entries = append(entries, e)
		}
		if len(entries) > 0 {
			t.printACLs("Current", r, entries)
		}
	}
	return nil
}
