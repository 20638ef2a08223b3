package broker

// DescribeUserScramCredentials: served version 0 (KIP-554). Requires DESCRIBE on the cluster.
//
// It returns mechanisms and iteration counts, never keys or salts.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeUserScramCredentials(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeUserSCRAMCredentialsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeUserSCRAMCredentialsResponse)
	if !s.allowedCluster(r, OpDescribe) {
		err := r.deniedCluster(OpDescribe)
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		for _, u := range req.Users {
			rr := kmsg.NewDescribeUserSCRAMCredentialsResponseResult()
			rr.User = u.Name
			rr.ErrorCode = resp.ErrorCode
			rr.ErrorMessage = resp.ErrorMessage
			resp.Results = append(resp.Results, rr)
		}
		return respond(resp)
	}
	img := s.image()
	has := make(map[string][]metadata.ScramUser)
	var names []string
	for _, u := range img.ScramUsers() {
		if len(has[u.Name]) == 0 {
			names = append(names, u.Name)
		}
		has[u.Name] = append(has[u.Name], u)
	}
	requested := make(map[string]int)
	if len(req.Users) > 0 {
		names = nil
		for _, u := range req.Users {
			requested[u.Name]++
			if requested[u.Name] == 1 {
				names = append(names, u.Name)
			}
		}
	}
	for _, name := range names {
		rr := kmsg.NewDescribeUserSCRAMCredentialsResponseResult()
		rr.User = name
		var err error
		switch {
		case requested[name] > 1:
			err = fmt.Errorf("%w: Cannot describe SCRAM credentials for the same user twice in a single request: %s",
				messages.ErrDuplicateResource, name)
		case len(has[name]) == 0:
			err = fmt.Errorf("%w: Attempt to describe a user credential that does not exist: %s",
				messages.ErrResourceNotFound, name)
		}
		rr.ErrorCode, rr.ErrorMessage = r.errorCode(err), errorText(err)
		if err == nil {
			for _, u := range has[name] {
				c, _ := img.ScramCredential(u)
				rr.CredentialInfos = append(rr.CredentialInfos,
					kmsg.DescribeUserSCRAMCredentialsResponseResultCredentialInfo{
						Mechanism:  int8(u.Mechanism),
						Iterations: c.Iterations,
					})
			}
		}
		resp.Results = append(resp.Results, rr)
	}
	return respond(resp)
}
