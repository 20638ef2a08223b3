//go:build integration

package diff

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"kagami/test/e2e"
	"kagami/test/kafka"
)

// Environment variables that shorten the edit-test cycle: the addresses of an already running
// Kafka 4.4 broker and Kagami node, and a filter for the report.
const (
	kafkaEnv  = "KAGAMI_DIFF_KAFKA"
	kagamiEnv = "KAGAMI_DIFF_NODE"
	onlyEnv   = "KAGAMI_DIFF_ONLY" // report only APIs whose name contains this value
)

// TestResponsesMatchKafka sends all test requests to Kafka and to Kagami. It fails if the
// responses differ in a way that knownDifferences does not list.
func TestResponsesMatchKafka(t *testing.T) {
	checkDifferences(t, runSteps(t, startKafkaAndKagami(t), slices.Concat(script(), shareConsumerSteps())),
		knownDifferences(), true)
}

// startKafkaAndKagami starts both clusters, unless the environment names running ones, and returns
// a connection to each. In every pair in this package, index 0 is Kafka and index 1 is Kagami.
func startKafkaAndKagami(t *testing.T) [2]*side {
	t.Helper()
	prefix := "d" + strconv.FormatInt(time.Now().UnixNano(), 36) + "-"
	kafkaAddr := os.Getenv(kafkaEnv)
	kagamiAddr := os.Getenv(kagamiEnv)
	if kafkaAddr == "" {
		settings := sharedSettings()
		settings["broker.session.timeout.ms"] = "60000" // fencing would change the leader epochs
		kafkaAddr = startKafka(t, settings).Addr(1)
	}
	if kagamiAddr == "" {
		kagamiAddr = e2e.StartNode(t, e2e.NodeOptions{Properties: sharedSettings()}).Bootstrap()
	}
	sides := [2]*side{newKafkaSide(kafkaAddr, prefix), newSide("Kagami", kagamiAddr, prefix)}
	for _, s := range sides {
		t.Cleanup(s.close)
	}
	return sides
}

// startKafka starts a Kafka broker. It shortens the delays for aborting timed-out transactions and
// for appending metadata, because Kagami does both immediately.
func startKafka(t *testing.T, settings map[string]string, listeners ...string) *kafka.Cluster {
	t.Helper()
	settings = maps.Clone(settings)
	settings["transaction.abort.timed.out.transaction.cleanup.interval.ms"] = "200"
	settings["controller.quorum.append.linger.ms"] = "1"
	return kafka.Start(t, kafka.Options{Version: kafka.V44, Properties: settings, Listeners: listeners})
}

// sharedSettings returns the configs that both clusters run with.
func sharedSettings() map[string]string {
	return map[string]string{
		"offsets.topic.num.partitions": "5", "transaction.state.log.num.partitions": "5",
		"log.segment.delete.delay.ms": "500", "group.initial.rebalance.delay.ms": "0",
		// Make Kafka compute a target assignment immediately on every change, as Kagami does.
		"group.consumer.assignment.interval.ms": "0", "group.consumer.assignor.offload.enable": "false",
		"group.share.assignment.interval.ms": "0", "group.share.assignor.offload.enable": "false",
		"share.coordinator.state.topic.num.partitions": "1",
	}
}

func supportedVersions(t *testing.T, s *side) map[int16][2]int16 {
	t.Helper()
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version = 4
	req.ClientSoftwareName = "diff"
	req.ClientSoftwareVersion = "1"
	o, err := s.call(req, nil)
	require.NoError(t, err)
	require.Empty(t, o.failure, s.name)
	out := map[int16][2]int16{}
	for _, k := range o.resp.(*kmsg.ApiVersionsResponse).ApiKeys {
		out[k.ApiKey] = [2]int16{k.MinVersion, k.MaxVersion}
	}
	return out
}

// versionsOf returns the API versions in which to send a step's request. supported holds the
// minimum and maximum version of each API key, for each cluster.
func versionsOf(st step, supported [2]map[int16][2]int16) []int16 {
	if st.exactVersion != nil {
		return []int16{*st.exactVersion}
	}
	k := apiKeyOf(st)
	a, inA := supported[0][k]
	b, inB := supported[1][k]
	if !inA || !inB {
		return nil
	}
	lo := max(a[0], b[0], st.minVersion)
	hi := min(a[1], b[1], requestOf(k).MaxVersion())
	if st.maxVersion > 0 {
		hi = min(hi, st.maxVersion)
	}
	if st.once {
		lo = max(lo, hi)
	}
	var out []int16
	for v := lo; v <= hi; v++ {
		out = append(out, v)
	}
	return out
}

// runSteps sends each step's request to both clusters, in every API version that applies, and
// returns the response fields that differ.
func runSteps(t *testing.T, sides [2]*side, steps []step) (found []difference) {
	t.Helper()
	supported := [2]map[int16][2]int16{supportedVersions(t, sides[0]), supportedVersions(t, sides[1])}
	for _, st := range steps {
		for _, version := range versionsOf(st, supported) {
			began := time.Now()
			responses, err := sendToBoth(sides, st, version)
			require.NoError(t, err, "%s v%d, %s", apiName(apiKeyOf(st)), version, st.name)
			if took := time.Since(began); took > time.Second {
				t.Logf("slow step (%s): %s v%d, %s", took, apiName(apiKeyOf(st)), version, st.name)
			}
			found = append(found, stepDifferences(responses, st, version)...)
		}
	}
	return found
}

func stepDifferences(responses [2]flatResponse, st step, version int16) []difference {
	found := compare(responses[0], responses[1])
	for i := range found {
		found[i].key, found[i].step, found[i].version = apiKeyOf(st), st.name, version
	}
	return found
}

// sendToBoth sends one step's request to both clusters concurrently. It returns each response as a
// map from field paths to normalized values.
func sendToBoth(sides [2]*side, st step, version int16) (responses [2]flatResponse, _ error) {
	var outs [2]outcome
	var g errgroup.Group
	for i, s := range sides {
		g.Go(func() (err error) {
			outs[i], err = s.runStep(st, version)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return responses, err
	}
	for i, s := range sides {
		responses[i] = flatten(s, outs[i])
	}
	return responses, nil
}

// checkDifferences fails the test if a difference in found is not listed in table. With
// requireAllUsed it also fails for required table entries that matched no difference.
func checkDifferences(t *testing.T, found []difference, table []knownDifference, requireAllUsed bool) {
	t.Helper()
	used := make([]bool, len(table))
	type where struct{ name, path, kafka, kagami string }
	var order []where
	steps := map[where][]string{}
	for _, d := range found {
		at := slices.IndexFunc(table, func(k knownDifference) bool { return k.explains(d) })
		if at >= 0 {
			used[at] = true
			continue
		}
		w := where{apiName(d.key), generalizePath(d.path), d.kafka, d.kagami}
		if steps[w] == nil {
			order = append(order, w)
		}
		steps[w] = append(steps[w], fmt.Sprintf("%s v%d", d.step, d.version))
	}
	var text strings.Builder
	for _, w := range order {
		if only := os.Getenv(onlyEnv); only == "" || strings.Contains(w.name, only) {
			fmt.Fprintf(&text, "%s %s: Kafka %s, Kagami %s\n    in %s\n",
				w.name, w.path, w.kafka, w.kagami, joinSteps(steps[w]))
		}
	}
	if text.Len() > 0 {
		t.Errorf("%d unexplained differences:\n%s", len(order), text.String())
	}
	for i, k := range table {
		if requireAllUsed && !used[i] && !k.optional {
			t.Errorf("known difference no longer occurs: %s, step %q, path %q", apiName(k.key), k.step, k.path)
		}
	}
}

var labels = regexp.MustCompile(`^([A-Za-z]+)\[[^\]]*\]`)

// generalizePath turns a path such as Topics[x].ErrorCode into Topics[*].ErrorCode, so that the
// report groups similar differences.
func generalizePath(path string) string { return labels.ReplaceAllString(path, "$1[*]") }

// joinSteps condenses entries of the form "NAME vN" into one "NAME (vFIRST-LAST)" per step name.
func joinSteps(all []string) string {
	var names []string
	span := map[string][2]string{}
	for _, s := range all {
		at := strings.LastIndex(s, " v")
		name := s[:at]
		v := s[at+2:]
		have, seen := span[name]
		if !seen {
			names = append(names, name)
			have[0] = v
		}
		have[1] = v
		span[name] = have
	}
	for i, n := range names {
		if v := span[n]; v[0] == v[1] {
			names[i] = fmt.Sprintf("%s (v%s)", n, v[0])
		} else {
			names[i] = fmt.Sprintf("%s (v%s-%s)", n, v[0], v[1])
		}
	}
	return strings.Join(names, ", ")
}
