// Package quota implements per-node client quotas (KIP-13, KIP-124, KIP-599, KIP-612).
//
// [ForClient] and [ForIP] find the [Quota] that applies, and [Limiter] tracks its usage in a
// token bucket. Usage may overdraw a bucket. The throttle time is then the time that the
// bucket needs to refill to zero.
package quota

import (
	"strings"
	"sync"
	"time"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// bucketsMax limits the number of buckets, because clients can choose any number of client IDs.
const bucketsMax = 20_000

// bucketKey identifies a bucket. A user quota is shared by all of the user's clients, and a client
// ID quota by all users of that ID.
type bucketKey struct {
	limit        string // name of the quota, such as producer_byte_rate
	user, client string
	byUser       bool
	byClient     bool
}

type bucket struct {
	tokens float64
	at     time.Time
}

// Limiter holds a node's token buckets. It is safe for concurrent use.
type Limiter struct {
	window time.Duration

	mu      sync.Mutex
	buckets map[bucketKey]*bucket
}

// NewLimiter returns a Limiter that allows bursts: unused quota accumulates for at most the given
// window.
func NewLimiter(window time.Duration) *Limiter {
	return &Limiter{window: window, buckets: make(map[bucketKey]*bucket)}
}

// Quota identifies a token bucket and its refill Rate in tokens per second.
type Quota struct {
	key  bucketKey
	Rate float64
}

// ForClient returns the most specific quota that applies to a client, using Kafka's order of
// precedence. quotaName is, for example, producer_byte_rate. ok is false if no such quota is set.
func ForClient(img *metadata.Image, who messages.Requester, quotaName string) (s Quota, ok bool) {
	if len(img.Quotas()) == 0 {
		return Quota{}, false
	}
	user := strings.TrimPrefix(who.Principal, "User:")
	named := func(n string) messages.QuotaPart { return messages.QuotaPart{Set: true, Name: n} }
	byDefault := messages.QuotaPart{Set: true, Default: true}
	none := messages.QuotaPart{}
	for _, e := range []messages.QuotaEntity{
		{User: named(user), ClientID: named(who.ClientID)}, {User: named(user), ClientID: byDefault},
		{User: named(user), ClientID: none},
		{User: byDefault, ClientID: named(who.ClientID)}, {User: byDefault, ClientID: byDefault},
		{User: byDefault, ClientID: none},
		{ClientID: named(who.ClientID)}, {ClientID: byDefault},
	} {
		rate, set := img.QuotaOf(e)[quotaName]
		if !set {
			continue
		}
		k := bucketKey{limit: quotaName, byUser: e.User.Set, byClient: e.ClientID.Set}
		if k.byUser {
			k.user = user
		}
		if k.byClient {
			k.client = who.ClientID
		}
		return Quota{key: k, Rate: rate}, true
	}
	return Quota{}, false
}

// Take consumes amount tokens and returns the resulting throttle time.
func (l *Limiter) Take(now time.Time, s Quota, amount float64) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.bucketLocked(now, s)
	b.tokens -= amount
	return throttleTime(b, s)
}

// Delay returns the current throttle time without consuming tokens.
func (l *Limiter) Delay(now time.Time, s Quota) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return throttleTime(l.bucketLocked(now, s), s)
}

func throttleTime(b *bucket, s Quota) time.Duration {
	if b.tokens >= 0 {
		return 0
	}
	seconds := -b.tokens / s.Rate
	if seconds > time.Hour.Seconds() {
		return time.Hour // avoid overflow with a tiny quota and a huge batch
	}
	return time.Duration(seconds * float64(time.Second))
}

// bucketLocked returns the quota's bucket, refilled up to now.
func (l *Limiter) bucketLocked(now time.Time, s Quota) *bucket {
	full := s.Rate * l.window.Seconds()
	b := l.buckets[s.key]
	if b == nil {
		if len(l.buckets) >= bucketsMax {
			l.dropIdleLocked(now)
		}
		b = &bucket{tokens: full, at: now}
		l.buckets[s.key] = b
	}
	if passed := now.Sub(b.at).Seconds(); passed > 0 {
		b.tokens = min(full, b.tokens+passed*s.Rate)
		b.at = now
	}
	b.tokens = min(b.tokens, full) // the quota may have been lowered
	return b
}

// dropIdleLocked evicts idle buckets. It then evicts arbitrary ones until at most bucketsMax/2
// remain, so that it rarely has to run. At worst, a client's throttle time is forgotten.
func (l *Limiter) dropIdleLocked(now time.Time) {
	for k, b := range l.buckets {
		if now.Sub(b.at) >= l.window {
			delete(l.buckets, k)
		}
	}
	for k := range l.buckets {
		if len(l.buckets) <= bucketsMax/2 {
			return
		}
		delete(l.buckets, k)
	}
}

// ForIP returns the connection creation quota for an address, falling back to the default IP quota
// (KIP-612). ok is false if neither is set.
func ForIP(img *metadata.Image, host string) (s Quota, ok bool) {
	if len(img.Quotas()) == 0 {
		return Quota{}, false
	}
	for _, part := range []messages.QuotaPart{{Set: true, Name: host}, {Set: true, Default: true}} {
		if rate, set := img.QuotaOf(messages.QuotaEntity{IP: part})[messages.QuotaConnections]; set {
			return Quota{key: bucketKey{limit: messages.QuotaConnections, user: host}, Rate: rate}, true
		}
	}
	return Quota{}, false
}

// TryTake consumes one token and returns 0. If no token is available, it consumes nothing and
// returns the wait for the next token, capped at the Limiter's window.
func (l *Limiter) TryTake(now time.Time, s Quota) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.bucketLocked(now, s)
	if b.tokens < 1 {
		missing := bucket{tokens: b.tokens - 1}
		return min(throttleTime(&missing, s), l.window)
	}
	b.tokens--
	return 0
}
