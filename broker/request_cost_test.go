package broker

import (
	"context"
	"fmt"
	"net"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/sample"
)

// walkRequest calls visit for every settable value in the request v, parents first.
func walkRequest(v reflect.Value, path string, visit func(v reflect.Value, path string)) {
	visit(v, path)
	switch {
	case v.Type() == reflect.TypeFor[kmsg.Tags]():
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			if name := v.Type().Field(i).Name; path != "" || name != "Version" {
				walkRequest(v.Field(i), path+"."+name, visit)
			}
		}
	case v.Kind() == reflect.Pointer && !v.IsNil():
		walkRequest(v.Elem(), path, visit)
	case v.Kind() == reflect.Slice && v.Type().Elem().Size() > 1:
		for i := range v.Len() {
			walkRequest(v.Index(i), path+"[]", visit)
		}
	}
}

// filledRequest returns a request in which no field has its default, and arrays have n elements.
func filledRequest(a *api, version int16, n int) kmsg.Request {
	req := a.newRequest(version)
	walkRequest(reflect.ValueOf(req).Elem(), "", func(v reflect.Value, _ string) {
		switch v.Kind() {
		case reflect.Struct:
		case reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		case reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), n, n))
		case reflect.String:
			v.SetString("t")
		default:
			changeFixed(v)
		}
	})
	return req
}

// The scanner must read every request exactly as the decoder does. It would otherwise reject valid
// requests, or miss the length of an array.
func TestLayoutMatchesEveryRequestVersion(t *testing.T) {
	for _, a := range (Config{UnstableVersions: true}).servedAPIs() {
		for version := a.min; version <= a.max; version++ {
			for _, req := range []kmsg.Request{
				a.newRequest(version), filledRequest(&a, version, 1), filledRequest(&a, version, 3),
			} {
				body := req.AppendTo(nil)
				s := scanRequest(&a, version, "", body)
				require.True(t, s.r.Ok() && len(s.r.Src) == 0, "%s version %d: %d bytes are left",
					a.name, version, len(s.r.Src))

				decoded := a.newRequest(version)
				elements := 0
				require.NoError(t, decoded.ReadFrom(body))
				walkRequest(reflect.ValueOf(decoded).Elem(), "", func(v reflect.Value, _ string) {
					if v.Kind() == reflect.Slice && v.Type().Elem().Size() > 1 {
						elements += v.Len()
					}
				})
				require.GreaterOrEqual(t, s.cost, int64(elements*itemCost), "%s version %d", a.name, version)
			}
		}
	}
}

// hostileRequests derives requests from an API's type, each of which inflates one field to about n
// elements: an array, with repeated or distinct elements and alone or beside a long string, a string,
// or the tagged fields of a struct.
func hostileRequests(a *api, version int16, n int) map[string]kmsg.Request {
	out := map[string]kmsg.Request{}
	derive := func(name string, changes map[string]func(reflect.Value)) {
		req := filledRequest(a, version, 1)
		values := map[string]reflect.Value{}
		walkRequest(reflect.ValueOf(req).Elem(), "", func(v reflect.Value, path string) { values[path] = v })
		for path, change := range changes {
			change(values[path])
		}
		out[name] = req
	}
	lengthen := func(v reflect.Value) { v.SetString(strings.Repeat("\x00", min(16*n, 30_000))) }
	repeat := func(v reflect.Value) {
		for v.Len() < n {
			v.Set(reflect.AppendSlice(v, v))
		}
	}
	var arrays, texts []string
	walkRequest(reflect.ValueOf(filledRequest(a, version, 1)).Elem(), "", func(v reflect.Value, path string) {
		switch {
		case v.Type() == reflect.TypeFor[kmsg.Tags]():
			derive("tags in "+path, map[string]func(reflect.Value){path: func(v reflect.Value) {
				for i := range n {
					v.Addr().Interface().(*kmsg.Tags).Set(uint32(100+i), nil)
				}
			}})
		case v.Kind() == reflect.String:
			texts = append(texts, path)
			derive("long "+path, map[string]func(reflect.Value){path: lengthen})
		case v.Kind() == reflect.Slice:
			arrays = append(arrays, path)
		}
	})
	for _, array := range arrays {
		derive("repeated "+array, map[string]func(reflect.Value){array: repeat})
		derive("distinct "+array, map[string]func(reflect.Value){array: func(v reflect.Value) {
			repeat(v)
			makeDistinct(v)
		}})
		for _, text := range texts {
			if parent := text[:strings.LastIndex(text, ".")+1]; strings.HasPrefix(array, parent) &&
				!strings.HasPrefix(text, array) {
				derive("repeated "+array+" with long "+text,
					map[string]func(reflect.Value){array: repeat, text: lengthen})
			}
		}
	}
	return out
}

// makeDistinct numbers the strings and 32-bit integers of an array's elements, and adds a tag to each.
func makeDistinct(array reflect.Value) {
	for i := range array.Len() {
		walkRequest(array.Index(i), "element", func(v reflect.Value, path string) {
			switch {
			case strings.Contains(path, "[]"): // the elements share their inner arrays
			case v.Type() == reflect.TypeFor[kmsg.Tags]():
				v.Addr().Interface().(*kmsg.Tags).Set(100, nil)
			case v.Kind() == reflect.Pointer:
				v.Set(reflect.New(v.Type().Elem()))
			case v.Kind() == reflect.String:
				v.SetString("n" + strconv.Itoa(i))
			case v.Kind() == reflect.Int32:
				v.SetInt(int64(i))
			}
		})
	}
}

// allocatedBytes is exact, because ReadMemStats flushes the allocator's per-processor caches. Package
// runtime/metrics does not, so it reports earlier allocations whenever a collection flushes them.
func allocatedBytes() int {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.TotalAlloc)
}

// discardConn is a socket that accepts all writes.
type discardConn struct{ net.Conn }

func (discardConn) Write(b []byte) (int, error) { return len(b), nil }

// refusingController stands in for the controller, whose limits have their own tests.
type refusingController struct{}

func (refusingController) Submit(context.Context, messages.Requester, messages.Command) messages.Outcome {
	return messages.Outcome{Err: messages.ErrPolicyViolation}
}

// Serving a request must allocate no more than a small multiple of its cost, so that the limit on the
// cost limits memory and rules out quadratic work. The multiple allows for garbage, such as that of
// growing slices.
func TestHostileRequestsAllocateInProportionToTheirCost(t *testing.T) {
	const elements, multiple, slack = 512, 8, 1 << 20
	guest, err := NewGuest([]Listener{{Name: "GUEST", Protocol: ProtocolPlaintext}}, fakeGuestLogs{}, nil,
		fuzzServer(t).clock, zap.NewNop())
	require.NoError(t, err)
	guest.cfg.FetchWaitMax = 0
	for _, a := range apis() {
		for _, version := range sample.Values(slices.Compact([]int16{a.max, a.min})) {
			for name, req := range hostileRequests(&a, version, elements) {
				body := encodeRequest(req, 1, "hostile")[12:]
				clientID, rest, err := splitHeader(body, req.IsFlexible())
				require.NoError(t, err)
				cost, err := requestCost(&a, version, clientID, rest)
				require.NoError(t, err)
				server := fuzzServer(t)
				server.deps.Controller = refusingController{}
				for _, s := range []*Server{server, guest} {
					socket, _ := net.Pipe()
					c := newConn(s, &listener{Listener: Listener{Name: "PLAINTEXT"}}, discardConn{socket}, "test", 1)
					close(c.disconnected)
					before := allocatedBytes()
					err := c.serveRequest(t.Context(), frame{
						key: a.key, version: version, body: body, budgets: s.shared,
					})
					allocated := allocatedBytes() - before
					require.NotErrorIs(t, err, errHandlerPanic, "%s version %d, %s", a.name, version, name)
					if allocated > multiple*cost+slack {
						t.Errorf("%s version %d, %s: allocated %d bytes at a cost of %d",
							a.name, version, name, allocated, cost)
					}
				}
			}
		}
	}
}

func TestEveryAPIHasAnErrorResponseForOversizedRequests(t *testing.T) {
	for _, a := range apis() {
		for version := a.min; version <= a.max; version++ {
			resp := a.newRequest(version).ResponseKind()
			failed := false
			require.NoError(t, resp.ReadFrom(tooLargeResponse(a.newRequest(version), errRequestTooLarge).AppendTo(nil)))
			walkRequest(reflect.ValueOf(resp).Elem(), "", func(v reflect.Value, path string) {
				failed = failed || (strings.HasSuffix(path, ".ErrorCode") && v.Int() == int64(kerr.InvalidRequest.Code))
			})
			require.True(t, failed, "%s version %d", a.name, version)
		}
	}
}

func TestOversizedRequestsAreRejectedBeforeDecoding(t *testing.T) {
	keys := kmsg.NewPtrFindCoordinatorRequest()
	keys.Version = 4
	keys.CoordinatorKeys = make([]string, 1<<20)
	tags := fetchRequest(12)
	for i := range requestCostMax/itemCost + 1 {
		tags.UnknownTags.Set(uint32(100+i), nil)
	}
	commit := kmsg.NewPtrOffsetCommitRequest() // each offset's record would repeat the group ID
	commit.Version = 8
	commit.Group = strings.Repeat("g", 30_000)
	commit.Topics = []kmsg.OffsetCommitRequestTopic{{
		Topic: "t", Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 10_000),
	}}

	w := newFakeNode(t)
	call := func(req kmsg.Request) kmsg.Response {
		c := w.dial()
		encoded := encodeRequest(req, 1, "hostile")
		before := allocatedBytes()
		_, err := c.Write(encoded)
		require.NoError(t, err)
		resp := c.receive(req, 1)
		c.requireClosed()
		require.Less(t, allocatedBytes()-before, 3*len(encoded)+1<<20)
		return resp
	}
	coordinator := call(keys).(*kmsg.FindCoordinatorResponse).Coordinators[0]
	require.Equal(t, kerr.InvalidRequest.Code, coordinator.ErrorCode)
	require.Contains(t, *coordinator.ErrorMessage, "split it")
	require.Equal(t, kerr.InvalidRequest.Code, call(tags).(*kmsg.FetchResponse).ErrorCode)
	require.Equal(t, kerr.InvalidRequest.Code,
		call(commit).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
}

func TestLargeLegitimateRequestsAreWithinTheLimit(t *testing.T) {
	const partitions, topics = 50_000, 20_000
	fetch := fetchRequest(12)
	produce := produceRequest(9, 1, "t", messages.TopicID{}, 0, nil)
	commit := kmsg.NewPtrOffsetCommitRequest()
	configs := kmsg.NewPtrDescribeConfigsRequest()
	stop := wire.NewPtrStopMirrorTopicsRequest()
	commit.Version, commit.Group, commit.MemberID, configs.Version = 8, strings.Repeat("g", 100),
		strings.Repeat("m", 150), 4
	for i := range partitions { // one partition per topic is the most expensive arrangement
		name := fmt.Sprintf("%060d", i)
		fetch.Topics = append(fetch.Topics, kmsg.FetchRequestTopic{
			Topic: name, Partitions: []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()},
		})
		produce.Topics = append(produce.Topics, kmsg.ProduceRequestTopic{
			Topic: name, Partitions: make([]kmsg.ProduceRequestTopicPartition, 1),
		})
		commit.Topics = append(commit.Topics, kmsg.OffsetCommitRequestTopic{
			Topic: name, Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1),
		})
		stop.Topics = append(stop.Topics, wire.StopMirrorTopicsRequestTopicData{TopicName: name})
		if i < topics {
			configs.Resources = append(configs.Resources, kmsg.DescribeConfigsRequestResource{ResourceName: name})
		}
	}
	for _, req := range []kmsg.Request{fetch, produce, commit, configs, stop} {
		_, err := requestCost(&api{key: req.Key()}, req.GetVersion(), strings.Repeat("c", 100), req.AppendTo(nil))
		require.NoError(t, err, "%T", req)
	}
}
