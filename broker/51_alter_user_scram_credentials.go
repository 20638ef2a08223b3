package broker

// AlterUserScramCredentials: served version 0 (KIP-554). Requires ALTER on the cluster.
//
// The client sends a salted password. Only the keys derived from it are stored.

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"fmt"
	"hash"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleAlterUserScramCredentials(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AlterUserSCRAMCredentialsRequest)
	resp := req.ResponseKind().(*kmsg.AlterUserSCRAMCredentialsResponse)
	var cmd messages.AlterScram
	for _, d := range req.Deletions {
		cmd.Changes = append(cmd.Changes, messages.ScramChange{
			User:      d.Name,
			Mechanism: messages.ScramMechanism(d.Mechanism),
			Delete:    true,
		})
	}
	for _, u := range req.Upsertions {
		c := messages.ScramChange{User: u.Name, Mechanism: messages.ScramMechanism(u.Mechanism)}
		c.Set = deriveScramCredential(c.Mechanism, u.SaltedPassword, u.Salt, u.Iterations)
		cmd.Changes = append(cmd.Changes, c)
	}
	items := make([]messages.Item, len(cmd.Changes))
	switch {
	case !s.allowedCluster(r, OpAlter):
		failAll(items, r.deniedCluster(OpAlter))
	case len(items) > 0:
		mergeResults(items, allIndexes(items), s.submitToController(ctx, r, 0, cmd))
	}
	// Return one result per user, with that user's first error.
	at := make(map[string]int)
	for i, c := range cmd.Changes {
		n, seen := at[c.User]
		if !seen {
			n = len(resp.Results)
			at[c.User] = n
			rr := kmsg.NewAlterUserSCRAMCredentialsResponseResult()
			rr.User = c.User
			resp.Results = append(resp.Results, rr)
		}
		if rr := &resp.Results[n]; rr.ErrorCode == 0 {
			rr.ErrorCode, rr.ErrorMessage = r.errorCode(items[i].Err), errorText(items[i].Err)
		}
	}
	return respond(resp)
}

// deriveScramCredential derives StoredKey and ServerKey from a salted password (RFC 5802, section 3).
// Invalid input leaves them empty, which the controller rejects.
func deriveScramCredential(m messages.ScramMechanism, salted, salt []byte, iterations int32) messages.ScramCredential {
	out := messages.ScramCredential{Salt: salt, Iterations: iterations}
	var h func() hash.Hash
	switch m {
	case messages.ScramSHA256:
		h = sha256.New
	case messages.ScramSHA512:
		h = sha512.New
	default:
		return out
	}
	if len(salted) != m.KeySize() {
		return out
	}
	mac := func(text string) []byte {
		w := hmac.New(h, salted)
		_, _ = fmt.Fprint(w, text)
		return w.Sum(nil)
	}
	stored := h()
	_, _ = stored.Write(mac("Client Key"))
	out.StoredKey = stored.Sum(nil)
	out.ServerKey = mac("Server Key")
	return out
}
