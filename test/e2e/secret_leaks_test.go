//go:build integration

package e2e

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/client"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/test/kafka/leak"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// leakMarker is a mirror name that is not secret. It must appear in every kind of captured output,
// which proves that the output was captured.
const leakMarker = "marker-that-must-be-seen"

// leakFixture runs two nodes with every authentication mechanism and captures all their
// output.
type leakFixture struct {
	*recorder
	ctx      context.Context
	dir      string
	src, dst *Node
	clear    string // address of the destination's SASL_PLAINTEXT listener
	secure   string // address of the destination's SASL_SSL listener
	srcClear string
	tls      *tls.Config
	sign     func(user string, life time.Duration) string
	secrets  map[string]string // values that must never appear in output
	// misplaced holds secrets that a client sent by mistake as a config name or a non-secret value.
	// The error responses to that client may echo them, but no other output may.
	misplaced map[string]string
}

// newSecret generates a secret and adds it to those that the test searches the output for. The
// secret contains characters that URL, HTML and other encodings must escape. It is ASCII only,
// because properties files are Latin-1.
func (f *leakFixture) newSecret(name string) string {
	s := fmt.Sprintf("%s&s3cret/%d+x=~", strings.ReplaceAll(name, " ", "-"), 1000+len(f.secrets))
	f.secrets[name] = s
	return s
}

func (f *leakFixture) path(name string) string { return filepath.Join(f.dir, name) }

func (f *leakFixture) writeFile(name, text string) string {
	f.t.Helper()
	require.NoError(f.t, os.WriteFile(f.path(name), []byte(text), 0o600))
	return f.path(name)
}

// registerKey adds a PEM private key to the secrets that the test searches the output for, both as
// raw bytes and line by line.
func (f *leakFixture) registerKey(name string, text []byte) {
	block, _ := pem.Decode(text)
	require.NotNil(f.t, block)
	f.secrets[name] = string(block.Bytes[len(block.Bytes)-60:])
	// Skip the PEM header and the first base64 line, which mostly encodes the key type and is not secret.
	for i, line := range strings.Split(string(pem.EncodeToMemory(block)), "\n")[2:] {
		if len(line) > 20 && !strings.HasPrefix(line, "-") {
			f.secrets[fmt.Sprint(name, ", line ", i)] = line
		}
	}
}

const plainModule, scramModule, oauthModule = "org.apache.kafka.common.security.plain.PlainLoginModule", "org.apache.kafka.common.security.scram.ScramLoginModule", "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"

func newLeakFixture(t *testing.T) *leakFixture {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	w := &leakFixture{
		recorder: newRecorder(t), ctx: ctx, dir: t.TempDir(), secrets: map[string]string{},
		misplaced: map[string]string{},
	}
	ports, err := proc.Ports(3)
	require.NoError(t, err)
	at := func(i int) string { return net.JoinHostPort("127.0.0.1", fmt.Sprint(ports[i])) }
	w.clear, w.secure, w.srcClear = at(0), at(1), at(2)
	ca := pki.NewAuthority(t)
	pair := ca.Issue(t, "node", time.Now().Add(time.Hour)).PEM(t)
	w.registerKey("key of the node", pair)
	w.tls = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
	w.tls.RootCAs.AddCert(ca.Cert)
	var keys string
	keys, w.sign = newTokenSigner(t)
	for _, name := range []string{"key of dst", "key of src"} {
		w.secrets[name], err = secrets.NewKey()
		require.NoError(t, err)
	}
	users := func(module string) string {
		return fmt.Sprintf(`%s required user_admin="%s" user_mirror="%s";`, module, w.secrets["password of admin"],
			w.secrets["password of mirror"])
	}
	w.newSecret("password of admin")
	w.newSecret("password of mirror")
	all := map[string]string{
		"kagami.log.level": "debug", "kagami.pprof.enable": "true",
		"super.users":                        "User:admin;User:first;User:ANONYMOUS;User:svc;User:mirror",
		"authorizer.class.name":              "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"sasl.enabled.mechanisms":            "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
		"sasl.oauthbearer.jwks.endpoint.url": "file://" + keys, "kagami.admin.user": "boss",
		"kagami.admin.password": w.newSecret("password of the admin port"),
		"kagami.bootstrap.scram": "SCRAM-SHA-512=[name=first,password=" +
			strings.ReplaceAll(w.newSecret("password of first"), "=", "") + "]",
		"connection.failed.authentication.delay.ms":  "1",
		"listener.name.clear.plain.sasl.jaas.config": users(plainModule),
	}
	w.secrets["password of first"] = strings.ReplaceAll(w.secrets["password of first"], "=", "")
	set := func(more map[string]string) map[string]string {
		out := maps.Clone(all)
		maps.Copy(out, more)
		return out
	}
	w.src = StartNode(t, NodeOptions{
		Properties: set(map[string]string{
			"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CLEAR:SASL_PLAINTEXT",
		}),
		Listeners: []string{"CLEAR://" + w.srcClear}, Env: []string{"KAGAMI_SECRETS_KEY=" + w.secrets["key of src"]},
	})
	w.dst = StartNode(t, NodeOptions{
		Properties: set(map[string]string{
			"listener.security.protocol.map":              "PLAINTEXT:PLAINTEXT,CLEAR:SASL_PLAINTEXT,SECURE:SASL_SSL",
			"kagami.secrets.key.file":                     w.writeFile("keys", w.secrets["key of dst"]+"\n"),
			"listener.name.secure.plain.sasl.jaas.config": users(plainModule),
			"listener.name.secure.ssl.keystore.type":      "PEM",
			"listener.name.secure.ssl.keystore.location":  w.writeFile("node.pem", string(pair)),
		}),
		Listeners: []string{"CLEAR://" + w.clear, "SECURE://" + w.secure},
	})
	return w
}

// Two nodes run at log level debug. The test exercises valid and invalid logins, mirror configs and
// config changes, all tools and admin pages, and a crash with a goroutine dump. No output or data
// file may contain a secret in any encoding.
func TestNoOutputContainsSecrets(t *testing.T) {
	t.Parallel()
	w := newLeakFixture(t)
	w.authenticate()
	w.createMirrors()
	w.alterConfigs()
	w.createSCRAMUsers()
	w.runTools()
	w.requestAdminPages()
	w.crashAndMisconfigure()
	for who, node := range map[string]*Node{"src": w.src, "dst": w.dst} {
		w.add("log of "+who, []byte(node.Process().Log()))
	}
	w.checkNoLeaks()
}

// checkNoLeaks scans all captured output and the data directories for secrets.
func (f *leakFixture) checkNoLeaks() {
	f.t.Helper()
	everywhere := maps.Clone(f.secrets)
	maps.Copy(everywhere, f.misplaced)
	scanner := leak.New(f.t, everywhere)
	own := leak.New(f.t, f.secrets)
	output := f.capturedOutput()
	require.Subset(f.t, slices.Collect(maps.Keys(output)), []string{
		"responses", "pages", "tools", "log of src", "log of dst",
	})
	for who, b := range output {
		h := scanner
		if who == "responses" {
			h = own
		}
		for _, found := range h.Find(b) {
			f.t.Errorf("%s: %s", who, found)
		}
		require.Contains(f.t, string(b), leakMarker, "%s: the marker is missing, so the output was not captured", who)
		f.t.Logf("%s: %d bytes", who, len(b))
	}
	for path, found := range scanner.ScanDir(f.t, f.dst.DataDir()) {
		f.t.Errorf("%s: %s", path, found)
	}
	for path, found := range scanner.ScanDir(f.t, f.src.DataDir()) {
		f.t.Errorf("%s: %s", path, found)
	}
	require.NotEmpty(f.t, own.ScanDir(f.t, f.dir), "the scanner must find the secrets in the config files")
}

// authenticate connects with valid and invalid credentials for every SASL mechanism.
func (f *leakFixture) authenticate() {
	f.t.Helper()
	wrong := f.newSecret("a wrong password")
	good := f.sign("svc", time.Hour)
	ended := f.sign("svc", -time.Hour)
	forged := good[:len(good)-12] + "AAAAAAAAAAAA"
	f.secrets["token"] = good[len(good)-40:]
	f.secrets["expired token"] = ended[len(ended)-40:]
	f.secrets["forged token"] = forged[len(forged)-40:]
	junk := f.newSecret("malformed token")
	admin := f.secrets["password of admin"]
	first := f.secrets["password of first"]
	token := func(t string) kgo.Opt { return kgo.SASL(oauth.Auth{Token: t}.AsMechanism()) }
	for name, c := range map[string]struct {
		opt kgo.Opt
		ok  bool
	}{
		"plain":       {kgo.SASL(plain.Auth{User: "admin", Pass: admin}.AsMechanism()), true},
		"wrong plain": {kgo.SASL(plain.Auth{User: "admin", Pass: wrong}.AsMechanism()), false},
		"nobody":      {kgo.SASL(plain.Auth{User: "nobody", Pass: wrong}.AsMechanism()), false},
		"as another":  {kgo.SASL(plain.Auth{Zid: "root", User: "admin", Pass: admin}.AsMechanism()), false},
		"scram":       {kgo.SASL(scram.Auth{User: "first", Pass: first}.AsSha512Mechanism()), true},
		"wrong scram": {kgo.SASL(scram.Auth{User: "first", Pass: wrong}.AsSha512Mechanism()), false},
		"other scram": {kgo.SASL(scram.Auth{User: "first", Pass: first}.AsSha256Mechanism()), false},
		"token":       {token(good), true}, "ended": {token(ended), false}, "forged": {token(forged), false},
		"junk": {token(junk), false},
		"with extensions": {
			kgo.SASL(oauth.Auth{Token: good, Extensions: map[string]string{"auth": "x"}}.AsMechanism()), false,
		},
	} {
		for address, config := range map[string]*tls.Config{f.clear: nil, f.secure: f.tls} {
			ctx, cancel := context.WithTimeout(f.ctx, 20*time.Second)
			err := f.client(address, config, c.opt).Ping(ctx)
			cancel()
			require.Equal(f.t, c.ok, err == nil, "%s: %v", name, err)
		}
	}
	f.sendMalformed(wrong)
}

// sendMalformed sends HTTP and malformed frames that contain a secret to the Kafka listeners.
func (f *leakFixture) sendMalformed(wrong string) {
	f.t.Helper()
	for _, text := range []string{
		"GET /?password=" + url.QueryEscape(wrong) + " HTTP/1.1\r\nHost: x\r\nAuthorization: Basic " +
			base64.StdEncoding.EncodeToString([]byte("u:"+wrong)) + "\r\n\r\n",
		"\x00\x00\x00\x40" + wrong, "\x00\x11\x00\x00\x00\x00\x00\x01" + wrong,
	} {
		for _, address := range []string{f.dst.Bootstrap(), f.clear, f.secure} {
			c, err := f.dial("responses", nil)(f.ctx, "tcp", address)
			require.NoError(f.t, err)
			_, err = io.WriteString(c, text)
			require.NoError(f.t, errors.Join(err, c.SetReadDeadline(time.Now().Add(300*time.Millisecond))))
			_, _ = io.ReadAll(c) // Read until EOF or the deadline.
			require.NoError(f.t, c.Close())
		}
	}
}

// createMirrors creates mirrors with valid and invalid credentials.
func (f *leakFixture) createMirrors() {
	f.t.Helper()
	source := kadm.NewClient(f.client(f.src.Bootstrap(), nil))
	_, err := source.CreateTopic(f.ctx, 1, 1, nil, leakMarker)
	require.NoError(f.t, err)
	adm := client.Wrap(f.client(f.dst.Bootstrap(), nil))
	clientSecret := f.newSecret("client secret")
	endpoint := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		// This OAuth endpoint echoes the credentials in its error, which the node must not pass on.
		user, password, _ := r.BasicAuth()
		body, _ := io.ReadAll(r.Body)
		if user == "talkative" {
			rw.WriteHeader(http.StatusUnauthorized)
		}
		fmt.Fprintf(rw,
			`{"error":"invalid_client","error_description":"no %s %s %s %s","access_token":%q,"expires_in":60}`, user,
			password, r.Header.Get("Authorization"), body, f.secrets["forged token"])
	}))
	defer endpoint.Close()
	base := map[string]string{"bootstrap.servers": f.srcClear, "security.protocol": "SASL_PLAINTEXT"}
	credentials := func(module, options string) string { return module + " required " + options + ";" }
	keyPair := pki.SelfSigned(f.t, pki.NewAuthority(f.t).Cert.Subject).PEM(f.t)
	f.registerKey("key of the mirror", keyPair)
	key, chain, _ := strings.Cut(string(keyPair), "-----BEGIN CERTIFICATE")
	storePassword := f.newSecret("password of a store")
	store := f.writeFile("broken.jks", "this is no store")
	for name, more := range map[string]map[string]string{
		leakMarker: {
			"sasl.mechanism": "PLAIN",
			"sasl.jaas.config": credentials(plainModule,
				`username="mirror" password="`+f.secrets["password of mirror"]+`"`),
		},
		"wrong": {
			"sasl.mechanism": "PLAIN",
			"sasl.jaas.config": credentials(plainModule,
				`username="mirror" password="`+f.newSecret("wrong password of a mirror")+`"`),
		},
		"scram": {
			"sasl.mechanism": "SCRAM-SHA-512",
			"sasl.jaas.config": credentials(scramModule,
				`username="mirror" password="`+f.newSecret("wrong scram of a mirror")+`"`),
		},
		"oauth": {
			"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": endpoint.URL,
			"sasl.jaas.config": credentials(oauthModule, `clientId="quiet" clientSecret="`+clientSecret+`"`),
		},
		"talkative": {
			"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": endpoint.URL,
			"sasl.jaas.config": credentials(oauthModule, `clientId="talkative" clientSecret="`+clientSecret+`"`),
		},
		"no login": {
			"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": "http://127.0.0.1:1/token",
			"sasl.jaas.config": credentials(oauthModule, `clientId="c" clientSecret="`+clientSecret+`"`),
		},
		"store": {
			"security.protocol": "SSL", "ssl.truststore.location": store, "ssl.truststore.password": storePassword,
		},
		"certificate": {
			"security.protocol": "SSL", "ssl.keystore.type": "PEM", "ssl.keystore.key": strings.TrimSpace(key),
			"ssl.keystore.certificate.chain": "-----BEGIN CERTIFICATE" + chain,
		},
	} {
		configs := map[string]*string{}
		for k, v := range base {
			configs[k] = &v
		}
		for k, v := range more {
			configs[k] = &v
		}
		require.NoError(f.t, adm.CreateClusterMirror(f.ctx, strings.ReplaceAll(name, " ", "-"), configs), name)
	}
	// Validation errors must not quote the secret.
	bad := f.newSecret("password of a bad login")
	for name, more := range map[string]map[string]string{
		"unfinished": {
			"sasl.mechanism": "PLAIN", "sasl.jaas.config": plainModule + ` required username="u" password="` + bad,
		},
		"no module": {"sasl.mechanism": "PLAIN", "sasl.jaas.config": bad},
		"no user":   {"sasl.mechanism": "PLAIN", "sasl.jaas.config": credentials(plainModule, `password="`+bad+`"`)},
		"flag": {
			"sasl.mechanism": "PLAIN", "sasl.jaas.config": plainModule + ` "` + bad + `" username="u" password="x";`,
		},
		"url": {
			"sasl.mechanism":                      "OAUTHBEARER",
			"sasl.oauthbearer.token.endpoint.url": "https://u:" + url.QueryEscape(bad) + "@idp/token",
			"sasl.jaas.config":                    credentials(oauthModule, `clientId="c" clientSecret="`+bad+`"`),
		},
		"unknown": {
			"sasl.mechanism": "PLAIN", "sasl.jaas.config": credentials(plainModule, `username="u" password="`+bad+`"`),
			"no.such.setting": "x",
		},
		"bad number": {
			"sasl.mechanism": "PLAIN", "sasl.jaas.config": credentials(plainModule, `username="u" password="`+bad+`"`),
			"metadata.max.age.ms": "x",
		},
		"key": {
			"security.protocol": "SSL", "ssl.keystore.type": "PEM", "ssl.keystore.key": bad,
			"ssl.keystore.certificate.chain": bad,
		},
		"trust": {"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.certificates": bad},
		"pem": {
			"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": store,
			"ssl.truststore.password": bad,
		},
	} {
		configs := map[string]*string{}
		for k, v := range base {
			configs[k] = &v
		}
		for k, v := range more {
			configs[k] = &v
		}
		require.Error(f.t, adm.CreateClusterMirror(f.ctx, "bad", configs), name)
	}
	details, err := source.ListTopics(f.ctx, leakMarker)
	require.NoError(f.t, err)
	opts := client.StartOptions{
		TopicMetadata: map[string]client.TopicMetadata{leakMarker: {
			ID: messages.TopicID(details[leakMarker].ID), Partitions: 1,
		}},
	}
	res, err := adm.StartMirrorTopics(f.ctx, leakMarker, []string{leakMarker}, opts)
	require.NoError(f.t, errors.Join(err, res.Err()))
	require.NoError(f.t, testkit.Poll(f.ctx, func() error {
		// Wait until the valid mirror runs and the others have failed.
		log := f.dst.Process().Log()
		for _, mirror := range []string{"wrong", "scram", "oauth", "talkative", "no-login", "store", "certificate"} {
			reportsError := func(line string) bool {
				return strings.Contains(line, `"mirror": "`+mirror+`"`) && strings.Contains(line, "error")
			}
			if !slices.ContainsFunc(strings.Split(log, "\n"), reportsError) {
				return fmt.Errorf("mirror %s hasn't failed yet", mirror)
			}
		}
		d, err := adm.DescribeClusterMirrors(f.ctx, []string{leakMarker}, client.DescribeOptions{})
		if err == nil && (len(d.Mirrors[leakMarker].Partitions) != 1 ||
			d.Mirrors[leakMarker].Partitions[0].State != messages.StateMirroring.String()) {
			err = fmt.Errorf("%+v", d.Mirrors)
		}
		return err
	}))
}

// alterConfigs sends valid and invalid config changes that contain passwords.
func (f *leakFixture) alterConfigs() {
	f.t.Helper()
	cl := f.client(f.secure, f.tls,
		kgo.SASL(plain.Auth{User: "admin", Pass: f.secrets["password of admin"]}.AsMechanism()))
	secret := f.newSecret("password of a change")
	misplaced := "misplaced-s3cret/4711"
	f.misplaced["misplaced secret"] = misplaced
	mirror := kmsg.ConfigResourceType(messages.ResourceClusterMirror)
	for _, c := range []struct {
		kind       kmsg.ConfigResourceType
		name       string
		key, value string
	}{
		{mirror, "store", "ssl.truststore.password", secret}, {mirror, "store", "ssl.key.password", secret},
		{mirror, leakMarker, "sasl.jaas.config", secret},
		{mirror, "nowhere", "ssl.key.password", secret}, {mirror, "store", "ssl.truststore.passwort", misplaced},
		{mirror, "store", misplaced, "x"}, {mirror, misplaced, "ssl.key.password", secret},
		{mirror, "store", "metadata.max.age.ms", misplaced},
		{kmsg.ConfigResourceTypeBroker, "1", "ssl.keystore.password", secret},
		{kmsg.ConfigResourceTypeBroker, "", "ssl.key.password", secret},
		{kmsg.ConfigResourceTypeBroker, "1", "listener.name.secure.ssl.keystore.password", secret},
		{kmsg.ConfigResourceTypeBroker, "1", "sasl.jaas.config", secret},
		{kmsg.ConfigResourceTypeBroker, "1", "kagami.admin.password", secret},
		{kmsg.ConfigResourceTypeBroker, "1", "background.threads", misplaced},
		{kmsg.ConfigResourceTypeTopic, leakMarker, "sasl.jaas.config", secret},
		{kmsg.ConfigResourceTypeTopic, leakMarker, "retention.ms", misplaced},
		{kmsg.ConfigResourceType(16), "c", "interval.ms", misplaced},
		{kmsg.ConfigResourceType(32), "g", "consumer.session.timeout.ms", misplaced},
		{kmsg.ConfigResourceType(32), "g", misplaced, "x"},
		{kmsg.ConfigResourceTypeBrokerLogger, "1", misplaced, "DEBUG"},
	} {
		one := kmsg.NewPtrIncrementalAlterConfigsRequest()
		r := kmsg.NewIncrementalAlterConfigsRequestResource()
		r.ResourceType = c.kind
		r.ResourceName = c.name
		for op := range kmsg.IncrementalAlterConfigOp(4) { // Try all four operations: SET, DELETE, APPEND and SUBTRACT.
			r.Configs = []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: c.key, Op: op, Value: &c.value}}
			one.Resources = []kmsg.IncrementalAlterConfigsRequestResource{r}
			_, err := one.RequestWith(f.ctx, cl)
			require.NoError(f.t, err)
		}
		replace := kmsg.NewPtrAlterConfigsRequest()
		replace.ValidateOnly = c.name == leakMarker
		replace.Resources = []kmsg.AlterConfigsRequestResource{{
			ResourceType: c.kind, ResourceName: c.name,
			Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: c.key, Value: &c.value}},
		}}
		_, err := replace.RequestWith(f.ctx, cl)
		require.NoError(f.t, err)
	}
	for _, kind := range []kmsg.ConfigResourceType{
		mirror, kmsg.ConfigResourceTypeBroker, kmsg.ConfigResourceTypeTopic,
	} {
		req := kmsg.NewPtrDescribeConfigsRequest()
		req.IncludeSynonyms = true
		req.IncludeDocumentation = true
		for _, name := range []string{leakMarker, "store", "certificate", "oauth", "1", ""} {
			req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
				ResourceType: kind, ResourceName: name,
			})
		}
		_, err := req.RequestWith(f.ctx, cl)
		require.NoError(f.t, err)
	}
}

// createSCRAMUsers creates SCRAM users and registers their derived keys as secrets.
func (f *leakFixture) createSCRAMUsers() {
	f.t.Helper()
	cl := f.client(f.clear, nil,
		kgo.SASL(scram.Auth{User: "first", Pass: f.secrets["password of first"]}.AsSha512Mechanism()))
	password := f.newSecret("password of a scram user")
	salt := []byte("salt-for-the-test")
	for mechanism, h := range map[int8]func() hash.Hash{1: sha256.New, 2: sha512.New} {
		salted, err := pbkdf2.Key(h, password, salt, 4096, h().Size())
		require.NoError(f.t, err)
		mac := func(text string) []byte {
			m := hmac.New(h, salted)
			m.Write([]byte(text))
			return m.Sum(nil)
		}
		stored := h()
		stored.Write(mac("Client Key"))
		for name, b := range map[string][]byte{
			"salted password": salted, "client key": mac("Client Key"), "stored key": stored.Sum(nil),
			"server key": mac("Server Key"),
		} {
			f.secrets[fmt.Sprint(name, " ", mechanism)] = string(b)
		}
		for _, iterations := range []int32{4096, 1, 99999} {
			req := kmsg.NewPtrAlterUserSCRAMCredentialsRequest()
			req.Upsertions = []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
				{Name: leakMarker, Mechanism: mechanism, Iterations: iterations, Salt: salt, SaltedPassword: salted},
				{Name: "", Mechanism: mechanism, Iterations: iterations, Salt: salt, SaltedPassword: salted},
				{Name: "short", Mechanism: 9, Iterations: iterations, Salt: salt, SaltedPassword: salted},
			}
			_, err := req.RequestWith(f.ctx, cl)
			require.NoError(f.t, err)
		}
	}
	user := f.client(f.secure, f.tls, kgo.SASL(scram.Auth{User: leakMarker, Pass: password}.AsSha256Mechanism()))
	require.NoError(f.t, user.Ping(f.ctx))
	_, err := kmsg.NewPtrDescribeUserSCRAMCredentialsRequest().RequestWith(f.ctx, cl)
	require.NoError(f.t, err)
	acl := kadm.NewACLs().Allow("User:" + leakMarker).AllowHosts("*").Topics(leakMarker).Operations(
		kadm.OpRead).ResourcePatternType(kadm.ACLPatternLiteral)
	_, err = kadm.NewClient(cl).CreateACLs(f.ctx, acl)
	require.NoError(f.t, err)
}

// runTools runs Kagami's command-line tools with valid, wrong and malformed credentials.
func (f *leakFixture) runTools() {
	f.t.Helper()
	plainConfig := func(name, password string) string {
		return f.writeFile(name,
			"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config="+plainModule+
				` required username="admin" password="`+password+"\";\n")
	}
	config := plainConfig("admin.properties", f.secrets["password of admin"])
	wrong := plainConfig("wrong.properties", f.secrets["a wrong password"])
	broken := f.writeFile("broken.properties",
		"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config="+f.secrets["a wrong password"]+"\n")
	for _, c := range []string{config, wrong, broken} {
		at := []string{"--bootstrap-server", f.clear, "--command-config", c}
		for _, args := range [][]string{
			{"--describe", "--entity-type", "cluster-mirrors", "--entity-name", leakMarker},
			{"--describe", "--entity-type", "cluster-mirrors", "--entity-name", "certificate", "--all"},
			{"--describe", "--entity-type", "brokers", "--entity-name", "1", "--all"},
			{"--describe", "--entity-type", "topics", "--entity-name", leakMarker},
			{"--describe", "--entity-type", "users"},
			{
				"--alter", "--entity-type", "cluster-mirrors", "--entity-name", "store",
				"--add-config", "ssl.truststore.password=" + f.secrets["a wrong password"],
			},
			{
				"--alter", "--entity-type", "cluster-mirrors", "--entity-name", "store",
				"--add-config", "sasl.jaas.config=[" + f.secrets["a wrong password"] + "]",
			},
			{
				"--alter", "--entity-type", "users", "--entity-name", leakMarker,
				"--add-config", "SCRAM-SHA-512=[iterations=1,password=" +
					strings.ReplaceAll(f.secrets["a wrong password"], "=", "") + "]",
			},
		} {
			f.runTool(f.ctx, "kafka-configs", append(slices.Clone(at), args...)...)
		}
		f.runTool(f.ctx, "kafka-acls", append(slices.Clone(at), "--list")...)
		for _, args := range [][]string{
			{"--list"}, {"--describe"}, {"--describe", "--json"},
			{"--create", "--mirror", "by-tool", "--mirror-config", c},
		} {
			f.runTool(f.ctx, "kafka-cluster-mirrors", append(slices.Clone(at), args...)...)
		}
		f.runTool(f.ctx, "kagami", append([]string{"audit", "--events", "--mirror", leakMarker}, at...)...)
		f.runTool(f.ctx, "kagami", "verify", "--bootstrap-server", f.dst.Bootstrap(), "--mirror", leakMarker,
			"--source-config", c, "--timeout", "20s")
	}
	for name, password := range map[string]string{
		"right": f.secrets["password of the admin port"], "wrong": f.secrets["a wrong password"],
	} {
		credentials := f.writeFile(name+".login", "boss:"+password)
		for _, what := range []string{"mirrors", "partitions", "actors", "nodes", "groups", "journal"} {
			f.runTool(f.ctx, "kagami", "query", what, "--admin", f.dst.AdminAddr(), "--credentials", credentials)
		}
	}
	f.runTool(f.ctx, "kagami", "query", "mirrors", "--admin", f.dst.AdminAddr(),
		"--credentials", f.writeFile("no.login", f.secrets["a wrong password"]))
}

// requestAdminPages requests every admin endpoint with a valid, a wrong and no password.
func (f *leakFixture) requestAdminPages() {
	f.t.Helper()
	for _, credentials := range [][2]string{
		{"boss", f.secrets["password of the admin port"]}, {"boss", f.secrets["a wrong password"]}, {"", ""},
	} {
		for _, path := range []string{
			"/", "/metrics", "/loglevel", "/healthz", "/healthz/mirrors", "/readyz", "/api/mirrors", "/api/partitions",
			"/api/actors", "/api/nodes", "/api/groups", "/api/journal", "/api/nothing",
			"/debug/pprof/", "/debug/pprof/heap?debug=1", "/debug/pprof/goroutine?debug=2", "/debug/pprof/cmdline",
			"/debug/pprof/heap", "/debug/pprof/trace?seconds=0.1", "/debug/vars",
		} {
			f.requestPage(f.ctx, http.MethodGet, "http://"+f.dst.AdminAddr()+path, credentials[0], credentials[1])
		}
	}
}

// crashAndMisconfigure makes the destination node print output that could contain secrets: a
// goroutine dump and startup errors for invalid secret settings. It also runs the tools that dump
// the node's data directory.
func (f *leakFixture) crashAndMisconfigure() {
	f.t.Helper()
	require.NoError(f.t, f.dst.Restart(f.ctx))
	require.NoError(f.t, f.dst.Process().Signal(syscall.SIGQUIT))
	<-f.dst.Process().Done()
	require.Contains(f.t, f.dst.Process().Log(), "goroutine 1 ", "SIGQUIT must dump the goroutines")
	wrong := f.secrets["a wrong password"]
	for _, more := range [][]string{
		{"kagami.secrets.key.file="}, {"kagami.secrets.key.file=" + f.writeFile("other keys", wrong)},
		{"kagami.bootstrap.scram=" + wrong}, {"kagami.bootstrap.scram=SCRAM-SHA-512=[name=x,pass=" + wrong + "]"},
		{"listener.name.clear.plain.sasl.jaas.config=" + wrong},
		{"ssl.keystore.location=/nowhere", "ssl.keystore.password=" + wrong},
		{"listener.name.secure.ssl.keystore.key=" + wrong},
		{"nats.password=" + wrong, "nats.url=nats://u:" + url.QueryEscape(wrong) + "@127.0.0.1:1"},
		{"cluster.password=" + wrong, "cluster.peers=1@127.0.0.1:1"},
		{"kagami.admin.user=", "kagami.admin.password=" + wrong},
	} {
		args := []string{"server", "--config", f.dst.configFile()}
		for _, m := range more {
			args = append(args, "--set", m)
		}
		require.Contains(f.t, f.runTool(f.ctx, "kagami", args...), "exit status", "%s",
			strings.SplitN(more[0], "=", 2)[0])
	}
	f.runTool(f.ctx, "kagami", "audit", "--mirror", leakMarker, "--data", f.dst.DataDir())
	logs, err := filepath.Glob(filepath.Join(f.dst.DataDir(), "__cluster_metadata-0", "*.log"))
	require.NoError(f.t, err)
	f.runTool(f.ctx, "kafka-dump-log", "--files", strings.Join(logs, ","), "--print-data-log")
}
