package metadata

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
)

// ErrSecretsKey means that the metadata holds secrets that the node's keys cannot
// decrypt.
var ErrSecretsKey = errors.New("this node cannot decrypt secrets in the metadata")

// unreadableListedMax limits how many undecryptable secrets an error lists.
const unreadableListedMax = 5

// CheckDecryptable returns ErrSecretsKey if the image holds secrets that no key of ring can decrypt,
// unless the settings from the node's config file, static, allow that.
func (i *Image) CheckDecryptable(ring *secrets.Ring, static map[string]string) error {
	problems := i.Undecryptable(ring)
	if len(problems) == 0 || config.BrokerValues(nil, static).Bool(config.SecretsUnreadable) {
		return nil
	}
	more := ""
	if len(problems) > unreadableListedMax {
		more = fmt.Sprintf(", and %d more", len(problems)-unreadableListedMax)
		problems = problems[:unreadableListedMax]
	}
	texts := make([]string, len(problems))
	for at, f := range problems {
		texts[at] = strings.ReplaceAll(f.Error(), "\n", "; ")
	}
	return fmt.Errorf("%w: %s%s. Set %s (or %s in the environment) to the keys of the other nodes; "+
		"if a key is lost, start with %s=true and set those secrets again",
		ErrSecretsKey, strings.Join(texts, "; "), more, config.SecretsKeyFile, secrets.KeyEnv, config.SecretsUnreadable)
}

// LogSecrets returns a subscriber for a [Store]. It logs which secrets cannot be decrypted and which
// keys are in use, at first and after every change.
func LogSecrets(ring *secrets.Ring, log *zap.Logger) func(Delta) {
	loggedErrors := ""
	loggedCounts := ""
	return func(d Delta) {
		if !d.Secrets && loggedErrors+loggedCounts != "" {
			return
		}
		problems := d.New.Undecryptable(ring)
		text := fmt.Sprint(errors.Join(problems...))
		if len(problems) > 0 && text != loggedErrors {
			log.Error("cannot decrypt some secrets; the affected mirrors and users do not work on this node",
				zap.Errors("errors", problems),
				zap.String("setting", config.SecretsKeyFile), zap.Strings("available_key_ids", ring.IDs()))
		}
		loggedErrors = text
		counts := d.New.SecretCounts()
		if now := fmt.Sprint(counts); now != loggedCounts && ring != nil {
			log.Info("encryption keys in use for metadata secrets", zap.Any("secret_count_by_key_id", counts),
				zap.Strings("unused_key_ids", unusedKeys(ring, counts)))
			loggedCounts = now
		}
	}
}

// unusedKeys returns the IDs of the keys that can be removed: those that encrypt no secret and are
// not the primary key.
func unusedKeys(ring *secrets.Ring, counts map[string]int) []string {
	return slices.DeleteFunc(ring.IDs(), func(id string) bool { return id == ring.Primary() || counts[id] > 0 })
}
