package metadata

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// CheckReadable returns [ErrUnknownRecord] if the metadata log or a snapshot in a data directory has a record that this
// build does not know. It changes nothing, and leaves damage to the recovery of the log.
func CheckReadable(dataDir string) error {
	log, err := persistence.OpenOfflineLog(dataDir, messages.TopicPartition{Topic: messages.ClusterMetadataTopic})
	if err != nil {
		return nil //nolint:nilerr // the directory is new or damaged
	}
	var unknown error
	isReadable := func(h batch.Header, b []byte) bool {
		raw, _ := readRecords(h, b)
		if _, err := decodeRecords(raw); !h.IsControl() && errors.Is(err, ErrUnknownRecord) {
			unknown = err
		}
		return unknown == nil
	}
	_ = log.Scan(0, isReadable)
	snapshots, _ := listSnapshots(persistence.OSFS{}, log.Dir)
	for _, name := range snapshots {
		b, _ := os.ReadFile(filepath.Join(log.Dir, name))
		for batch.CheckCRC(b) == nil {
			h, err := batch.ParseHeader(b)
			if err != nil || !isReadable(h, b[:h.Size()]) {
				break
			}
			b = b[h.Size():]
		}
	}
	if unknown != nil {
		return fmt.Errorf(
			"%s was written by a later build, or by one from before the first release: %w; run the build "+
				"that last used it, or start a new cluster with empty directories and mirror the topics into it",
			log.Dir,
			unknown,
		)
	}
	return nil
}
