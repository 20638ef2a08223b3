//go:build kubernetes && integration

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
)

const kubernetesGuide = "how-to/kubernetes.md"

// TestKubernetesGuideRunsAsWritten runs every "sh" block of the guide. `make test-kubernetes` sets it up.
func TestKubernetesGuideRunsAsWritten(t *testing.T) {
	k := newKubernetes(t)
	k.install()
	local := k.startApplication("local", "kagami."+k.namespace+".svc.cluster.local:9094", "local", 4)
	mirrored := k.startApplication("mirrored", "a:9092", "orders", 0)

	stopWatching := k.watchStatus()
	for _, disturb := range []struct {
		name string
		run  func()
	}{
		{"growing the volumes", func() { k.restartsNoPod(func() { k.follow("Grow the volumes") }) }},
		{"password change", func() { k.follow("Change the cluster password") }},
		{"rolling update", func() { k.follow("Update") }},
		{"evictions", k.evictEachPod},
		{"lost volume", func() { k.follow("Replace a lost volume") }},
		{"scaling", k.scale},
		{"drill", func() { k.follow("Run drills") }},
	} {
		began := time.Now()
		disturb.run()
		k.sh("kubectl -n standby exec kagami-1 -- kagami status --wait 2m")
		k.results = append(k.results, fmt.Sprintf("%-20s longest pause: %v", disturb.name, local.longestPauses(began)))
	}
	require.Empty(t, stopWatching(), "planned work must not put the mirror at risk")
	acknowledged := local.stop()
	k.requireRecords("on Kagami", "kagami-0 -- kagami topic consume local", acknowledged)

	k.sh(`kubectl -n standby delete pvc data-kagami-0 data-kagami-1 --wait=false
		kubectl -n standby delete pod kagami-0 kagami-1 --wait=false`)
	k.follow("Rebuild the cluster")
	k.requireRecords("after the rebuild", "kagami-0 -- kagami topic consume local", acknowledged)

	// Mirroring is asynchronous, so only the records that Kagami has had time to copy must survive A.
	acknowledged = mirrored.stop()
	k.sh(`until kubectl -n standby exec kagami-1 -- kagami verify; do sleep 1; done
		kubectl -n standby delete pod a --grace-period=0 --force`)
	k.follow("Fail over")
	k.requireRecords("on C", "tools -- kagami topic consume orders -b c:9092", acknowledged)
	moved := k.startApplication("moved", "c:9092", "orders", 0)
	require.NoError(t, clock.Wall{}.Sleep(t.Context(), time.Minute)) // what has moved must also stay so
	require.Contains(t, k.sh("kubectl -n standby exec kagami-2 -- kagami status || true"), "You have no standby")
	acknowledged = moved.stop()
	k.requireRecords("written on C", "tools -- kagami topic consume orders -b c:9092", acknowledged)
	require.Equal(t, len(readSteps(t, kubernetesGuide)), k.followed, "the test must run every step of the guide")
}

func (k *kubernetes) install() {
	steps := readSteps(k.t, kubernetesGuide, "Install")
	k.run(steps[0])
	k.t.Cleanup(k.deleteNamespace) // only now, because the step fails if the namespace is someone else's
	k.startKafka()
	k.run(steps[1:4]...)
	if k.own {
		k.requireSpread()
	}
	k.run(steps[4:]...)
	k.followed += len(steps)
	if k.own {
		k.validateOptionalResources()
	}

	// Nothing below may depend on the first password of the super user.
	k.sh("echo ADMIN_PASSWORD | kubectl -n standby exec -i kagami-0 -- kagami user update admin")
	commands := readSteps(k.t, kubernetesGuide, "Run commands")
	commands[1].commands = "{\n" + strings.TrimSpace(commands[1].commands) + ` &
		} > forwarded
		trap 'kill $!' EXIT
		until grep Forwarding forwarded; do sleep 0.2; done
		curl -sSf --cacert ca.pem -u "admin:$(head -1 forwarded)" https://localhost:9644/ | grep -i '<title>'`
	k.run(commands...)
	k.followed += len(commands)
	k.follow("Admit clients")
	k.sh(
		`kubectl -n standby exec -i kagami-0 -- kagami status -b kagami.standby.svc.cluster.local:9094 --command-config /dev/stdin < piped.properties
		kubectl -n standby exec kagami-0 -- kagami topic create local -p 6
		kubectl -n standby exec kagami-0 -- kagami acl add --allow-principal User:shop --operation All --resource-pattern-type prefixed \
			--topic local --group local --transactional-id local`,
	)
}

// requireSpread installs the chart without the values for a trial, on the cluster's only host.
func (k *kubernetes) requireSpread() {
	k.sh(
		`helm install spread deploy/helm/kagami -n standby -f values.yaml --set resources.requests.cpu=10m --set mirrors=null
		until [ "$(kubectl -n standby get pods -l app.kubernetes.io/instance=spread -o json | grep -c "match pod anti-affinity rules")" = 2 ]; do sleep 1; done
		helm uninstall spread -n standby`,
	)
}

// validateOptionalResources has the API server check the resources whose controllers do not run here.
func (k *kubernetes) validateOptionalResources() {
	for module, files := range map[string]string{
		"github.com/cert-manager/cert-manager@v1.21.3":               "deploy/crds/cert-manager.io_{certificates,issuers}.yaml",
		"github.com/prometheus-operator/prometheus-operator@v0.92.1": "example/prometheus-operator-crd/monitoring.coreos.com_{podmonitors,prometheusrules}.yaml",
	} {
		k.sh(fmt.Sprintf("for file in %s/%s; do kubectl apply --server-side -f $file; "+
			"kubectl wait --for=condition=Established -f $file; done", k.downloadModule(module), files))
	}
	for _, values := range []string{
		"tls.enabled=false", "external.type=ClusterIP",
		"external.domain=example.com,tls.certManager.issuerRef.name=corporate",
	} {
		created := k.sh(`helm template optional deploy/helm/kagami -n standby -f values.yaml --set ` + values + ` \
			--set tls.serverSecretName=,tls.certManager.enabled=true,monitoring.podMonitor=true,monitoring.alerts=true,external.enabled=true \
			--set serviceAccountName=default,commonLabels.team=platform | kubectl -n standby create --dry-run=server --validate=strict -f -`)
		for _, kind := range []string{
			"certificate.cert-manager.io", "podmonitor", "prometheusrule", "service/optional-kagami-2",
		} {
			require.Contains(k.t, created, kind)
		}
	}
}

// evictEachPod evicts the pods as fast as the disruption budget allows, as an upgrade of the hosts does.
func (k *kubernetes) evictEachPod() {
	k.sh(`namespace=standby
		for pod in kagami-0 kagami-1 kagami-2; do
			until echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$pod'"}}' |
				kubectl create --raw /api/v1/namespaces/$namespace/pods/$pod/eviction -f - 2> /dev/null; do sleep 2; done
		done
		kubectl -n standby wait --for=condition=Ready=false pod/kagami-2
		kubectl -n standby rollout status statefulset/kagami`)
}

func (k *kubernetes) scale() {
	steps := readSteps(k.t, kubernetesGuide, "Scale")
	refused := func(values, reason string) step {
		return step{"! helm upgrade kagami deploy/helm/kagami -n standby --reuse-values --set " + values, reason}
	}
	k.restartsNoPod(func() {
		k.run(steps[0], refused("replicas=3,podLabels.a=b", "an upgrade of its own"),
			refused("storage.size=1Ti", "Grow the volumes"), steps[1])
	})
	k.followed += len(steps)
}

func (k *kubernetes) restartsNoPod(f func()) {
	const pods = `kubectl -n standby rollout status statefulset/kagami > /dev/null
		kubectl -n standby get pod kagami-0 kagami-1 kagami-2 -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'`
	before := k.sh(pods)
	f()
	require.Equal(k.t, before, k.sh(pods))
}

// watchStatus repeats kagami status as a client outside the nodes' pods. stop returns the outputs that name a risk or
// an error.
func (k *kubernetes) watchStatus() (stop func() []string) {
	ctx, cancel := context.WithCancel(k.t.Context())
	var watching sync.WaitGroup
	var alarms []string
	watching.Go(func() {
		for (clock.Wall{}).Sleep(ctx, 3*time.Second) == nil {
			output, err := k.try(ctx,
				"kubectl -n standby exec tools -- kagami status -b kagami.standby.svc.cluster.local:9094")
			if err != nil && ctx.Err() == nil && !strings.Contains(output, "is catching up") {
				k.t.Logf("status at %s: %s", time.Now().Format(time.TimeOnly), output)
				alarms = append(alarms, output)
			}
		}
	})
	stop = func() []string {
		cancel()
		watching.Wait()
		return alarms
	}
	k.t.Cleanup(func() { stop() })
	return stop
}

// requireRecords requires that a command, which is given as the arguments of kubectl exec, prints each key exactly
// once.
func (k *kubernetes) requireRecords(where, command string, keys []string) {
	count := map[string]int{}
	output, err := k.try(k.t.Context(),
		"set -o pipefail; kubectl -n standby exec "+command+` --json | grep -o '"key":"[^"]*"' | cut -d'"' -f4`)
	require.NoError(k.t, err, output)
	for key := range strings.FieldsSeq(output) {
		count[key]++
	}
	require.NotEmpty(k.t, keys)
	require.Empty(k.t, slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return count[key] == 1 }),
		"lost or repeated %s", where)
	k.results = append(k.results, fmt.Sprintf("%d acknowledged records %s, none lost", len(keys), where))
}

// application is a pod that runs test/kafka/java/Steady.java as the user shop.
type application struct {
	*kubernetes
	pod string
}

// applicationStep is a line of its output.
type applicationStep struct {
	job, key string
	took     time.Duration
	at       time.Time
}

func (k *kubernetes) startApplication(pod, bootstrap, topic string, transactionalIDs int) application {
	k.createPod(pod, nil, javaContainer(k.kafkaImage, "application", "Steady", bootstrap, "/fixture/shop.properties",
		topic, strconv.Itoa(transactionalIDs)))
	k.sh(fmt.Sprintf("until kubectl -n standby logs %s | grep -m1 '^@ consume'; do sleep 1; done", pod))
	return application{k, pod}
}

// steps returns what the application has done so far. It must still be running.
func (a application) steps() (steps []applicationStep) {
	output, err := a.try(a.t.Context(), "kubectl -n standby logs "+a.pod)
	require.NoError(a.t, err, output)
	var errorLines []string
	for line := range strings.Lines(output) {
		var s applicationStep
		var took, at int64
		if _, err := fmt.Sscanf(line, "@ %s %s %d %d", &s.job, &s.key, &took, &at); err != nil {
			errorLines = append(errorLines, line)
			continue
		}
		s.took = time.Duration(took) * time.Millisecond
		s.at = time.UnixMilli(at)
		steps = append(steps, s)
	}
	require.Equal(a.t, "Running", a.sh("kubectl -n standby get pod "+a.pod+" -o 'jsonpath={.status.phase}'"),
		errorLines[max(0, len(errorLines)-40):])
	return steps
}

// longestPauses returns the longest step of each job since a time. Every job must have made one.
func (a application) longestPauses(since time.Time) map[string]time.Duration {
	longest := map[string]time.Duration{}
	for _, s := range a.steps() {
		if s.at.After(since) {
			longest[s.job] = max(longest[s.job], s.took)
		}
		if s.at.After(since) && s.took > 3*time.Second {
			a.t.Logf("%s paused for %s until %s", s.job, s.took, s.at.Format(time.TimeOnly))
		}
	}
	require.Len(a.t, longest, 3)
	return longest
}

// stop ends the application, and returns the keys that it had seen acknowledged shortly before.
func (a application) stop() (keys []string) {
	for _, s := range a.steps() {
		if s.job != "consume" {
			keys = append(keys, s.key)
		}
	}
	a.sh("kubectl -n standby delete pod --grace-period=1 " + a.pod)
	return keys
}
