//go:build kubernetes && integration

package e2e

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/nodetest"
)

// kubernetesStepTimeout is enough for three pods to restart one after the other on a slow cluster.
const kubernetesStepTimeout = 10 * time.Minute

// kubernetes runs shell commands against a Kubernetes cluster. It replaces the guide's namespace, standby, with a new
// one.
type kubernetes struct {
	t *testing.T
	// own says that the cluster was started for this test. Otherwise nothing outside the namespace may be touched.
	own                          bool
	namespace, image, kafkaImage string
	dir                          string // the working directory
	replace                      []string
	followed                     int      // how many steps of the guide have run
	results                      []string // printed at the end
}

func newKubernetes(t *testing.T) *kubernetes {
	t.Helper()
	kafka.RequireJava(t)
	k := &kubernetes{
		t: t, own: os.Getenv("KAGAMI_KUBE_RUN") != "", dir: t.TempDir(),
		namespace:  "kagami-test-" + strings.ToLower(rand.Text()[:6]),
		image:      os.Getenv("KAGAMI_KUBE_IMAGE"),
		kafkaImage: cmp.Or(os.Getenv("KAGAMI_KUBE_KAFKA_IMAGE"), "apache/kafka:"+string(kafka.Latest)),
	}
	require.True(t, k.own || k.image != "", "run make test-kubernetes")
	repository, err := filepath.Abs("../..")
	require.NoError(t, err)
	require.NoError(t, os.Symlink(filepath.Join(repository, "deploy"), filepath.Join(k.dir, "deploy")))
	jars, err := kafka.ClassPath(t.Context(), kafka.Latest)
	require.NoError(t, err)
	k.sh(fmt.Sprintf("mkdir fixture; javac --release 17 -proc:none -cp %s -d fixture %s/test/kafka/java/Steady.java",
		jars, repository))
	updated := k.image + ",podAnnotations.updated=yes" // there is only one image
	if k.own {
		k.image = "kagami.test/kagami:v1"
		updated = "kagami.test/kagami:v2"
		k.kafkaImage = "kagami.test/kafka:v1"
		k.importImages(repository, jars)
	}
	k.replace = []string{
		"-n standby", "-n " + k.namespace, ".standby.svc", "." + k.namespace + ".svc", "namespace standby",
		"namespace " + k.namespace, "=standby", "=" + k.namespace,
		"registry.example.com/kagami:v0.1.0", k.image, "registry.example.com/kagami:v0.1.1", updated, "24h", "4m",
	}
	t.Cleanup(func() { t.Log("Results:\n" + strings.Join(k.results, "\n")) })
	return k
}

// importImages adds the files of `make image` as an image, and this machine's Java with Kafka in the layout of the
// image apache/kafka.
func (k *kubernetes) importImages(repository, jars string) {
	k.sh(fmt.Sprintf(`set -o pipefail
		add() { %[1]s/test/kubernetes/oci-archive "$@" | ctr -n k8s.io images import -; }
		cp -a %[1]s/bin/image/root kagami-root
		install -d -o 65532 -g 65532 kagami-root/var/lib/kagami
		add kagami-root '{"Entrypoint": ["kagami"], "Cmd": ["server"], "User": "65532:65532", "Env": ["PATH=/usr/local/bin"],
			"WorkingDir": "/var/lib/kagami", "Volumes": {"/var/lib/kagami": {}}}' kagami.test/kagami:v1 kagami.test/kagami:v2

		home=$(dirname "$(dirname "$(readlink -f "$(command -v java)")")")
		mkdir -p kafka-root/{tmp,opt/java,opt/kafka/libs}
		tar -C "$home" -ch --exclude=src.zip --ignore-failed-read bin conf lib | tar -C kafka-root/opt/java -x
		ldd "$home"/bin/java "$home"/lib/{server/libjvm,libnet,libnio,libzip,libjimage}.so | grep -o '[[:space:]]/[^ ]*' | grep -v "$home" | sort -u | xargs cp -L --parents -t kafka-root
		cp %[2]s kafka-root/opt/kafka/libs
		add kafka-root '{"Env": ["PATH=/opt/java/bin"]}' kagami.test/kafka:v1
		rm -r kagami-root kafka-root`, repository, strings.ReplaceAll(jars, ":", " ")))
}

// try runs commands in bash, with "y" as their input, until one fails.
func (k *kubernetes) try(ctx context.Context, commands string) (output string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, kubernetesStepTimeout)
	defer cancel()
	args := []string{"bash", "-ec", strings.NewReplacer(k.replace...).Replace(commands)}
	if k.own {
		args = slices.Insert(args, 0, os.Getenv("KAGAMI_KUBE_RUN"))
	}
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = k.dir
	cmd.Stdin = strings.NewReader("y\n")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	text, err := cmd.CombinedOutput()
	return string(text), err
}

// sh runs commands that must succeed, and returns their output.
func (k *kubernetes) sh(commands string) string {
	k.t.Helper()
	began := time.Now()
	output, err := k.try(k.t.Context(), commands)
	k.t.Logf("%s, %s\n$ %.1500s\n%s",
		began.Format(time.TimeOnly), time.Since(began).Round(time.Second), strings.TrimSpace(commands), output)
	require.NoError(k.t, err)
	return output
}

// run runs steps in one shell, and checks their documented output.
func (k *kubernetes) run(steps ...step) {
	k.t.Helper()
	var all step
	for _, s := range steps {
		// A command that is not the last of a list does not end the shell if it fails.
		all.commands += "{\n" + s.commands + "\n} <<< y; [ $? = 0 ]\n"
		all.output += s.output + "\n"
	}
	shell{replace: k.replace}.requireOutput(k.t, all, k.sh(all.commands))
}

// follow runs a section of the guide.
func (k *kubernetes) follow(heading string) {
	k.t.Helper()
	steps := readSteps(k.t, kubernetesGuide, heading)
	k.run(steps...)
	k.followed += len(steps)
}

func (k *kubernetes) deleteNamespace() {
	ctx := context.WithoutCancel(k.t.Context())
	if k.t.Failed() {
		output, _ := k.try(
			ctx,
			`kubectl -n standby get pods,pvc,jobs; kubectl -n standby logs -l app.kubernetes.io/instance=kagami --prefix --all-containers --tail=200 | grep -v '"info"' | tail -40`,
		)
		k.t.Log(output)
	}
	if !k.own {
		output, err := k.try(ctx, "kubectl delete namespace standby")
		require.NoError(k.t, err, output)
	}
}

func (k *kubernetes) downloadModule(module string) (dir string) {
	cmd := exec.CommandContext(k.t.Context(), "go", "mod", "download", "-json", module)
	cmd.Dir = k.dir // outside this module, whose go.sum must not change
	output, err := cmd.Output()
	require.NoError(k.t, err, string(output))
	var downloaded struct{ Dir string }
	require.NoError(k.t, json.Unmarshal(output, &downloaded))
	return downloaded.Dir
}

func (k *kubernetes) write(name, text string) {
	nodetest.WriteFile(k.t, filepath.Join(k.dir, name), text)
}

type manifest = map[string]any

func javaContainer(image, name string, args ...string) manifest {
	return manifest{"name": name, "image": image, "command": append([]string{
		"java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", "/opt/kafka/libs/*:/fixture",
	}, args...)}
}

// createPod starts a pod with a DNS name of its own, the test's files in /fixture, and an empty directory /data. first
// may be nil.
func (k *kubernetes) createPod(name string, first, container manifest) {
	mounts := []manifest{{"name": "fixture", "mountPath": "/fixture"}, {"name": "data", "mountPath": "/data"}}
	spec := manifest{
		"restartPolicy": "Never", "enableServiceLinks": false, "automountServiceAccountToken": false,
		"containers": []manifest{container},
		"volumes": []manifest{
			{"name": "fixture", "secret": manifest{"secretName": "fixture"}}, {"name": "data", "emptyDir": manifest{}},
		},
	}
	container["volumeMounts"] = mounts
	if first != nil {
		first["volumeMounts"], spec["initContainers"] = mounts, []manifest{first}
	}
	metadata := manifest{"name": name, "labels": manifest{"app": name}}
	text, err := json.Marshal(manifest{"apiVersion": "v1", "kind": "List", "items": []manifest{
		{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec},
		{
			"apiVersion": "v1", "kind": "Service", "metadata": metadata,
			"spec": manifest{"clusterIP": "None", "publishNotReadyAddresses": true, "selector": metadata["labels"]},
		},
	}})
	require.NoError(k.t, err)
	k.write(name+".json", string(text))
	k.sh("kubectl -n standby create -f " + name + ".json")
}

// writeFixture writes the files that the guide assumes, and those of the test's own pods.
func (k *kubernetes) writeFixture() {
	files := readProperties(k.t, "how-to/kafka-standby.md")
	trusting := func(text, ca string) string {
		return strings.NewReplacer("=/etc/kagami/kafka-ca.pem", "="+ca, "=kafka-ca.pem", "="+ca).Replace(text)
	}
	const mounted = "/etc/kagami/secrets/kafka/kafka-ca.pem"
	admin := strings.ReplaceAll(files[1], "kagami-admin", "admin")
	k.write("a.properties", trusting(files[2], mounted))
	k.write("c.properties", trusting(files[3], mounted))
	k.write("piped.properties", trusting(admin, mounted))
	k.write("fixture/admin.properties", trusting(admin, "/fixture/kafka-ca.pem"))
	k.write("fixture/shop.properties",
		strings.NewReplacer(`"admin"`, `"shop"`, "ADMIN_", "SHOP_").Replace(trusting(admin, "/fixture/kafka-ca.pem")))
	for _, name := range []string{"a", "c"} {
		properties := standbyGuideBrokerSettings("/fixture", strings.ToUpper(name)+"_BROKER_PASSWORD")
		maps.Copy(properties, settings(
			"node.id=1", "process.roles=broker,controller", "log.dirs=/data/kafka",
			"controller.listener.names=CONTROLLER", "controller.quorum.voters=1@"+name+":9093",
			"listeners=INTERNAL://:9091,CLIENT://:9092,CONTROLLER://:9093",
			fmt.Sprintf("advertised.listeners=INTERNAL://%s:9091,CLIENT://%[1]s:9092", name),
			"offsets.topic.replication.factor=1", "transaction.state.log.replication.factor=1",
			"transaction.state.log.min.isr=1",
		))
		var text strings.Builder
		for key, value := range properties {
			fmt.Fprintf(&text, "%s=%s\n", key, value)
		}
		k.write("fixture/"+name+".properties", text.String())
	}
	k.sh(
		`certificate() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 "$@" 2> /dev/null; }
		issue() { certificate -CA ca.pem -CAkey ca.key -subj /CN=test -addext basicConstraints=CA:FALSE -addext "subjectAltName=$2" -keyout $1 -out $1; }
		certificate -subj /CN=ca -keyout ca.key -out ca.pem
		issue server.pem 'DNS:*.kagami-nodes.standby.svc.cluster.local,DNS:kagami.standby.svc.cluster.local,DNS:localhost'
		issue fixture/broker.pem DNS:a,DNS:c
		tee kafka-ca.pem < ca.pem > fixture/kafka-ca.pem
		kubectl -n standby create secret generic fixture --from-file=fixture`,
	)
}

// startKafka starts A and C with the users of the standby guide, and a pod named tools in which commands log in to any
// cluster as admin.
func (k *kubernetes) startKafka() {
	k.writeFixture()
	for name, id := range map[string]string{"a": "kagamiTestCluster0000w", "c": kafka.OtherClusterID} {
		file := "/fixture/" + name + ".properties"
		prefix := strings.ToUpper(name)
		format := []string{"kafka.tools.StorageTool", "format", "--cluster-id", id, "--config", file}
		for user, password := range map[string]string{
			"kafka": prefix + "_BROKER", "kagami": prefix + "_KAGAMI", "admin": "ADMIN", "shop": "SHOP",
		} {
			format = append(format, "--add-scram",
				fmt.Sprintf("SCRAM-SHA-512=[name=%s,password=%s_PASSWORD]", user, password))
		}
		broker := javaContainer(k.kafkaImage, "kafka", "kafka.Kafka", file)
		broker["readinessProbe"] = manifest{"tcpSocket": manifest{"port": 9092}, "periodSeconds": 2}
		k.createPod(name, javaContainer(k.kafkaImage, "format", format...), broker)
	}
	// The node in this pod only keeps it running.
	k.createPod("tools", nil, manifest{
		"name": "tools", "image": k.image, "workingDir": "/data",
		"env": []manifest{{"name": "KAGAMI_COMMAND_CONFIG", "value": "/fixture/admin.properties"}},
	})
	k.sh(`kubectl -n standby wait --for=condition=Ready pod/a pod/c pod/tools --timeout=5m
		tool() { kubectl -n standby exec tools -- kagami "$@"; }
		until tool topic list -b a:9092 && tool topic list -b c:9092; do sleep 1; done
		tool acl grant guest User:kagami -b a:9092
		tool acl grant guest User:kagami -b c:9092
		tool topic create orders -p 6 -b a:9092
		tool acl add -b a:9092 --allow-principal User:shop --producer --consumer --topic orders --group orders`)
}
