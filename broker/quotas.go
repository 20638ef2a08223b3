package broker

import (
	"strings"
	"sync"
	"time"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// bucketsMax limits the number of buckets, because clients can choose any number of client IDs.
const bucketsMax = 20_000

// requestThrottleMax caps the throttle time for request_percentage, as in Kafka.
const requestThrottleMax = time.Second

// bucketKey identifies a bucket. A user quota is shared by all of the user's clients, and a client
// ID quota by all users of that ID.
type bucketKey struct {
	limit        string // messages.QuotaProduceRate etc.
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

func NewLimiter(window time.Duration) *Limiter {
	return &Limiter{window: window, buckets: make(map[bucketKey]*bucket)}
}

// Quota identifies a token bucket and its refill Rate in tokens per second.
type Quota struct {
	key  bucketKey
	Rate float64
}

// ForClient returns the most specific quota named limit that applies to a client, using Kafka's
// order of precedence. ok is false if there is none.
func ForClient(img *metadata.Image, who messages.Requester, limit string) (s Quota, ok bool) {
	if len(img.Quotas()) == 0 {
		return Quota{}, false
	}
	user := strings.TrimPrefix(who.Principal, "User:")
	named := func(n string) messages.QuotaPart { return messages.QuotaPart{Set: true, Name: n} }
	byDefault := messages.QuotaPart{Set: true, Default: true}
	none := messages.QuotaPart{}
	for _, e := range []messages.QuotaEntity{
		{User: named(user), ClientID: named(who.ClientID)}, {User: named(user), ClientID: byDefault}, {User: named(user), ClientID: none},
		{User: byDefault, ClientID: named(who.ClientID)}, {User: byDefault, ClientID: byDefault}, {User: byDefault, ClientID: none},
		{ClientID: named(who.ClientID)}, {ClientID: byDefault},
	} {
		rate, set := img.QuotaOf(e)[limit]
		if !set {
			continue
		}
		k := bucketKey{limit: limit, byUser: e.User.Set, byClient: e.ClientID.Set}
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
func (q *Limiter) Take(now time.Time, s Quota, amount float64) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.bucketLocked(now, s)
	b.tokens -= amount
	return throttleTime(b, s)
}

// Delay returns the current throttle time without consuming tokens.
func (q *Limiter) Delay(now time.Time, s Quota) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	return throttleTime(q.bucketLocked(now, s), s)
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
func (q *Limiter) bucketLocked(now time.Time, s Quota) *bucket {
	full := s.Rate * q.window.Seconds()
	b := q.buckets[s.key]
	if b == nil {
		if len(q.buckets) >= bucketsMax {
			q.dropIdleLocked(now)
		}
		b = &bucket{tokens: full, at: now}
		q.buckets[s.key] = b
	}
	if passed := now.Sub(b.at).Seconds(); passed > 0 {
		b.tokens, b.at = min(full, b.tokens+passed*s.Rate), now
	}
	b.tokens = min(b.tokens, full) // the quota may have been lowered
	return b
}

// dropIdleLocked evicts idle buckets, and then arbitrary ones until the map is half empty, so that
// eviction is rare. At worst a client's throttle time is forgotten.
func (q *Limiter) dropIdleLocked(now time.Time) {
	for k, b := range q.buckets {
		if now.Sub(b.at) >= q.window {
			delete(q.buckets, k)
		}
	}
	for k := range q.buckets {
		if len(q.buckets) <= bucketsMax/2 {
			return
		}
		delete(q.buckets, k)
	}
}

// countsAsRequestTime reports whether an API counts toward request_percentage. APIs that mostly
// wait for the controller or other clients do not.
func countsAsRequestTime(key int16) bool {
	switch key {
	case keyProduce, 1, 2, 3, 8, 9, 10, 12, 13, 15, 16, keyAPIVersions, 23, 32, 48, 60, 74, 75:
		return true
	default:
		return false
	}
}

// throttle charges a request to the client's quotas and returns the longest throttle time. The
// response is sent immediately, and the connection is then muted for that long (KIP-219).
//
// Unlike Kafka, a fetch that exceeds the remaining quota still returns its records, so a batch
// larger than the quota cannot starve a consumer.
func (s *Server) throttle(r *request, frameBytes int, rep *reply, took time.Duration) time.Duration {
	img, now, out := s.image(), s.clock.Now(), r.throttle
	if len(img.Quotas()) == 0 {
		return out
	}
	if r.api.key == keyProduce {
		if sh, ok := ForClient(img, r.requester, messages.QuotaProduceRate); ok {
			out = max(out, s.quotas.Take(now, sh, float64(frameBytes)))
		}
	}
	if rep.fetch != nil {
		if sh, ok := ForClient(img, r.requester, messages.QuotaFetchRate); ok {
			if s.quotas.Delay(now, sh) > 0 {
				rep.fetch.dropRecords() // another connection has exhausted the shared quota
			}
			out = max(out, s.quotas.Take(now, sh, float64(rep.fetch.bytes())))
		}
	}
	if countsAsRequestTime(r.api.key) {
		if sh, ok := ForClient(img, r.requester, messages.QuotaRequests); ok {
			sh.Rate /= 100
			out = max(out, min(requestThrottleMax, s.quotas.Take(now, sh, (took-r.waited).Seconds())))
		}
	}
	return out
}

// chargeMutations charges created or deleted partitions to controller_mutation_rate (KIP-599).
// With strict, an exhausted quota fails the request. Older clients do not know that error and are
// throttled afterwards instead.
func (s *Server) chargeMutations(r *request, partitions int, strict bool) error {
	sh, ok := ForClient(s.image(), r.requester, messages.QuotaMutationRate)
	if !ok {
		return nil
	}
	now := s.clock.Now()
	if strict {
		if due := s.quotas.Delay(now, sh); due > 0 {
			r.throttle = max(r.throttle, due)
			return messages.ErrThrottled
		}
	}
	due := s.quotas.Take(now, sh, float64(partitions))
	if !strict {
		r.throttle = max(r.throttle, due)
	}
	return nil
}
