package broker

// SaslHandshake: served versions 0-1.
//
// After v0 the client sends raw tokens. After v1 it wraps them in SaslAuthenticate (KIP-152). An
// unsupported mechanism closes the connection.
//
// On an authenticated connection whose session expires, a handshake starts re-authentication
// (KIP-368). Unlike Kafka, Kagami does not require one second between re-authentications: franz-go
// re-authenticates several seconds early and would fail with short sessions.

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func (s *Server) handleSASLHandshake(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.SASLHandshakeRequest)
	resp := req.ResponseKind().(*kmsg.SASLHandshakeResponse)
	ses := r.conn.session
	cannotReauthenticate := ses != nil && ses.user != "" && (ses.expires.IsZero() || req.Version == 0)
	if ses == nil || ses.exchange != nil || cannotReauthenticate {
		resp.ErrorCode = kerr.IllegalSaslState.Code
		return respond(resp)
	}
	resp.SupportedMechanisms = ses.cfg.mechanismNames()
	if !slices.Contains(resp.SupportedMechanisms, req.Mechanism) {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		err := fmt.Errorf("%w: mechanism %.32q is not enabled", errAuthentication, req.Mechanism)
		r.conn.failAuthentication(ctx, err)
		return reply{resp: resp, closeAfter: err}
	}
	if ses.user != "" && ses.mechanism.Name() != req.Mechanism {
		resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
		err := fmt.Errorf("%w: SASL mechanism %s changed to %s on re-authentication",
			errAuthentication, ses.mechanism.Name(), req.Mechanism)
		r.conn.failAuthentication(ctx, err)
		return reply{resp: resp, closeAfter: err}
	}
	ses.mechanism = ses.cfg.mechanismByName(req.Mechanism)
	ses.exchange = ses.mechanism.Start()
	ses.raw = req.Version == 0
	return respond(resp)
}
