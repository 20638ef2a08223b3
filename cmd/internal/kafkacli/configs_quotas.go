package kafkacli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// quotaEntity returns the type of the selected entity in quota requests.
func (t *configsTool) quotaEntity() string {
	if t.entity.typ == "users" {
		return "user"
	}
	return "client-id"
}

// checkQuotasSupported fails unless the cluster supports an API key. Callers check this first to give a
// specific error, because kgo would report only that the broker is too old.
func (t *configsTool) checkQuotasSupported(ctx context.Context, key int16) error {
	resp, err := kmsg.NewPtrApiVersionsRequest().RequestWith(ctx, t.client)
	if err != nil {
		return fmt.Errorf("request API versions: %w", err)
	}
	if slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == key }) {
		return nil
	}
	return fmt.Errorf("the server does not support client quotas (%s): run this against a cluster that does, "+
		"such as the source of a mirror", kmsg.NameForKey(key))
}

func (t *configsTool) alterClientQuotas(ctx context.Context) error {
	add, err := t.configsToAdd()
	if err != nil {
		return err
	}
	req := kmsg.NewPtrAlterClientQuotasRequest()
	entry := kmsg.NewAlterClientQuotasRequestEntry()
	entity := kmsg.AlterClientQuotasRequestEntryEntity{Type: t.quotaEntity()}
	if !t.isDefault {
		entity.Name = &t.name
	}
	entry.Entity = append(entry.Entity, entity)
	for _, key := range slices.Sorted(maps.Keys(add)) {
		value, err := strconv.ParseFloat(add[key], 64)
		if err != nil {
			return usagef("Cannot parse quota configuration value for %s: %s", key, add[key])
		}
		entry.Ops = append(entry.Ops, kmsg.AlterClientQuotasRequestEntryOp{Key: key, Value: value})
	}
	for _, key := range messages.ParseList(*t.deleteConfig) {
		entry.Ops = append(entry.Ops, kmsg.AlterClientQuotasRequestEntryOp{Key: key, Remove: true})
	}
	req.Entries = append(req.Entries, entry)
	if err := t.checkQuotasSupported(ctx, req.Key()); err != nil {
		return err
	}
	resp, err := req.RequestWith(ctx, t.client)
	if err != nil {
		return fmt.Errorf("alter quotas of %s %s: %w", t.entity.singular, t.name, err)
	}
	for _, e := range resp.Entries {
		if err := wire.ResponseError(e.ErrorCode, e.ErrorMessage); err != nil {
			return err
		}
	}
	t.printCompleted()
	return nil
}

func (t *configsTool) describeClientQuotas(ctx context.Context) error {
	req := kmsg.NewPtrDescribeClientQuotasRequest()
	c := kmsg.DescribeClientQuotasRequestComponent{EntityType: t.quotaEntity(), MatchType: kmsg.QuotasMatchTypeAny}
	switch {
	case t.isDefault:
		c.MatchType = kmsg.QuotasMatchTypeDefault
	case t.name != "":
		c.MatchType = kmsg.QuotasMatchTypeExact
		c.Match = &t.name
	}
	req.Components = append(req.Components, c)
	req.Strict = true
	if err := t.checkQuotasSupported(ctx, req.Key()); err != nil {
		return err
	}
	resp, err := req.RequestWith(ctx, t.client)
	if err != nil {
		return fmt.Errorf("describe quotas: %w", err)
	}
	if err := wire.ResponseError(resp.ErrorCode, resp.ErrorMessage); err != nil {
		return err
	}
	for _, e := range resp.Entries {
		var who, values []string
		for _, en := range e.Entity {
			if en.Type == "user" {
				en.Type = "user-principal"
			}
			if en.Name == nil {
				who = append(who, "the default "+en.Type)
			} else {
				who = append(who, en.Type+" '"+*en.Name+"'")
			}
		}
		for _, v := range e.Values {
			values = append(values, v.Key+"="+formatJavaDouble(v.Value))
		}
		sort.Strings(values)
		t.outf("Quota configs for %s are %s\n", strings.Join(who, ", "), strings.Join(values, ", "))
	}
	return nil
}

// formatJavaDouble prints 1024 as 1024.0, as Java does.
func formatJavaDouble(v float64) string {
	s := strconv.FormatFloat(v, 'f', -1, 64)
	if !strings.Contains(s, ".") {
		s += ".0"
	}
	return s
}
