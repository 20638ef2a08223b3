package batch

import (
	"fmt"
	"hash/crc64"
)

var digestTable = crc64.MakeTable(crc64.ECMA)

// Digest returns a hash that identifies a sequence of batches. It hashes only their headers, which
// contain the offsets, the leader epoch and the CRC of the records. It stops at the first truncated
// or malformed batch.
func Digest(batches []byte) (digest uint64) {
	for {
		_, b, rest, err := Next(batches)
		if err != nil {
			return digest
		}
		digest = crc64.Update(digest, digestTable, b[:HeaderSize])
		batches = rest
	}
}

// CheckDigest verifies that batches have the given [Digest] and that each matches its CRC.
func CheckDigest(batches []byte, digest uint64) error {
	if got := Digest(batches); got != digest {
		return fmt.Errorf("%w: digest %016x, expected %016x", ErrCorrupt, got, digest)
	}
	for len(batches) > 0 {
		_, b, rest, err := Next(batches)
		if err == nil {
			err = CheckCRC(b)
		}
		if err != nil {
			return err
		}
		batches = rest
	}
	return nil
}
