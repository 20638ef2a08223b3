package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/wire"
)

// Request sends a request to a suitable broker. It implements [kmsg.Requestor]. The error wraps
// [ErrUnsupported] if the source lacks the API.
func (s *Source) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	name := wire.KeyName(req.Key())
	if name == "" {
		name = kmsg.NameForKey(req.Key())
	}
	// Ask first, because a broker closes the connection on a request that it does not know.
	switch known, err := s.supportsAPI(ctx, s.client, Broker{}, req.Key()); {
	case err != nil:
		return nil, s.connectionError(name, cmp.Or(errors.Unwrap(err), err))
	case !known:
		return nil, fmt.Errorf("%s is %w", name, ErrUnsupported)
	}
	resp, err := s.client.Request(ctx, req)
	if err == nil {
		return resp, nil
	}
	// A managed service may close the connection instead of returning an error.
	if _, failed := s.supportsAPI(ctx, s.client, Broker{}, req.Key()); failed == nil {
		return nil, fmt.Errorf("the remote cluster does not respond to %s: %w", name, err)
	}
	return nil, s.connectionError(name, err)
}

// Quotas returns the source's client quotas, except those of entity types that Kafka does not have. It
// requires DESCRIBE_CONFIGS on the cluster.
func (s *Source) Quotas(ctx context.Context) (Settings, error) {
	resp, err := kmsg.NewPtrDescribeClientQuotasRequest().RequestWith(ctx, s)
	if err != nil {
		return nil, err
	}
	out := Settings{}
	for _, e := range resp.Entries {
		if entity, ok := quotaEntity(e.Entity); ok {
			for _, v := range e.Values {
				out[messages.QuotaSetting(entity, v.Key)] = messages.SettingValue{
					Limit: v.Value,
					Via:   routeOf(v.UnknownTags),
				}
			}
		}
	}
	return out, codeError("DescribeClientQuotas", resp.ErrorCode, resp.ErrorMessage)
}

func quotaEntity(parts []kmsg.DescribeClientQuotasResponseEntryEntity) (e messages.QuotaEntity, ok bool) {
	for _, d := range parts {
		part := e.Part(d.Type)
		if part == nil {
			return e, false
		}
		*part = (messages.QuotaPart{Set: true, Default: d.Name == nil})
		if d.Name != nil {
			part.Name = *d.Name
		}
	}
	return e, true
}

// ConfiguredGroups returns the groups that may have configs. If the source cannot list exactly those
// (KIP-1142), or denies that, it returns the existing groups of the types to which configs apply.
func (s *Source) ConfiguredGroups(ctx context.Context) (names []string, _ error) {
	req := kmsg.NewPtrListConfigResourcesRequest()
	req.ResourceTypes = []int8{int8(messages.ResourceGroup)}
	resp, err := req.RequestWith(ctx, s)
	switch {
	case errors.Is(err, ErrUnsupported):
		return nil, nil // the source is older than group configs
	case err != nil:
		return nil, err
	case resp.Version > 0 && resp.ErrorCode == 0:
		for _, r := range resp.ConfigResources {
			names = append(names, r.Name)
		}
		return names, nil
	}
	listed, err := s.Groups(ctx)
	for _, g := range listed {
		if g.Type == groups.TypeConsumer || g.Type == groups.TypeShare {
			names = append(names, g.Name)
		}
	}
	return names, err
}

// groupConfigsChunk is the maximum number of groups in one DescribeConfigs request.
const groupConfigsChunk = 500

// GroupConfigs returns the configs that are set on the named groups, and the groups whose configs the
// source did not return. It requires DESCRIBE_CONFIGS on each group.
func (s *Source) GroupConfigs(ctx context.Context, names []string) (_ Settings, unread map[string]bool, _ error) {
	out := Settings{}
	unread = map[string]bool{}
	for chunk := range slices.Chunk(names, groupConfigsChunk) {
		req := kmsg.NewPtrDescribeConfigsRequest()
		for _, name := range chunk {
			req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
				ResourceType: kmsg.ConfigResourceTypeGroupConfig,
				ResourceName: name,
			})
			unread[name] = true
		}
		resp, err := req.RequestWith(ctx, s)
		if err != nil {
			return nil, nil, err
		}
		for _, r := range resp.Resources {
			if r.ErrorCode != 0 || !unread[r.ResourceName] {
				continue
			}
			delete(unread, r.ResourceName)
			for _, c := range r.Configs {
				if c.Source == kmsg.ConfigSourceGroupConfig && c.Value != nil {
					out[messages.GroupSetting(r.ResourceName, c.Name)] = messages.SettingValue{
						Text: *c.Value,
						Via:  routeOf(c.UnknownTags),
					}
				}
			}
		}
	}
	return out, unread, nil
}

// ScramUsers returns the source's SCRAM credentials without their values. It requires DESCRIBE on the
// cluster.
func (s *Source) ScramUsers(ctx context.Context) (Settings, error) {
	req := kmsg.NewPtrDescribeUserSCRAMCredentialsRequest()
	// Null also means all users, but Kafka never responds if it denies such a request.
	req.Users = []kmsg.DescribeUserSCRAMCredentialsRequestUser{}
	resp, err := req.RequestWith(ctx, s)
	if err != nil {
		return nil, err
	}
	out := Settings{}
	for _, r := range resp.Results {
		for _, c := range r.CredentialInfos {
			out[messages.CredentialSetting(r.User, messages.ScramMechanism(c.Mechanism))] = messages.SettingValue{}
		}
	}
	return out, codeError("DescribeUserScramCredentials", resp.ErrorCode, resp.ErrorMessage)
}
