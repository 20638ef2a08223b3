package quota

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestMostSpecificQuotaApplies(t *testing.T) {
	all := []struct {
		user, client string
		rate         float64
	}{
		{"", "*", 1}, {"", "c", 2}, {"*", "", 3}, {"*", "*", 4}, {"*", "c", 5}, {"u", "", 6},
		{"u", "*", 7}, {"u", "c", 8},
	}
	img := metadata.EmptyImage()
	who := messages.Requester{Principal: "User:u", ClientID: "c"}
	for _, q := range all {
		d, err := img.Apply(img.Offset()+1,
			[]metadata.Record{metadata.QuotaRecord(quotaEntity(q.user, q.client), messages.QuotaFetchRate, &q.rate)})
		require.NoError(t, err)
		img = d.New
		s, ok := ForClient(img, who, messages.QuotaFetchRate)
		require.True(t, ok)
		require.InDelta(t, q.rate, s.Rate, 0, "each quota overrides the earlier ones")
		require.Equal(t, q.user != "", s.key.byUser)
		require.Equal(t, q.client != "", s.key.byClient)
		_, ok = ForClient(img, who, messages.QuotaProduceRate)
		require.False(t, ok)
	}
	// A default quota gives each user and client ID a separate bucket.
	other, ok := ForClient(img, messages.Requester{Principal: "User:v", ClientID: "d"}, messages.QuotaFetchRate)
	require.True(t, ok)
	require.InDelta(t, 4, other.Rate, 0)
	require.Equal(t, bucketKey{
		limit: messages.QuotaFetchRate, user: "v", client: "d", byUser: true, byClient: true,
	}, other.key)
}

func TestLimiterThrottlesUntilBucketRefills(t *testing.T) {
	q := NewLimiter(10 * time.Second)
	now := time.Unix(1000, 0)
	s := Quota{key: bucketKey{limit: "x", user: "u"}, Rate: 100}
	require.Zero(t, q.Take(now, s, 1000), "a new bucket is full")
	require.Equal(t, 2*time.Second, q.Take(now, s, 200))
	require.Equal(t, time.Second, q.Delay(now.Add(time.Second), s))
	require.Zero(t, q.Delay(now.Add(time.Minute), s))
	require.Equal(t, time.Second, q.Take(now.Add(time.Hour), s, 1100), "tokens accumulate for at most one window")
	require.Equal(t, time.Hour, q.Take(now.Add(time.Hour), s, 1e18))
	for i := range 3 * bucketsMax {
		q.Take(now, Quota{key: bucketKey{limit: "x", client: string(rune(i))}, Rate: 1}, 1)
	}
	require.LessOrEqual(t, len(q.buckets), bucketsMax)
}

func quotaEntity(user, client string) messages.QuotaEntity {
	var e messages.QuotaEntity
	part := func(n string) messages.QuotaPart {
		switch n {
		case "":
			return messages.QuotaPart{}
		case "*":
			return messages.QuotaPart{Set: true, Default: true}
		default:
			return messages.QuotaPart{Set: true, Name: n}
		}
	}
	e.User, e.ClientID = part(user), part(client)
	return e
}
