package broker

// CreateDelegationToken and DescribeDelegationToken: served versions 1-3. RenewDelegationToken and
// ExpireDelegationToken: served versions 1-2.
//
// Delegation tokens are not supported. Like a Kafka broker without a token secret, Kagami returns
// DELEGATION_TOKEN_AUTH_DISABLED, or DELEGATION_TOKEN_REQUEST_NOT_ALLOWED to anonymous clients.

import (
	"context"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func (s *Server) handleDelegationTokens(_ context.Context, r *request) reply {
	code := kerr.DelegationTokenAuthDisabled.Code
	never := int64(0)
	if r.conn.principal == anonymous {
		code = kerr.DelegationTokenRequestNotAllowed.Code
		never = -1
	}
	resp := r.body.ResponseKind()
	kind, name, _ := strings.Cut(r.requester.Principal, ":")
	switch resp := resp.(type) {
	case *kmsg.CreateDelegationTokenResponse:
		resp.ErrorCode = code
		resp.PrincipalType = kind
		resp.PrincipalName = name
		resp.IssueTimestamp = never
		resp.ExpiryTimestamp = never
		resp.MaxTimestamp = never
		resp.TokenRequesterPrincipalType = kind
		resp.TokenRequesterPrincipalName = name
	case *kmsg.RenewDelegationTokenResponse:
		resp.ErrorCode = code
		resp.ExpiryTimestamp = never
	case *kmsg.ExpireDelegationTokenResponse:
		resp.ErrorCode = code
		resp.ExpiryTimestamp = never
	case *kmsg.DescribeDelegationTokenResponse:
		resp.ErrorCode = code
	}
	return respond(resp)
}
