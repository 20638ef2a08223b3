package metadata

import (
	"errors"
	"fmt"
	"path/filepath"

	"go.uber.org/zap"

	"kagami/internal/security/secrets"
	"kagami/messages/batch"
)

// After secrets are encrypted for the first time or with a new key, old segments and snapshots
// still contain the previous values. The store purges them by writing a snapshot and deleting
// everything older. It checks the files again at startup, so a crash only delays the purge.

// errPurgeIncomplete means that an old segment could not be deleted because it also holds records
// newer than the snapshot.
var errPurgeIncomplete = errors.New("the metadata log still contains outdated secrets; " +
	"the next metadata change will purge them")

// verifyPurge checks that no outdated secret is left on disk, and logs a message if the purge is
// complete. snapshotEnd is the end offset of the snapshot that was just written.
func (s *Store) verifyPurge(snapshotEnd int64) error {
	left, err := s.hasOutdatedSecrets()
	switch {
	case err != nil:
		return err
	case left:
		return errPurgeIncomplete
	}
	s.snap.purgedTo.Store(snapshotEnd)
	if s.opts.SecretsKey != "" && s.Image().SecretCounts()[""] > 0 {
		// Some current secrets are still in plaintext. Do not log that the purge is complete until the
		// controller has encrypted them.
		return nil
	}
	s.log.Info("purged outdated secrets from this node's metadata log and snapshots",
		zap.Any("remaining_secrets_by_key_id", s.Image().SecretCounts()))
	return nil
}

// hasOutdatedSecrets reports whether a segment or snapshot contains an outdated secret. An
// encrypted secret is outdated if its key is neither the configured key nor used by a current
// secret. A plaintext secret is outdated if all current secrets are encrypted. The result is false
// if no key is configured and there are no current secrets.
func (s *Store) hasOutdatedSecrets() (bool, error) {
	keysInUse := s.Image().SecretCounts()
	if s.opts.SecretsKey != "" {
		// Count the configured encryption key as in use even if no current secret uses it, so that
		// secrets under that key are not reported as outdated.
		keysInUse[s.opts.SecretsKey]++
	}
	if len(keysInUse) == 0 {
		return false, nil
	}
	files, err := s.logFiles()
	if err != nil {
		return false, err
	}
	paths := make([]string, 0, len(files)+snapshotKeep)
	for _, f := range files {
		paths = append(paths, f.name)
	}
	names, err := listSnapshots(s.opts.FS, s.opts.Dir)
	if err != nil {
		return false, err
	}
	for _, n := range names {
		paths = append(paths, filepath.Join(s.opts.Dir, n))
	}
	for _, path := range paths {
		if old, err := s.fileHasOutdatedSecrets(path, keysInUse); old || err != nil {
			return old, err
		}
	}
	return false, nil
}

func (s *Store) fileHasOutdatedSecrets(path string, keysInUse map[string]int) (old bool, _ error) {
	err := s.eachBatch(path, 0, func(h batch.Header, content func() ([]byte, error)) (bool, error) {
		if h.IsControl() {
			return true, nil
		}
		b, err := content()
		if err != nil {
			return false, nil //nolint:nilerr // replay reports corruption
		}
		raw, err := readRecords(h, b)
		if err != nil {
			return false, nil //nolint:nilerr // replay reports corruption
		}
		for _, r := range raw {
			rec, err := readFrame(r.Value)
			if err != nil {
				continue
			}
			for _, secret := range secretsInRecord(rec) {
				id, _ := secrets.Sealed(secret)
				old = old || keysInUse[id] == 0
			}
		}
		return !old, nil
	})
	if err != nil {
		return false, fmt.Errorf("scan for outdated secrets: %w", err)
	}
	return old, nil
}
