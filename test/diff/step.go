package diff

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// step is one request of the script. By default it is sent in every version that both clusters
// support.
type step struct {
	name string
	// req builds the request for one cluster. The caller sets the version.
	req func(s *side, version int16) kmsg.Request
	// from and to restrict the API versions. A zero to means no upper bound.
	from, to int16
	// body, if set, replaces the encoded request body.
	body func(s *side, version int16) []byte
	// save stores values from the response for later steps.
	save func(s *side, resp kmsg.Response)
	// until, if set, repeats the request until it returns true, or fails at untilTimeout. Use it for
	// asynchronous work such as transaction markers. metadataBarrier already covers metadata
	// changes.
	until func(resp kmsg.Response) bool
	// once sends only the newest common version.
	once bool
	// exact, if set, is the only version sent, even if it is unsupported.
	exact *int16
	// kafkaSilent marks a request that Kafka never responds to, which shortens the wait.
	kafkaSilent bool
}

// runStep sends one version of a step to this cluster.
func (s *side) runStep(st step, version int16) (outcome, error) {
	if err := s.barrier.before(key(st)); err != nil {
		return outcome{}, err
	}
	if st.kafkaSilent && s.name == "Kafka" {
		s.timeout = time.Second
		defer func() { s.timeout = responseTimeout }()
	}
	for deadline := time.Now().Add(untilTimeout); ; time.Sleep(pollInterval) {
		req := st.req(s, version)
		req.SetVersion(version)
		var body []byte
		if st.body != nil {
			body = st.body(s, version)
		}
		o, err := s.call(req, body)
		if err != nil || st.until == nil || o.resp != nil && st.until(o.resp) {
			if st.save != nil && o.resp != nil {
				st.save(s, o.resp)
			}
			return o, err
		}
		if time.Now().After(deadline) {
			return o, fmt.Errorf("%s: %q did not reach the expected state: %v", s.name, st.name, flatten(s, o))
		}
	}
}

func key(s step) int16 { return s.req(newSide("", "", ""), 0).Key() }

func apiName(key int16) string {
	if n := wire.KeyName(key); n != "" {
		return n
	}
	return kmsg.NameForKey(key)
}

// fixed adapts a request that depends on neither the cluster nor the version.
func fixed(f func() kmsg.Request) func(*side, int16) kmsg.Request {
	return func(*side, int16) kmsg.Request { return f() }
}
