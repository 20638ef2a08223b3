package broker

// ListGroups: served versions 0-5.
//
// v4 adds the state filter (KIP-518) and v5 the type filter (KIP-848). Each node lists only the
// groups that it coordinates.

import (
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/groups"
)

func (s *Server) handleListGroups(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ListGroupsRequest)
	resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
	listed, err := s.deps.Groups.List(ctx)
	if err != nil {
		resp.ErrorCode = r.errorCode(err)
		return respond(resp)
	}
	slices.SortFunc(listed, func(a, b groups.Listed) int { return strings.Compare(a.Group, b.Group) })
	all := s.allowedCluster(r, OpDescribe)
	states := newNameFilter(req.StatesFilter)
	types := newNameFilter(req.TypesFilter)
	for _, g := range listed {
		isSelected := states.matches(g.State) && types.matches(g.Type)
		if !isSelected || (!all && !s.allowed(r, OpDescribe, KindGroup, g.Group)) {
			continue
		}
		rg := kmsg.NewListGroupsResponseGroup()
		rg.Group = g.Group
		rg.ProtocolType = g.ProtocolType
		rg.GroupState = g.State
		rg.GroupType = g.Type
		resp.Groups = append(resp.Groups, rg)
	}
	return respond(resp)
}

// nameFilter is a case-insensitive set of names, where nil matches everything. A set keeps
// matching cheap even if a request lists millions of names.
type nameFilter map[string]bool

func newNameFilter(names []string) nameFilter {
	if len(names) == 0 {
		return nil
	}
	f := make(nameFilter)
	for _, n := range names {
		f[strings.ToLower(n)] = true
	}
	return f
}

func (f nameFilter) matches(value string) bool { return f == nil || f[strings.ToLower(value)] }
