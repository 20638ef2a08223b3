package controller

import (
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// Limits on one command.
const (
	// commandBytesMax limits a command's records, and the ACLs in its outcome. Both must fit into a
	// bus message.
	commandBytesMax = 16 << 20
	// aclResultBytes is the size of an ACL in a forwarded outcome, without its strings.
	aclResultBytes = 100
	// aclComparisonsMax limits the filters of a DeleteAcls request times the existing ACLs.
	aclComparisonsMax = 100_000_000
)

// Limits on the cluster's metadata, which every node holds in memory. See [metadata.Usage].
const (
	mirrorsMax             = 1000
	aclsMax                = 200_000
	quotasMax              = 50_000
	scramCredentialsMax    = 50_000
	configuredResourcesMax = 10_000
	metadataBytesMax       = 64 << 20
)

// isUrgent reports whether a failover depends on cmd. Such a command never waits behind others, and
// the limits on the cluster's metadata do not apply to it. The actor decides it itself, so its cost
// must be proportional to its size and that of the metadata.
func isUrgent(cmd messages.Command) bool {
	switch cmd.(type) {
	case messages.StopMirrorTopics, messages.BumpLeaderEpochs, messages.PlaceLeaders, messages.ElectLeaders,
		messages.RegisterNode, messages.AllocateProducerIDs:
		return true
	default:
		return false
	}
}

// checkPatterns limits the patterns of a command before it reaches the actor, which merges them
// with the mirror's in quadratic time.
func checkPatterns(cmd messages.Command) error {
	switch c := cmd.(type) {
	case messages.StartMirrorTopics:
		return messages.CheckPatternsSize(slices.Concat(c.Include, c.Exclude))
	case messages.StopMirrorTopics:
		return messages.CheckPatternsSize(c.Patterns)
	default:
		return nil
	}
}

// checkRecordBytes rejects records that are too large for one append. The append would fail, and make
// the controller step down.
func checkRecordBytes(records []metadata.Record) error {
	if recordBytes(records) > commandBytesMax {
		return fmt.Errorf("%w: the request writes more than %d bytes of metadata at once: split it",
			messages.ErrInvalidRequest, commandBytesMax)
	}
	return nil
}

// recordBytes returns the encoded size of records. It stops counting above commandBytesMax.
func recordBytes(records []metadata.Record) (total int) {
	var buf []byte
	for _, r := range records {
		buf = wire.AppendMetadataRecord(buf[:0], r)
		if total += len(buf); total > commandBytesMax {
			break
		}
	}
	return total
}

// checkUsage rejects a change that grows the metadata beyond a limit. It accepts one that only
// leaves it there, so that the operator can always clean up.
func checkUsage(d metadata.Delta) error {
	after := d.New.Usage()
	for _, l := range []struct {
		what  string
		limit int
		of    func(metadata.Usage) int
	}{
		{"mirrors", mirrorsMax, func(u metadata.Usage) int { return u.Mirrors }},
		{"ACLs", aclsMax, func(u metadata.Usage) int { return u.ACLs }},
		{"quota entities", quotasMax, func(u metadata.Usage) int { return u.Quotas }},
		{"SCRAM credentials", scramCredentialsMax, func(u metadata.Usage) int { return u.ScramCredentials }},
		{
			"groups and client metrics subscriptions with configs", configuredResourcesMax,
			func(u metadata.Usage) int { return u.ConfiguredResources },
		},
		{
			"bytes of configs, ACLs, quotas and credentials", metadataBytesMax,
			func(u metadata.Usage) int { return u.Bytes },
		},
	} {
		if n := l.of(after); n > l.limit && n > l.of(d.Old.Usage()) {
			return fmt.Errorf("%w: the cluster would have %d %s, at most %d are allowed: delete unused ones",
				messages.ErrPolicyViolation, n, l.what, l.limit)
		}
	}
	return nil
}
