package broker

// DeleteGroups: served versions 0-3.
//
// v3 adds error messages. A group with members returns NON_EMPTY_GROUP. The response is sent once
// the deletion is stored.

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

func (s *Server) handleDeleteGroups(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DeleteGroupsRequest)
	resp := req.ResponseKind().(*kmsg.DeleteGroupsResponse)
	for _, id := range req.Groups {
		g := kmsg.NewDeleteGroupsResponseGroup()
		g.Group = id
		err := s.deleteGroup(ctx, r, id)
		g.ErrorCode, g.ErrorMessage = r.errorCode(err), errorText(err)
		resp.Groups = append(resp.Groups, g)
	}
	return respond(resp)
}

// deleteGroup deletes a group of any type, including a share group's partition states.
func (s *Server) deleteGroup(ctx context.Context, r *request, id string) error {
	if s.allowed(r, OpDelete, KindGroup, id) {
		if err := s.deps.Shares.Delete(ctx, id); !errors.Is(err, messages.ErrUnknownGroup) {
			return err
		}
	}
	a, err := callGroupCoordinator[*groups.Done](ctx, s, r, OpDelete, groups.Delete{Group: id})
	if err == nil {
		err = a.Err
	}
	return err
}
