package diff

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	barrierTopic  = "metadata-barrier"
	barrierConfig = "retention.ms"
)

// metadataWrites are the APIs that can append to Kafka's metadata log. FindCoordinator
// does so when it creates an internal topic.
var metadataWrites = []kmsg.Key{
	kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.AlterConfigs, kmsg.IncrementalAlterConfigs,
	kmsg.AlterClientQuotas, kmsg.CreateACLs, kmsg.DeleteACLs, kmsg.AlterUserSCRAMCredentials, kmsg.UpdateFeatures,
	kmsg.ElectLeaders, kmsg.AlterPartitionAssignments, kmsg.UnregisterBroker, kmsg.FindCoordinator,
}

// metadataBarrier makes a test wait until Kafka's broker has applied earlier metadata changes. That
// is needed because Kafka's controller acknowledges a change before the broker has applied it.
// Kagami must apply a change before it responds, so the test does not wait for Kagami.
type metadataBarrier struct {
	admin  *side // super user's connection to Kafka, which wait uses to set and read a topic config
	dirty  bool  // set after a metadata change, until Kafka's broker is known to have applied it
	marker int64 // last value that wait wrote to the retention.ms config of barrierTopic
}

func newKafkaSide(addr, prefix string) *side {
	s := newSide("Kafka", addr, prefix)
	s.barrier = &metadataBarrier{admin: newSide("Kafka", addr, ""), marker: time.Now().UnixMilli()}
	return s
}

// beforeStep waits for Kafka's broker to apply pending metadata changes before a request with the
// given API key is sent. It does not wait before another metadata change, because the controller
// handles those in order.
func (b *metadataBarrier) beforeStep(key int16) error {
	switch {
	case b == nil:
	case slices.Contains(metadataWrites, kmsg.Key(key)):
		b.dirty = true
	case b.dirty:
		return b.wait()
	}
	return nil
}

// wait returns once Kafka's broker has applied all earlier metadata changes and loaded its
// coordinators. It sets a topic config to a new marker value and polls until the broker reports
// that value.
//
// One marker is not enough, because the broker updates its metadata cache before it passes the same
// records to its replicas, coordinators and authorizer. So wait sets a second marker. The broker
// applies that one in a later metadata update, which proves that the first update is complete.
func (b *metadataBarrier) wait() error {
	if b == nil {
		return nil
	}
	defer b.admin.close() // reconnect on the next call, because a test may restart the broker
	steps := []step{{
		name: "create the topic", exactVersion: new(int16(7)),
		req: fixedRequest(func() kmsg.Request { return createTopicsRequest(newTopic(barrierTopic, 1, 1)) }),
	}}
	for range 2 {
		b.marker++
		value := strconv.FormatInt(b.marker, 10)
		steps = append(steps, step{
			name: "write the marker", exactVersion: new(int16(1)),
			req: fixedRequest(func() kmsg.Request {
				return alterConfigsRequest(kmsg.ConfigResourceTypeTopic, barrierTopic, configChange{
					barrierConfig, kmsg.IncrementalAlterConfigOpSet, &value,
				})
			}),
		}, step{
			name: "read the marker", exactVersion: new(int16(4)),
			req: fixedRequest(func() kmsg.Request {
				return describeConfigsRequest(kmsg.ConfigResourceTypeTopic, barrierTopic, barrierConfig)
			}),
			until: func(resp kmsg.Response) bool {
				configs := resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs
				return len(configs) == 1 && *configs[0].Value == value
			},
		})
	}
	for _, st := range append(steps, awaitCoordinatorsSteps()...) {
		if _, err := b.admin.runStep(st, *st.exactVersion); err != nil {
			return fmt.Errorf("metadata barrier: %w", err)
		}
	}
	b.dirty = false
	return nil
}

// awaitCoordinatorsSteps returns steps that poll ListGroups and ListTransactions until the group
// and transaction coordinators have finished loading.
func awaitCoordinatorsSteps() []step {
	loading := kerr.CoordinatorLoadInProgress.Code
	return []step{{
		name: "load group coordinators", exactVersion: new(int16(0)), req: listGroups(nil, nil),
		until: func(resp kmsg.Response) bool { return resp.(*kmsg.ListGroupsResponse).ErrorCode != loading },
	}, {
		name: "load transaction coordinators", exactVersion: new(int16(0)),
		req:   fixedRequest(func() kmsg.Request { return kmsg.NewPtrListTransactionsRequest() }),
		until: func(resp kmsg.Response) bool { return resp.(*kmsg.ListTransactionsResponse).ErrorCode != loading },
	}}
}
