package broker

import (
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/quota"
	"kagami/messages"
)

// requestThrottleMax caps the throttle time for request_percentage, as in Kafka.
const requestThrottleMax = time.Second

// countsAsRequestTime reports whether the time spent handling an API is charged to the
// request_percentage quota. APIs that mostly wait for the controller or other clients are exempt.
func countsAsRequestTime(key int16) bool {
	switch key {
	case keyProduce, 1, 2, 3, 8, 9, 10, 12, 13, 15, 16, keyAPIVersions, 23, 32, 48, 60, 74, 75:
		return true
	default:
		return false
	}
}

// chargeQuotas charges a request to the client's quotas and returns the longest throttle time. The
// response is sent immediately, and the connection is then muted for that long (KIP-219).
//
// Unlike Kafka, a fetch that exceeds the remaining quota still returns its records, so a batch
// larger than the quota cannot starve a consumer.
func (s *Server) chargeQuotas(r *request, frameBytes int, rep *reply, took time.Duration) time.Duration {
	img := s.image()
	now := s.clock.Now()
	out := r.throttle
	if len(img.Quotas()) == 0 {
		return out
	}
	if r.api.key == keyProduce {
		if limit, ok := quota.ForClient(img, r.requester, messages.QuotaProduceRate); ok {
			out = max(out, s.quotas.Take(now, limit, float64(frameBytes)))
		}
	}
	if rep.fetch != nil {
		if limit, ok := quota.ForClient(img, r.requester, messages.QuotaFetchRate); ok {
			if s.quotas.Delay(now, limit) > 0 {
				rep.fetch.dropRecords() // another connection has exhausted the shared quota
			}
			out = max(out, s.quotas.Take(now, limit, float64(rep.fetch.recordBytes())))
		}
	}
	if fetched, ok := rep.resp.(*kmsg.ShareFetchResponse); ok {
		if limit, ok := quota.ForClient(img, r.requester, messages.QuotaFetchRate); ok {
			out = max(out, s.quotas.Take(now, limit, float64(shareRecordBytes(fetched))))
		}
	}
	if countsAsRequestTime(r.api.key) {
		if limit, ok := quota.ForClient(img, r.requester, messages.QuotaRequests); ok {
			limit.Rate /= 100
			out = max(out, min(requestThrottleMax, s.quotas.Take(now, limit, (took-r.idleTime).Seconds())))
		}
	}
	return out
}

// chargeMutations charges created or deleted partitions to controller_mutation_rate (KIP-599). If
// strict is true, an exhausted quota returns THROTTLING_QUOTA_EXCEEDED. strict is false for older
// clients, which do not know that error and are throttled after the request instead.
func (s *Server) chargeMutations(r *request, partitions int, strict bool) error {
	limit, ok := quota.ForClient(s.image(), r.requester, messages.QuotaMutationRate)
	if !ok {
		return nil
	}
	now := s.clock.Now()
	if strict {
		if due := s.quotas.Delay(now, limit); due > 0 {
			r.throttle = max(r.throttle, due)
			return messages.ErrThrottled
		}
	}
	due := s.quotas.Take(now, limit, float64(partitions))
	if !strict {
		r.throttle = max(r.throttle, due)
	}
	return nil
}

// throttledConnectionsMax limits how many connections over the connection rate quota are kept open
// until their throttle time ends. Any further ones are closed immediately.
const throttledConnectionsMax = 1000

// throttleConnection reports whether the address has exceeded its connection creation quota, and if
// so takes ownership of nc. Like Kafka, it keeps the connection open but unserved for the throttle
// time and then closes it, to slow down clients that reconnect immediately.
func (s *Server) throttleConnection(nc net.Conn, host string) bool {
	limit, ok := quota.ForIP(s.image(), host)
	if !ok {
		return false
	}
	pause := s.quotas.TryTake(s.clock.Now(), limit)
	if pause == 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.throttled >= throttledConnectionsMax {
		_ = nc.Close()
		return true
	}
	s.throttled++
	s.wg.Go(func() {
		expired := make(chan struct{})
		cancel := s.clock.AfterFunc(pause, func() { close(expired) })
		select {
		case <-expired:
		case <-s.stopping:
			cancel()
		}
		_ = nc.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.throttled--
	})
	return true
}
