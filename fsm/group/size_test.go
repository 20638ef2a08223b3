package group

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

func TestOnlyRequestsThatAddStateCountAsGrowth(t *testing.T) {
	f := newFixture(t)
	commit := groups.Commit{
		Sender: groups.Sender{Group: "offsets", Generation: -1}, RetentionMillis: -1,
		Positions: []groups.Position{{Topic: "t", Metadata: "m"}},
	}
	join := joinRequest("", "static")
	join.Protocols[0].Metadata = make([]byte, 100_000)
	for _, req := range []groups.Request{
		commit,
		join,
		groups.ConsumerHeartbeat{
			Group: "consumer", Member: "m", RebalanceMillis: rebalance, Topics: []string{strings.Repeat("t", 200)},
			Owned: []groups.TopicPartitions{},
		},
		groups.AlterShare{
			Group: "share",
			Add:   []groups.ShareTopic{{ID: messages.TopicID{1}, Name: "t", Partitions: make([]int32, 1)}},
		},
	} {
		before := f.core.Bytes()
		growth := f.core.Growth(req)
		f.send(req)
		require.Positive(t, growth, "%T", req)
		require.InEpsilon(t, growth, f.core.Bytes()-before, 0.1, "%T", req)
		if _, share := req.(groups.AlterShare); !share {
			require.Zero(t, f.core.Growth(req), "the same %T again", req)
		}
	}
	commit.Positions[0].Metadata = "longer"
	require.Positive(t, f.core.Growth(commit))
	require.Zero(t, f.core.Growth(groups.Delete{Group: "unknown"}))
}

func TestJoinWithTooManyProtocolsIsRefused(t *testing.T) {
	f := newFixture(t)
	ticket := f.send(joinRequest("", "", make([]string, protocolsMax+1)...))
	require.ErrorIs(t, responseTo[*groups.Joined](f, ticket).Err, messages.ErrInconsistentProtocol)
}
