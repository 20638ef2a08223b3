package broker

// SaslAuthenticate: served versions 0-2 (KIP-152).
//
// v1 adds the session lifetime (KIP-368). A failure returns SASL_AUTHENTICATION_FAILED and closes
// the connection. Outside a SASL exchange, the request returns ILLEGAL_SASL_STATE.

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/sasl"
)

func (s *Server) handleSASLAuthenticate(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.SASLAuthenticateRequest)
	resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
	ses := r.conn.session
	if ses == nil || ses.exchange == nil {
		text := "SaslAuthenticate request received after successful authentication"
		resp.ErrorCode = kerr.IllegalSaslState.Code
		resp.ErrorMessage = &text
		if ses != nil && ses.user == "" {
			return reply{
				resp:       resp,
				closeAfter: fmt.Errorf("%w: SaslAuthenticate before SaslHandshake", errAuthentication),
			}
		}
		return respond(resp)
	}
	token, err := r.conn.handleSASLToken(ctx, req.SASLAuthBytes)
	if err != nil {
		text := kerr.SaslAuthenticationFailed.Description
		if errors.Is(err, sasl.ErrAuthenticationFailed) {
			text = err.Error()
		}
		resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
		resp.ErrorMessage = &text
		return reply{resp: resp, closeAfter: fmt.Errorf("%w: %w", errAuthentication, err)}
	}
	resp.SASLAuthBytes = token
	resp.SessionLifetimeMillis = ses.lifetime().Milliseconds()
	return respond(resp)
}
