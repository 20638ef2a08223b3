package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/persistence/metadata"
)

// secretsKeyEnv names the environment variable that can hold the encryption keys instead of a
// file.
const secretsKeyEnv = "KAGAMI_SECRETS_KEY" //nolint:gosec // a variable name, not a credential

// secretsKeyBytesMax limits the size of the key file. It is ample for a hundred keys with
// comments.
const secretsKeyBytesMax = 64 << 10

// loadEncryptionKeys reads the encryption keys from file or the environment. It returns nil if neither is
// set.
func loadEncryptionKeys(file string, env func(string) (string, bool)) (*secrets.Ring, error) {
	text, set := env(secretsKeyEnv)
	switch {
	case file != "" && set:
		return nil, fmt.Errorf("%s and %s in the environment are both set: set one", config.SecretsKeyFile, secretsKeyEnv)
	case set:
		r, err := secrets.Parse(text)
		if err != nil {
			return nil, fmt.Errorf("%s in the environment: %w", secretsKeyEnv, err)
		}
		return r, nil
	case file == "":
		return nil, nil
	}
	b, err := readOwnerOnlyFile(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", config.SecretsKeyFile, err)
	}
	r, err := secrets.Parse(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", config.SecretsKeyFile, file, err)
	}
	return r, nil
}

// readOwnerOnlyFile reads a file, and fails if anyone other than its owner has access to it.
func readOwnerOnlyFile(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if mode := info.Mode(); !mode.IsRegular() || mode.Perm()&0o077 != 0 {
		return nil, fmt.Errorf("%s has mode %s: it must be a file that only its owner can read (chmod 600)", file, mode)
	}
	b, err := io.ReadAll(io.LimitReader(f, secretsKeyBytesMax+1))
	if err == nil && len(b) > secretsKeyBytesMax {
		err = fmt.Errorf("%s has more than %d bytes", file, secretsKeyBytesMax)
	}
	return b, err
}

// ErrSecretsKey is returned by Start if the metadata holds secrets that the node's keys cannot
// decrypt.
var ErrSecretsKey = errors.New("this node cannot decrypt secrets in the metadata")

// unreadableListedMax limits how many undecryptable secrets an error lists.
const unreadableListedMax = 5

// checkSecretsDecryptable fails if the metadata holds secrets that none of this node's keys can decrypt,
// unless the operator has allowed that.
func (n *Node) checkSecretsDecryptable() error {
	problems := n.store.Image().Undecryptable(n.cfg.secrets)
	if len(problems) == 0 || config.BrokerValues(nil, n.cfg.static).Bool(config.SecretsUnreadable) {
		return nil
	}
	more := ""
	if len(problems) > unreadableListedMax {
		more, problems = fmt.Sprintf(", and %d more", len(problems)-unreadableListedMax), problems[:unreadableListedMax]
	}
	texts := make([]string, len(problems))
	for i, f := range problems {
		texts[i] = strings.ReplaceAll(f.Error(), "\n", "; ")
	}
	return fmt.Errorf("%w: %s%s. Set %s (or %s in the environment) to the keys of the other nodes; if a key is lost, start with %s=true and set those secrets again",
		ErrSecretsKey, strings.Join(texts, "; "), more, config.SecretsKeyFile, secretsKeyEnv, config.SecretsUnreadable)
}

// watchSecrets logs which secrets cannot be decrypted and which keys are in use, at startup and
// after every change.
func (n *Node) watchSecrets(context.Context) error {
	loggedErrors, loggedCounts := "", ""
	cancel := n.store.Subscribe(func(d metadata.Delta) {
		if !d.Secrets && loggedErrors+loggedCounts != "" {
			return
		}
		problems := d.New.Undecryptable(n.cfg.secrets)
		text := fmt.Sprint(errors.Join(problems...))
		if len(problems) > 0 && text != loggedErrors {
			n.log.Error("cannot decrypt some secrets; the affected mirrors and users do not work on this node", zap.Errors("errors", problems),
				zap.String("setting", config.SecretsKeyFile), zap.Strings("available_key_ids", n.cfg.secrets.IDs()))
		}
		loggedErrors = text
		counts := d.New.SecretCounts()
		if now := fmt.Sprint(counts); now != loggedCounts && n.cfg.secrets != nil {
			n.log.Info("encryption keys in use for metadata secrets", zap.Any("secret_count_by_key_id", counts), zap.Strings("unused_key_ids", unusedKeys(n.cfg.secrets, counts)))
			loggedCounts = now
		}
	})
	n.onStop(cancel)
	return nil
}

// unusedKeys returns the IDs of the keys that can be removed: those that encrypt no secret and are
// not the primary key.
func unusedKeys(ring *secrets.Ring, counts map[string]int) []string {
	return slices.DeleteFunc(ring.IDs(), func(id string) bool { return id == ring.Primary() || counts[id] > 0 })
}
