package controller

import (
	"fmt"

	"go.uber.org/zap"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// encryptSecrets returns a command's records with their secrets encrypted. If this controller has
// no key but the log already contains encrypted secrets, a command that writes secrets fails. One
// misconfigured node thus cannot store secrets in plaintext.
func encryptSecrets(img *metadata.Image, records []metadata.Record, env environment) ([]metadata.Record, error) {
	if env.secrets == nil && metadata.HasSecrets(records) {
		for id := range img.SecretCounts() {
			if id != "" {
				return nil, fmt.Errorf("%w: this cluster encrypts secrets (key %s), but the controller, node %d, "+
					"has no key: set %s on that node and restart it",
					messages.ErrPolicyViolation, id, env.node, config.SecretsKeyFile)
			}
		}
	}
	return metadata.Seal(env.secrets, records)
}

// queueReencryption queues a command, ahead of all others, that re-encrypts secrets with this
// node's primary key. This is how a key rotation takes effect when a controller is elected. One
// command handles a limited number of secrets, so the actor repeats the command until all are
// re-encrypted.
func (a *controllerActor) queueReencryption() {
	img := a.c.opts.Store.Image()
	ring := a.c.opts.Secrets
	due := len(img.Reseal(ring))
	if due == 0 {
		return
	}
	a.log.Info("rewriting secrets in the metadata log to match the current key file", zap.Int("records", due),
		zap.String("new_key_id", ring.Primary()), zap.Bool("stored_unencrypted", ring.Primary() == ""))
	a.pending = append([]*submission{{
		cmd: messages.ResealSecrets{},
		who: messages.Requester{Principal: fmt.Sprintf("User:node-%d", a.c.opts.Node), RequestID: "secrets"},
		// Never read: if the command fails, the next controller election queues it again.
		reply: make(chan messages.Outcome, 1),
	}}, a.pending...)
}
