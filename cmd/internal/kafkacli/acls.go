package kafkacli

import (
	"context"
	"slices"

	"github.com/spf13/pflag"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
)

// aclsTool holds the options and the client for one invocation of kafka-acls.
type aclsTool struct {
	Streams
	options                  *ACLOptions
	bootstrap, commandConfig *string
	add, remove, list        *bool
	principals               *[]string
	client                   *kgo.Client
}

// ACLs runs kafka-acls and returns its exit code. It supports cluster mirror resources (KIP-1279).
func ACLs(ctx context.Context, args []string, s Streams) int {
	f := newFlags("kafka-acls", "This tool helps to manage acls on kafka.")
	t := &aclsTool{Streams: s, options: AddACLOptions(f.FlagSet)}
	t.principals = f.StringArray("principal", nil, "With --list, show only the ACLs of this `PRINCIPAL`.")
	f.VisitAll(func(option *pflag.Flag) { f.args[option.Name], option.Usage = pflag.UnquoteUsage(option) })
	t.bootstrap = f.stringOption("bootstrap-server", "server to connect to", "The Kafka servers to connect to.")
	t.commandConfig = f.stringOption("command-config", "property file",
		"Properties file with the admin client's configs.")
	t.add = f.Bool("add", false, "Indicates you are trying to add ACLs.")
	t.remove = f.Bool("remove", false, "Indicates you are trying to remove ACLs.")
	t.list = f.Bool("list", false, "List ACLs for the specified resource, use --topic <topic> or --group <group> or "+
		"--cluster to specify a resource.")
	f.Bool("force", false, "Accepted for compatibility. This tool never prompts for confirmation.")
	return f.execute(ctx, args, s, t.run)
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
	o := t.options
	switch err := o.parse(*t.add); {
	case err != nil || !*t.remove:
		return err
	case len(o.resources) == 0:
		return errNoResource
	case len(*o.allow)+len(*o.deny) == 0 && len(o.ops)+len(*o.allowHosts)+len(*o.denyHosts)+len(*t.principals) > 0:
		return usagef("--remove needs --allow-principal or --deny-principal to select ACLs. " +
			"To remove every ACL of a resource, name only the resource.")
	}
	return nil
}

func (t *aclsTool) printACLs(title string, r messages.ACL, entries []messages.ACL) {
	t.outf("%s ACLs for resource `ResourcePattern(resourceType=%s, name=%s, patternType=%s)`:\n",
		title, r.Type, r.Name, r.Pattern)
	for _, e := range entries {
		t.outf("      (principal=%s, host=%s, operation=%s, permissionType=%s)\n",
			e.Principal, e.Host, e.Operation, e.Permission)
	}
}

func (t *aclsTool) addACLs(ctx context.Context) error {
	for _, r := range t.options.resources {
		entries := t.options.aclsForResource(r)
		if err := CreateACLs(ctx, t.client, entries); err != nil {
			return err
		}
		t.printACLs("Adding", r, entries)
	}
	return nil
}

func (t *aclsTool) removeACLs(ctx context.Context) error {
	var filters []messages.ACLFilter
	for _, r := range t.options.resources {
		entries := t.options.aclsForResource(r)
		if len(entries) == 0 { // Without a principal, remove all of the resource's ACLs.
			filters = append(filters, resourceFilter(r))
		}
		for _, e := range entries {
			filters = append(filters, ExactACL(e))
		}
	}
	removed, err := DeleteACLs(ctx, t.client, filters)
	for _, e := range removed {
		t.printACLs("Removed", e, []messages.ACL{e})
	}
	return err
}

// listACLs prints the ACLs of the given resources, or all ACLs if none was given.
func (t *aclsTool) listACLs(ctx context.Context) error {
	if len(t.options.resources) == 0 {
		return t.listMatchingACLs(ctx, AllACLs())
	}
	for _, r := range t.options.resources {
		if err := t.listMatchingACLs(ctx, resourceFilter(r)); err != nil {
			return err
		}
	}
	return nil
}

func (t *aclsTool) listMatchingACLs(ctx context.Context, filter messages.ACLFilter) error {
	stored, err := DescribeACLs(ctx, t.client, filter)
	var resources []messages.ACL
	entries := map[messages.ACL][]messages.ACL{}
	for _, a := range stored {
		if len(*t.principals) > 0 && !slices.Contains(*t.principals, a.Principal) {
			continue
		}
		r := messages.ACL{Type: a.Type, Name: a.Name, Pattern: a.Pattern}
		if entries[r] == nil {
			resources = append(resources, r)
		}
		entries[r] = append(entries[r], a.ACL)
	}
	for _, r := range resources {
		t.printACLs("Current", r, entries[r])
	}
	return err
}
