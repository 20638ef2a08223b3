package audit

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestHistoryShowsHandbackTransitionsWithoutItsSettings(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	before, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	node, ops := messages.Requester{Principal: "User:node-1"}, messages.Requester{Principal: "User:ops"}
	h := messages.Handback{Mirror: "m", ID: "7", Phase: messages.HandbackPreparing, Target: "k:9092", TargetClusterID: "K", Guest: messages.Guest{BrokerID: 9}}
	p := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: "t", Divergence: messages.Divergence{TargetEnd: 12, SaveFrom: 10, CopyFrom: 10}}}
	f.writeMetadata(ops, metadata.TargetSettingsRecord("m", map[string]string{"ssl.key.password": "secret"}),
		metadata.HandbackRecord("start", h), metadata.HandbackPartitionRecord("m", "start", p), metadata.HandbackRecord("start", messages.Handback{Mirror: "other", ID: "8"}))
	f.writeMetadata(node, metadata.HandbackRecord("", h))
	h.ThrottleBytes = 1000
	f.writeMetadata(ops, metadata.HandbackRecord("", h))
	for _, epoch := range []int32{3, 5} {
		p.Lineage = append(p.Lineage, messages.EpochStart{Epoch: epoch, Start: 10})
		f.writeMetadata(node, metadata.HandbackPartitionRecord("m", "", p))
	}
	p.End, h.Phase = 10, messages.HandbackAborted
	f.writeMetadata(node, metadata.HandbackPartitionRecord("m", "restored", p), metadata.HandbackRecord("restored", h))

	out, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	var got []string
	for line := range strings.Lines(strings.TrimPrefix(out, before)) {
		got = append(got, strings.Join(strings.Fields(line)[1:], " "))
	}
	require.Equal(t, []string{
		`mirror m handback PREPARING detail="id 7, target k:9092 (cluster K), guest broker 9" cause=start by=User:ops`,
		`mirror m handback PREPARING detail="throttle 1000 bytes/s" by=User:ops`,
		`t-0 handback detail="the copy begins at offset 10; the target's offsets 10 to 12 are in quarantine" by=User:node-1`,
		`t-0 handback detail="the target holds its original records below offset 10" cause=restored by=User:node-1`,
		`mirror m handback PREPARING -> ABORTED cause=restored by=User:node-1`,
	}, got)
}
