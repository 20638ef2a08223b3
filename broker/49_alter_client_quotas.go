package broker

// AlterClientQuotas: served versions 0-1 (KIP-546).
//
// The changes to each entity are atomic. A null name selects the default entity. throttle.go
// enforces the quotas.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleAlterClientQuotas(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AlterClientQuotasRequest)
	resp := req.ResponseKind().(*kmsg.AlterClientQuotasResponse)
	items := make([]messages.Item, len(req.Entries))
	var sent []int
	cmd := messages.AlterClientQuotas{ValidateOnly: req.ValidateOnly}
	for i, e := range req.Entries {
		entry, err := parseQuotaEntry(e)
		if !s.allowedCluster(r, OpAlterConfigs) {
			err = r.deniedCluster(OpAlterConfigs)
		}
		items[i].Err = err
		if err == nil {
			sent = append(sent, i)
			cmd.Entries = append(cmd.Entries, entry)
		}
	}
	if len(sent) > 0 {
		mergeResults(items, sent, s.submitToController(ctx, r, 0, cmd))
	}
	for i, e := range req.Entries {
		re := kmsg.NewAlterClientQuotasResponseEntry()
		re.ErrorCode, re.ErrorMessage = r.errorCode(items[i].Err), errorText(items[i].Err)
		for _, d := range e.Entity {
			re.Entity = append(re.Entity, kmsg.AlterClientQuotasResponseEntryEntity{Type: d.Type, Name: d.Name})
		}
		resp.Entries = append(resp.Entries, re)
	}
	return respond(resp)
}

func parseQuotaEntry(e kmsg.AlterClientQuotasRequestEntry) (messages.QuotaEntry, error) {
	var out messages.QuotaEntry
	for _, d := range e.Entity {
		part := out.Entity.Part(d.Type)
		switch {
		case part == nil:
			return out, fmt.Errorf("%w: unknown quota entity type %q", messages.ErrInvalidRequest, d.Type)
		case part.Set:
			return out, fmt.Errorf("%w: entity type %s is named twice", messages.ErrInvalidRequest, d.Type)
		case d.Name != nil && *d.Name == "":
			return out, fmt.Errorf("%w: empty %s name", messages.ErrInvalidRequest, d.Type)
		}
		*part = messages.QuotaPart{Set: true, Default: d.Name == nil}
		if d.Name != nil {
			part.Name = *d.Name
		}
	}
	for _, op := range e.Ops {
		v := messages.QuotaValue{Key: op.Key}
		if !op.Remove {
			v.Value = &op.Value
		}
		out.Values = append(out.Values, v)
	}
	return out, nil
}
