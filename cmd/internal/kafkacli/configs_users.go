package kafkacli

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
)

// scramValue matches the value of a config such as SCRAM-SHA-512, without its brackets.
var scramValue = regexp.MustCompile(`^(?:iterations=(\d{1,9}),)?password=(.+)$`)

// alterUser changes either the SCRAM credentials or the quotas of a user.
func (t *configsTool) alterUser(ctx context.Context) error {
	add, err := t.configsToAdd()
	if err != nil {
		return err
	}
	var set []kadm.UpsertSCRAM
	var remove []kadm.DeleteSCRAM
	for _, key := range slices.Sorted(maps.Keys(add)) {
		mechanism, known := ScramMechanism(key)
		switch parts := scramValue.FindStringSubmatch(add[key]); {
		case known && parts != nil:
			iterations, _ := strconv.ParseInt(parts[1], 10, 32) // 0 selects the default
			set = append(set, kadm.UpsertSCRAM{
				User:       t.name,
				Mechanism:  mechanism,
				Iterations: int32(iterations),
				Password:   parts[2],
			})
		case known || strings.Contains(add[key], "password"): // the quota parser would print the value
			return usagef("A credential must be SCRAM-SHA-256 or SCRAM-SHA-512, followed by =[password=PASSWORD] or " +
				"=[iterations=N,password=PASSWORD].")
		}
	}
	deleted := messages.ParseList(*t.deleteConfig)
	for _, key := range deleted {
		if mechanism, known := ScramMechanism(key); known {
			remove = append(remove, kadm.DeleteSCRAM{User: t.name, Mechanism: mechanism})
		}
	}
	switch credentials := len(set) + len(remove); {
	case credentials == 0:
		return t.alterClientQuotas(ctx)
	case credentials < len(add)+len(deleted):
		return usagef("Alter a user's SCRAM credentials and quotas in separate commands.")
	case t.isDefault:
		return usagef("The default user cannot have a SCRAM credential. Specify --entity-name.")
	}
	if err := AlterUsers(ctx, t.client, set, remove); err != nil {
		return err
	}
	t.printCompleted()
	return nil
}

// describeUsers prints the quotas and then the SCRAM credentials of users.
func (t *configsTool) describeUsers(ctx context.Context) error {
	if err := t.describeClientQuotas(ctx); err != nil || t.isDefault {
		return err
	}
	var names []string
	if t.name != "" {
		names = []string{t.name}
	}
	users, err := DescribeUsers(ctx, t.client, names...)
	for _, u := range users {
		var credentials []string
		for _, c := range u.CredInfos {
			credentials = append(credentials, c.String())
		}
		t.outf("SCRAM credential configs for user-principal '%s' are %s\n", u.User, strings.Join(credentials, ", "))
	}
	return err
}
