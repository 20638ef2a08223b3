package handback

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// logOf returns one batch for each letter. A digit is a marker, and an upper-case letter a record, of the target's own
// epoch 2. A space is an offset that compaction has removed.
func logOf(text string) (batches [][]byte) {
	for offset, letter := range []byte(text) {
		b, epoch := batch.Append(nil, batch.Plain(), batch.Record{Value: []byte{letter}}), int32(1)
		if letter >= '0' && letter <= '9' {
			b = batch.AbortMarker(7, 0, 0, 0)
		}
		if letter < 'a' {
			epoch = 2
		}
		batch.SetOffsetAndEpoch(b, int64(offset), epoch)
		if letter == ' ' {
			b = nil
		}
		batches = append(batches, b)
	}
	return batches
}

func comparisonOf(local, host string, compacted bool) logComparison {
	return logComparison{
		stored: messages.HandbackPartition{Lineage: []messages.EpochStart{{Epoch: 1}}}, compacted: compacted,
		log:       fedLog{localOffsets: localOffsets{End: int64(len(local))}},
		readLocal: func(offset int64) ([]byte, error) { return slices.Concat(logOf(local)[offset:]...), nil },
		readHost:  func(offset int64, _ int32) ([]byte, error) { return slices.Concat(logOf(host)[offset:]...), nil },
	}
}

func TestCommonPrefixWithABrokerOfTheTarget(t *testing.T) {
	const own = -1
	for _, row := range []struct {
		local, host string
		compacted   bool
		want        int64
	}{
		{"abc", "", false, 0},
		{"abcdef", "abcd", false, 4},
		{"abc", "abcdef", false, 3},
		{"abcxyzxyz", "abcdefg", false, 3},
		{"xyz", "abc", false, 0},
		{"abcdef", "abc12", false, 3},
		{"abxdef", "abc12", false, 2},
		{"abcdef", "abcX", false, own},
		{"abcdef", "abcX12", false, own},
		{"a  de", "abc", true, 3},
		{"abcde", "a  d1", true, 4},
		{"abcxy", "a  de", true, 0}, // its cleaner may have removed b in favor of d
	} {
		got, err := comparisonOf(row.local, row.host, row.compacted).commonPrefix(0, int64(len(row.host)))
		if row.want == own {
			require.ErrorIs(t, err, errOwnRecords, "%+v", row)
			continue
		}
		require.NoError(t, err, "%+v", row)
		require.Equal(t, row.want, got.end, "%+v", row)
		require.Equal(t, row.compacted && row.want == 0, got.refills, "%+v", row)
	}
}

func TestFailedReadIsNoDifference(t *testing.T) {
	failure := errors.New("timeout")
	c := comparisonOf("abc", "abc", false)
	c.readLocal = func(int64) ([]byte, error) { return nil, failure }
	_, err := c.commonPrefix(0, 3)
	require.ErrorIs(t, err, failure)

	c = comparisonOf("abc", "abc", false)
	c.readHost = func(int64, int32) ([]byte, error) { return nil, nil }
	_, err = c.commonPrefix(0, 3)
	require.Error(t, err)
}

func TestTargetTrailsAtTheConsistentPoint(t *testing.T) {
	const earlier, atPoint, end = 20, 30, 50
	fed := &metadata.Handback{Handback: messages.Handback{Standing: true, Phase: messages.HandbackCopying}}
	removed := &metadata.Handback{Handback: messages.Handback{Standing: true, Phase: messages.HandbackAborting}}
	mirrored := &metadata.Topic{Name: "t", Mirror: "m", Desired: messages.DesiredActive}
	moving := &metadata.Topic{Name: "t", Mirror: "m", Desired: messages.DesiredStopped, Configs: map[string]string{config.MirrorWriteFence: fed.WriteFence()}}
	point := cut.Ends{"t": {At: 5, Partitions: map[int32]int64{0: atPoint}}}
	for name, row := range map[string]struct {
		h        *metadata.Handback
		t        *metadata.Topic
		writable bool
		point    cut.Ends
		err      error
		want     int64
	}{
		"no point":         {h: fed, t: mirrored, want: end},
		"a point":          {h: fed, t: mirrored, point: point, want: atPoint},
		"unreadable point": {h: fed, t: mirrored, err: messages.ErrNotCoordinator, want: earlier},
		"during the stop":  {h: fed, t: moving, want: earlier},
		"after the stop":   {h: fed, t: moving, writable: true, want: end},
		"writable here":    {h: removed, t: &metadata.Topic{Mirror: "m", Desired: messages.DesiredStopped}, writable: true, want: earlier},
	} {
		got := withLimit(fedLog{localOffsets: localOffsets{End: end}, Writable: row.writable}, earlier, row.h, row.t, 0, row.point, row.err)
		require.Equal(t, row.want, got.limit, name)
		require.Equal(t, name == "after the stop", got.final, name)
	}
}

func TestOnlyCopiedACLsAndQuotasAreChanged(t *testing.T) {
	acl := func(name string) messages.ACL { return messages.ACL{Type: messages.ACLTopic, Name: name} }
	quota := func(user string) messages.Setting {
		return messages.QuotaSetting(messages.QuotaEntity{User: messages.QuotaPart{Set: true, Name: user}}, messages.QuotaProduceRate)
	}
	want := access{acls: []messages.ACL{acl("new"), acl("both")}, settings: fetch.Settings{quota("new"): {Limit: 1}, quota("both"): {Limit: 1}, quota("copied"): {Limit: 1}}}
	quotas := fetch.Settings{quota("both"): {Limit: 2}, quota("copied"): {Limit: 2}, quota("own"): {Limit: 2}, quota("revoked"): {Limit: 2}}
	owned := slices.Sorted(slices.Values([]string{aclName(acl("revoked")), aclName(acl("gone")), settingName(quota("copied")), settingName(quota("revoked"))}))

	c := want.changes([]messages.ACL{acl("both"), acl("own"), acl("revoked")}, quotas, owned)
	require.Equal(t, []messages.ACL{acl("new")}, c.create)
	require.Equal(t, []messages.ACL{acl("revoked")}, c.remove)
	require.Equal(t, map[messages.Setting]*messages.SettingValue{quota("new"): {Limit: 1}, quota("copied"): {Limit: 1}, quota("revoked"): nil}, c.settings)
	require.NotContains(t, c.owned, aclName(acl("both")), "the target had it before")
	require.NotContains(t, c.owned, aclName(acl("gone")))
}

func TestBatchesThatTheLineageHasReplacedAreNotKept(t *testing.T) {
	c := comparisonOf("abcde", "abcde", false)
	c.stored.Lineage = append(c.stored.Lineage, messages.EpochStart{Epoch: 3, Start: 2})
	got, err := c.commonPrefix(0, 5)
	require.NoError(t, err)
	require.EqualValues(t, 2, got.end)
}

func TestReadBackStaysWithTheBrokerThatDiffers(t *testing.T) {
	const none = -1
	r, all := readBack{turns: 1}, []int32{1, 2, 3}
	choose := func(replicas, inSync []int32, differs bool) int32 {
		if host, ok := r.chooseHost(replicas, inSync, differs); ok {
			return host
		}
		return none
	}
	require.EqualValues(t, 2, choose(all, all, false))
	require.EqualValues(t, 2, choose(all, []int32{2, 3}, true), "another broker restarts")
	require.EqualValues(t, none, choose(all, []int32{1, 3}, true), "it restarts itself")
	require.EqualValues(t, 3, choose([]int32{1, 3, 4}, []int32{1, 3}, true), "its replica was replaced")
}
