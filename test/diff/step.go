package diff

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
	"kagami/test/testkit"
)

// step is one test request, which goes to both Kafka and Kagami. By default it is sent in every
// version that both clusters support.
type step struct {
	name string
	// req builds the request for one cluster. The caller sets the version.
	req func(s *side, version int16) kmsg.Request
	// minVersion and maxVersion restrict the API versions. A maxVersion of 0 means no upper bound.
	minVersion, maxVersion int16
	// body, if set, replaces the encoded request body.
	body func(s *side, version int16) []byte
	// save stores values from the response for later steps.
	save func(s *side, resp kmsg.Response)
	// until is an optional condition on the response. The request is repeated until the condition
	// holds, and the step fails after untilTimeout. Use it to wait for asynchronous work such as
	// transaction markers. It is not needed for metadata changes, which the test always waits for.
	until func(resp kmsg.Response) bool
	// once restricts the step to the newest API version that both clusters support.
	once bool
	// exactVersion, if set, is the only version sent, even if it is unsupported.
	exactVersion *int16
	// kafkaSilent marks a request that Kafka never responds to, so that the test waits only a
	// second for Kafka's response.
	kafkaSilent bool
}

// runStep sends a step's request to this cluster in the given API version, and repeats it until
// st.until, if set, accepts the response.
func (s *side) runStep(st step, version int16) (outcome, error) {
	if err := s.barrier.beforeStep(apiKeyOf(st)); err != nil {
		return outcome{}, err
	}
	if st.kafkaSilent && s.name == "Kafka" {
		s.timeout = time.Second
		defer func() { s.timeout = responseTimeout }()
	}
	var o outcome
	var callErr error
	err := testkit.Poll(context.Background(), func() error {
		req := st.req(s, version)
		req.SetVersion(version)
		var body []byte
		if st.body != nil {
			body = st.body(s, version)
		}
		if o, callErr = s.call(req, body); callErr == nil && st.until != nil && (o.resp == nil || !st.until(o.resp)) {
			return errors.New("unexpected response")
		}
		return nil
	})
	if err != nil {
		return o, fmt.Errorf("%s: %q did not reach the expected state: %v", s.name, st.name, flatten(s, o))
	}
	if st.save != nil && o.resp != nil {
		st.save(s, o.resp)
	}
	return o, callErr
}

func apiKeyOf(s step) int16 { return s.req(newSide("", "", ""), 0).Key() }

func apiName(key int16) string {
	if n := wire.KeyName(key); n != "" {
		return n
	}
	return kmsg.NameForKey(key)
}

// fixedRequest turns f into a step.req function, for a request that depends on neither the cluster
// nor the API version.
func fixedRequest(f func() kmsg.Request) func(*side, int16) kmsg.Request {
	return func(*side, int16) kmsg.Request { return f() }
}
