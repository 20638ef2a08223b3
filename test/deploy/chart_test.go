//go:build deploy

package deploy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.yaml.in/yaml/v3"

	kagami "kagami/client"
	"kagami/messages/wire"
	"kagami/node"
	"kagami/test/e2e"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

const (
	chart      = "../../deploy/helm/kagami"
	withTLS    = "--set=image=kagami:test,secretName=passwords,tls.serverSecretName=server,tls.clusterSecretName=cluster"
	withoutTLS = "--set=image=kagami:test,secretName=passwords,tls.enabled=false,tls.clusterSecretName=cluster"
)

func TestMain(m *testing.M) {
	code := m.Run()
	if err := e2e.RemovePrograms(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// helm runs Helm with the given arguments. The environment variable HELM, which `make test-deploy`
// sets, overrides the command that starts Helm.
func helm(t *testing.T, args ...string) (string, error) {
	t.Helper()
	command := append(strings.Fields(cmp.Or(os.Getenv("HELM"), "helm")), args...)
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%w: %s%s", err, out, &stderr)
	}
	return string(out), err
}

func TestChartPassesLintAndRejectsBadValues(t *testing.T) {
	for _, values := range []string{withTLS, withoutTLS} {
		_, err := helm(t, "lint", "--strict", chart, values)
		require.NoError(t, err)
	}
	for value, want := range map[string]string{
		"image=": "set image", "secretName=": "KAGAMI_CLUSTER_PASSWORD", "tls.serverSecretName=": "tls.enabled=false",
		"replicas=2": "replicas", "replica=5": "replica", "drill.schedule=@daily": "set drill.command",
		"guestPorts={9094}": "guestPorts",
		"mirrors.dr.topics=t,mirrors.dr.config.bootstrap\\.servers=a:1,mirrors.dr.target.config=inline": "target",
	} {
		_, err := helm(t, "template", chart, withTLS, "--set="+value)
		require.ErrorContains(t, err, want)
	}
}

// The test runs the pods of the chart's StatefulSet as local processes and restarts them one at a
// time, as a rolling update does. It writes a record while each pod is down, and reads all records
// back at the end.
func TestChartFormsClusterAndSurvivesRollingUpdate(t *testing.T) {
	for name, values := range map[string]string{"tls": withTLS, "plaintext": withoutTLS} {
		t.Run(name, func(t *testing.T) {
			r := render(
				t,
				values,
				`--set-json=config={"log.retention.ms": 604800000, "kagami.dns.cache.ms": 0}`,
				"--set=mirrorSecrets={source}",
				`--set-json=mirrors={"dr": {"topics": [], "config": {"bootstrap.servers": "127.0.0.1:1", "mirror.groups.sync.interval.ms": 60000000,
					"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.jaas.config": {"file": "/etc/kagami/secrets/source/login"}}}}`,
			)
			r.objects["Secret/source"] = object{
				Data: map[string]string{
					"login": `org.apache.kafka.common.security.plain.PlainLoginModule required username="u" password="p";`,
				},
			}
			pods := r.createPods(t)
			require.Len(t, pods, 3)

			// The first pod cannot become ready until its peers run. The chart must therefore start
			// all pods in parallel, publish the DNS names of pods that are not ready, and have a
			// long startup probe, so that Kubernetes does not restart the waiting pod.
			pods[0].start(t)
			testkit.Await(t, "the first pod waits for its peers", func() error {
				return dial(r.addresses[pods[0].host+":7094"])
			})
			require.Error(t, pods[0].probe(r.container.ReadinessProbe))
			require.Equal(t, "Parallel", r.set.Spec.PodManagementPolicy)
			require.True(t, r.objects["Service/"+r.set.Spec.ServiceName].Spec.PublishNotReadyAddresses)
			require.True(t, r.objects["Service/"+r.set.Metadata.Name].Spec.PublishNotReadyAddresses,
				"clients must reach a degraded cluster")
			require.GreaterOrEqual(t, r.container.StartupProbe.PeriodSeconds*r.container.StartupProbe.FailureThreshold,
				3600)
			pods[1].start(t)
			pods[2].start(t)
			for _, p := range pods {
				p.awaitReady(t)
			}

			ctx, cancel := context.WithTimeout(t.Context(), 3*testkit.Timeout)
			defer cancel()
			options := []kgo.Opt{kgo.ConsumeTopics("t")}
			if values == withTLS {
				options = append(options, kgo.DialTLSConfig(r.clientTLS))
			}
			r.requireOnlyAdminHasAccess(t, r.addresses[pods[0].host+":9094"], options)
			r.requireCertificateForOperators(t, pods[0])
			cl := testkit.Client(t, r.addresses[pods[0].host+":9094"],
				append(options, r.asAdmin(), kagami.MaxVersions())...)
			created, err := kadm.NewClient(cl).CreateTopic(ctx, 1, -1, nil, "t")
			require.NoError(t, err)
			require.EqualValues(t, 3, created.ReplicationFactor)
			require.NoError(t, testkit.AwaitTopic(ctx, cl, "t", 1))
			awaitSource := func(address string) {
				testkit.Eventually(t, func() bool {
					listed, _ := wire.NewPtrListClusterMirrorsRequest().RequestWith(ctx, cl)
					return listed != nil && len(listed.Mirrors) == 1 && listed.Mirrors[0].SourceBootstrap == address
				})
			}
			awaitSource("127.0.0.1:1")
			files := r.objects["ConfigMap/dr-kagami"].Data
			files["mirrors.yaml"] = strings.Replace(files["mirrors.yaml"], "127.0.0.1:1", "127.0.0.1:2", 1)
			for _, p := range pods {
				p.mount(t, p.localAddresses(t))
			}
			awaitSource("127.0.0.1:2")
			for _, p := range slices.Backward(pods) {
				require.NoError(t,
					p.process.Stop(time.Duration(r.set.Spec.Template.Spec.TerminationGracePeriodSeconds)*time.Second))
				require.NoError(t, p.process.Err())
				require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte(p.host)}).FirstErr())
				p.start(t)
				p.awaitReady(t)
			}
			for read := 0; read < len(pods); read += cl.PollFetches(ctx).NumRecords() {
				require.NoError(t, ctx.Err())
			}
			require.Contains(t, pods[1].exec(t, "topic", "list"), "\nt ")
			require.Contains(t, pods[1].exec(t, "cluster", "wait"), "All 3 nodes")
			for _, p := range pods {
				require.NotContains(t, p.process.Log(), "unknown config key")
				require.ErrorContains(t, p.probe(probe{HTTPGet: httpGet{
					"/metrics", "admin", r.container.ReadinessProbe.HTTPGet.Scheme,
				}}), "401")
			}
		})
	}
}

// object has the fields of Kubernetes objects that the test needs.
type object struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	Data map[string]string
	Spec struct {
		Ingress                  []ingressRule
		Replicas                 int
		ServiceName              string `yaml:"serviceName"`
		PodManagementPolicy      string `yaml:"podManagementPolicy"`
		PublishNotReadyAddresses bool   `yaml:"publishNotReadyAddresses"`
		Template                 struct {
			Spec struct {
				TerminationGracePeriodSeconds int `yaml:"terminationGracePeriodSeconds"`
				Containers                    []container
				Volumes                       []struct {
					Name      string
					ConfigMap struct{ Name string } `yaml:"configMap"`
					Secret    struct {
						Name string `yaml:"secretName"`
					}
				}
			}
		}
	}
}

type container struct {
	Args    []string
	EnvFrom []struct {
		SecretRef struct{ Name string } `yaml:"secretRef"`
	} `yaml:"envFrom"`
	Env []struct {
		Name, Value string
		ValueFrom   struct {
			FieldRef struct {
				Path string `yaml:"fieldPath"`
			} `yaml:"fieldRef"`
			SecretKeyRef struct{ Name, Key string } `yaml:"secretKeyRef"`
		} `yaml:"valueFrom"`
	}
	Ports []struct {
		Name   string
		Number int `yaml:"containerPort"`
	}
	VolumeMounts []struct {
		Name string
		Path string `yaml:"mountPath"`
	} `yaml:"volumeMounts"`
	StartupProbe   probe `yaml:"startupProbe"`
	LivenessProbe  probe `yaml:"livenessProbe"`
	ReadinessProbe probe `yaml:"readinessProbe"`
}

type probe struct {
	HTTPGet          httpGet `yaml:"httpGet"`
	PeriodSeconds    int     `yaml:"periodSeconds"`
	FailureThreshold int     `yaml:"failureThreshold"`
}

type httpGet struct{ Path, Port, Scheme string }

// release is the rendered chart, and the Secrets that an operator would create.
type release struct {
	objects   map[string]object // Kubernetes objects, keyed by "Kind/name"
	set       object
	container container
	clientTLS *tls.Config
	// addresses maps a pod's "DNS name:port" to the loopback address that replaces it in the test.
	addresses map[string]string
}

func render(t *testing.T, values ...string) *release {
	t.Helper()
	text, err := helm(t, append([]string{"template", "dr", chart, "--namespace=ns"}, values...)...)
	require.NoError(t, err)
	r := &release{
		objects: map[string]object{}, addresses: map[string]string{},
		clientTLS: &tls.Config{RootCAs: x509.NewCertPool()},
	}
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var o object
		err := decoder.Decode(&o)
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		for key, value := range o.Data {
			if o.Kind == "Secret" {
				decoded, err := base64.StdEncoding.DecodeString(value)
				require.NoError(t, err)
				o.Data[key] = string(decoded)
			}
		}
		r.objects[o.Kind+"/"+o.Metadata.Name] = o
	}
	r.set = r.objects["StatefulSet/dr-kagami"]
	r.container = r.set.Spec.Template.Spec.Containers[0]
	serverCA := pki.NewAuthority(t)
	clusterCA := pki.NewAuthority(t)
	expiry := time.Now().Add(time.Hour)
	r.clientTLS.RootCAs.AddCert(serverCA.Cert)
	r.objects["Secret/cluster"] = object{Data: map[string]string{
		"tls-combined.pem": string(clusterCA.Issue(t, "node", expiry).PEM(t)), "ca.crt": string(clusterCA.CA()),
	}}
	r.objects["Secret/server"] = object{
		Data: map[string]string{"tls-combined.pem": string(serverCA.Issue(t, "server", expiry).PEM(t))},
	}
	r.objects["Secret/passwords"] = object{Data: map[string]string{
		"KAGAMI_CLUSTER_PASSWORD": "one", "KAGAMI_ADMIN_PASSWORD": "two",
	}}
	return r
}

// pod is a local process that runs with the arguments, environment and volumes of the chart's
// container. The test changes only mount paths and network addresses, to local ones.
type pod struct {
	*release
	name, host, root string
	index            int
	env              []string
	process          *proc.Process
}

func (r *release) createPods(t *testing.T) (pods []*pod) {
	t.Helper()
	for i := range r.set.Spec.Replicas {
		p := &pod{release: r, index: i, name: fmt.Sprintf("%s-%d", r.set.Metadata.Name, i), root: t.TempDir()}
		p.host = p.name + "." + r.set.Spec.ServiceName + ".ns.svc.cluster.local"
		for _, port := range r.container.Ports {
			r.addresses[fmt.Sprintf("%s:%d", p.host, port.Number)] = nodetest.FreeAddr(t)
		}
		r.addresses[r.set.Spec.ServiceName+".ns.svc.cluster.local:9093"] = r.addresses[p.host+":9093"]
		// The pods run on loopback addresses, for which a node's config validation is less strict.
		// So also validate the config with the addresses that it would have in Kubernetes.
		t.Run("settings of "+p.name, func(t *testing.T) {
			args, env := p.mount(t, func(s string) string { return s })
			for _, entry := range env {
				name, value, _ := strings.Cut(entry, "=")
				t.Setenv(name, value)
			}
			c, err := node.LoadConfig(args[len(args)-1], nil)
			require.NoError(t, err)
			require.EqualValues(t, i, c.NodeID)
			require.Equal(t, p.host, c.Advertised[0].Host)
			require.Contains(t, c.DataDir, p.root, "the data must be on a volume")
		})
		pods = append(pods, p)
	}
	return pods
}

// mount writes the files of the pod's volumes under p.root, and returns the container's arguments
// and environment. It rewrites mount paths to be under p.root, and applies translateAddresses to
// the config files, arguments and environment.
func (p *pod) mount(t *testing.T, translateAddresses func(string) string) (args, env []string) {
	t.Helper()
	var replacements []string
	mounts := map[string]string{}
	for _, m := range p.container.VolumeMounts {
		mounts[m.Name] = filepath.Join(p.root, m.Path)
		replacements = append(replacements, m.Path, mounts[m.Name])
		require.NoError(t, os.MkdirAll(mounts[m.Name], 0o700))
	}
	translate := func(s string) string { return translateAddresses(strings.NewReplacer(replacements...).Replace(s)) }
	for _, v := range p.set.Spec.Template.Spec.Volumes {
		for name, text := range p.objects["ConfigMap/"+v.ConfigMap.Name].Data {
			nodetest.WriteFile(t, filepath.Join(mounts[v.Name], name), translate(text))
		}
		for name, text := range p.objects["Secret/"+v.Secret.Name].Data {
			file := nodetest.WriteFile(t, filepath.Join(mounts[v.Name], name), text)
			// Make the file group-readable, as a Secret's files are in a pod that sets fsGroup.
			require.NoError(t, os.Chmod(file, 0o640))
		}
	}
	for _, from := range p.container.EnvFrom {
		for name, value := range p.objects["Secret/"+from.SecretRef.Name].Data {
			env = append(env, name+"="+value)
		}
	}
	fields := map[string]string{
		"metadata.name": p.name, "metadata.labels['apps.kubernetes.io/pod-index']": strconv.Itoa(p.index),
	}
	var earlier []string
	for _, e := range p.container.Env {
		secret := e.ValueFrom.SecretKeyRef
		value := fields[e.ValueFrom.FieldRef.Path] + p.objects["Secret/"+secret.Name].Data[secret.Key] +
			strings.NewReplacer(earlier...).Replace(e.Value)
		earlier = append(earlier, "$("+e.Name+")", value)
		env = append(env, e.Name+"="+translate(value))
	}
	for _, arg := range p.container.Args {
		args = append(args, translate(arg))
	}
	return args, env
}

// localAddresses returns a function that replaces the addresses of the pods in a text with their loopback addresses.
func (p *pod) localAddresses(t *testing.T) func(string) string {
	t.Helper()
	return func(s string) string {
		return regexp.MustCompile(`[\w.-]+:\d{4}\b`).ReplaceAllStringFunc(s, func(address string) string {
			local := p.addresses[strings.Replace(address, "0.0.0.0", p.host, 1)]
			require.NotEmpty(t, local, "%s is not a port of any pod", address)
			return local
		})
	}
}

func (p *pod) start(t *testing.T) {
	t.Helper()
	args, env := p.mount(t, p.localAddresses(t))
	program, err := e2e.Program("kagami")
	require.NoError(t, err)
	process, err := proc.Start(proc.Spec{
		Name: p.name, Path: program, Args: args, Env: env, Log: filepath.Join(p.root, "log"),
	})
	require.NoError(t, err)
	p.process = process
	p.env = env
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("--- %s:\n%s", p.name, process.Tail(20))
		}
		require.NoError(t, process.Kill())
	})
}

// exec runs a command with the pod's environment, as kubectl exec does.
func (p *pod) exec(t *testing.T, args ...string) string {
	t.Helper()
	program, err := e2e.Program("kagami")
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env = p.env
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	return string(out)
}

func (p *pod) awaitReady(t *testing.T) {
	t.Helper()
	testkit.Await(t, p.name+" passes its probes", func() error {
		require.True(t, p.process.Running())
		return errors.Join(p.probe(p.container.StartupProbe), p.probe(p.container.LivenessProbe),
			p.probe(p.container.ReadinessProbe))
	})
}

func (p *pod) probe(pr probe) error {
	address := ""
	for _, port := range p.container.Ports {
		if port.Name == pr.HTTPGet.Port {
			address = p.addresses[fmt.Sprintf("%s:%d", p.host, port.Number)]
		}
	}
	client := http.Client{
		Timeout: testkit.Timeout, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: p.clientTLS},
	}
	resp, err := client.Get(pr.HTTPGet.Scheme + "://" + address + pr.HTTPGet.Path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", pr.HTTPGet.Path, resp.Status)
	}
	return nil
}

func dial(address string) error {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	return c.Close()
}
