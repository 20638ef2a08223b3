package audit

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestHistoryShowsReturnTransitionsWithoutItsSettings(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	before, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	node := messages.Requester{Principal: "User:node-1"}
	ops := messages.Requester{Principal: "User:ops"}
	r := messages.Target{
		Mirror: "m", ID: "7", Phase: messages.TargetFeeding, Address: "k:9092", ClusterID: "K",
		Guest: messages.Guest{BrokerID: 9}, Return: &messages.Return{},
	}
	p := messages.TargetPartition{
		Topic: "t", Divergence: messages.Divergence{TargetEnd: 12, SaveFrom: 10, CopyFrom: 10},
	}
	f.writeMetadata(ops, metadata.SettingsRecord("m", true, map[string]string{"ssl.key.password": "secret"}),
		metadata.TargetRecord(r), metadata.TargetPartitionRecord(r, p),
		metadata.TargetRecord(messages.Target{Mirror: "other", ID: "8", Return: &messages.Return{}}))
	f.writeMetadata(node, metadata.TargetRecord(r))
	r.ThrottleBytes = 1000
	f.writeMetadata(ops, metadata.TargetRecord(r))
	for _, epoch := range []int32{3, 5} {
		p.Lineage = append(p.Lineage, messages.EpochStart{Epoch: epoch, Start: 10})
		f.writeMetadata(node, metadata.TargetPartitionRecord(r, p))
	}
	p.End = 10
	p.HasEnd = true
	r.Phase = messages.TargetRemoved
	f.writeMetadata(node, metadata.TargetRecord(r), metadata.TargetPartitionRecord(r, p))

	out, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	var got []string
	for line := range strings.Lines(strings.TrimPrefix(out, before)) {
		got = append(got, strings.Join(strings.Fields(line)[1:], " "))
	}
	require.Equal(t, []string{
		`mirror m return COPYING detail="id 7, target k:9092 (cluster K), guest broker 9" by=User:ops`,
		`mirror m return COPYING detail="throttle 1000 bytes/s" by=User:ops`,
		`t-0 return detail="the copy begins at offset 10; the target's offsets 10 to 12 are in quarantine" by=User:node-1`,
		`mirror m return COPYING -> REMOVED detail="k:9092 (cluster K)" by=User:node-1`,
		`t-0 return detail="the target holds its original records below offset 10" by=User:node-1`,
	}, got)
}
