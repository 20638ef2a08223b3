package broker

// DescribeClientQuotas: served versions 0-1 (KIP-546).
//
// Unless Strict is set, a matching entity may have components that the filter does not mention. In version 1,
// copied values have the tag [wire.TagCopied].

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeClientQuotas(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeClientQuotasRequest)
	resp := req.ResponseKind().(*kmsg.DescribeClientQuotasResponse)
	err := checkQuotaFilter(req)
	if !s.allowedCluster(r, OpDescribeConfigs) {
		err = r.deniedCluster(OpDescribeConfigs)
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	resp.Entries = []kmsg.DescribeClientQuotasResponseEntry{}
	image := s.image()
	routes := metadata.NewRoutes(image)
	for _, q := range image.Quotas() {
		if !quotaMatches(req, q.Entity) {
			continue
		}
		e := kmsg.NewDescribeClientQuotasResponseEntry()
		for _, typ := range messages.QuotaTypes() {
			if part := q.Entity.Part(typ); part.Set {
				d := kmsg.NewDescribeClientQuotasResponseEntryEntity()
				d.Type = typ
				if !part.Default {
					d.Name = &part.Name
				}
				e.Entity = append(e.Entity, d)
			}
		}
		for _, key := range slices.Sorted(maps.Keys(q.Limits)) {
			value := kmsg.DescribeClientQuotasResponseEntryValue{Key: key, Value: q.Limits[key]}
			if setting := messages.QuotaSetting(q.Entity, key); len(image.Owners(setting).Mirrors) > 0 {
				value.UnknownTags.Set(wire.TagCopied, []byte(routes.OfSetting(setting)))
			}
			e.Values = append(e.Values, value)
		}
		resp.Entries = append(resp.Entries, e)
	}
	return respond(resp)
}

func checkQuotaFilter(req *kmsg.DescribeClientQuotasRequest) error {
	seen := map[string]bool{}
	for _, c := range req.Components {
		switch {
		case new(messages.QuotaEntity).Part(c.EntityType) == nil && c.EntityType != "":
			return fmt.Errorf("%w: entity type %q", messages.ErrUnsupportedVersion, c.EntityType)
		case c.EntityType == "":
			return fmt.Errorf("%w: empty entity type", messages.ErrInvalidRequest)
		case seen[c.EntityType]:
			return fmt.Errorf("%w: entity type %s is named twice", messages.ErrInvalidRequest, c.EntityType)
		case c.MatchType == kmsg.QuotasMatchTypeExact && c.Match == nil:
			return fmt.Errorf("%w: an exact match requires a name", messages.ErrInvalidRequest)
		case c.MatchType != kmsg.QuotasMatchTypeExact && c.Match != nil:
			return fmt.Errorf("%w: only an exact match may have a name", messages.ErrInvalidRequest)
		case c.MatchType < kmsg.QuotasMatchTypeExact || c.MatchType > kmsg.QuotasMatchTypeAny:
			return fmt.Errorf("%w: match type %d", messages.ErrInvalidRequest, c.MatchType)
		}
		seen[c.EntityType] = true
	}
	if seen[messages.QuotaIP] && len(seen) > 1 {
		return fmt.Errorf("%w: an IP filter cannot be combined with user or client ID filters",
			messages.ErrInvalidRequest)
	}
	return nil
}

func quotaMatches(req *kmsg.DescribeClientQuotasRequest, e messages.QuotaEntity) bool {
	parts := 0
	for _, typ := range messages.QuotaTypes() {
		if e.Part(typ).Set {
			parts++
		}
	}
	for _, c := range req.Components {
		part := e.Part(c.EntityType)
		if part == nil || !part.Set {
			return false
		}
		switch c.MatchType {
		case kmsg.QuotasMatchTypeExact:
			if part.Default || part.Name != *c.Match {
				return false
			}
		case kmsg.QuotasMatchTypeDefault:
			if !part.Default {
				return false
			}
		case kmsg.QuotasMatchTypeAny:
		}
	}
	return !req.Strict || parts == len(req.Components)
}
