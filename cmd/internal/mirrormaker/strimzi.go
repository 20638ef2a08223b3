package mirrormaker

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"kagami/internal/config"
)

// secretsDir is where the Helm chart mounts each Secret in mirrorSecrets.
const secretsDir = "/etc/kagami/secrets/" //nolint:gosec // This is a path, not a credential.

var errorLine = regexp.MustCompile(`line \d+`)

// readResources reads the KafkaMirrorMaker2 resources in a stream of Kubernetes objects and lists of them.
func readResources(text []byte) (deployments []*deployment, _ error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for {
		var object map[string]any
		err := decoder.Decode(&object)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil { // it may quote a secret
			return nil, fmt.Errorf("%s is not valid YAML for a Kubernetes object; "+
				"correct it, or render it first if it is a template",
				cmp.Or(errorLine.FindString(err.Error()), "the input"))
		}
		items, _ := object["items"].([]any)
		for _, item := range append(items, object) {
			if resource, _ := item.(map[string]any); resource["kind"] == "KafkaMirrorMaker2" {
				deployments = append(deployments, readResource(resource, len(deployments)+1))
			}
		}
	}
	if len(deployments) == 0 {
		return nil, errors.New("no object has the kind KafkaMirrorMaker2; " +
			"give such a resource, or the properties file of connect-mirror-maker.sh")
	}
	return deployments, nil
}

// flatten stores the scalars below value by their paths. The path of a mapping or a list is stored too, as taken.
func (d *deployment) flatten(path string, value any) {
	switch v := value.(type) {
	case map[string]any:
		d.taken[path] = true
		for key, child := range v {
			d.flatten(path+"."+key, child)
		}
	case map[any]any:
		d.taken[path] = true
		for key, child := range v {
			d.flatten(fmt.Sprint(path, ".", key), child)
		}
	case []any:
		d.taken[path] = true
		for i, child := range v {
			d.flatten(fmt.Sprintf("%s[%d]", path, i), child)
		}
	case nil:
	default:
		d.values[path] = fmt.Sprint(v)
	}
}

// items returns the paths of the mappings in a list.
func (d *deployment) items(list string) (paths []string) {
	for i := 0; d.taken[fmt.Sprintf("%s[%d]", list, i)]; i++ {
		paths = append(paths, fmt.Sprintf("%s[%d]", list, i))
	}
	return paths
}

// readResource reads both v1beta2, whose mirrors name entries of spec.clusters, and v1, whose mirrors contain their
// source.
func readResource(resource map[string]any, number int) *deployment {
	d := &deployment{
		name:   fmt.Sprint("KafkaMirrorMaker2 resource ", number),
		values: map[string]string{},
		taken:  map[string]bool{},
	}
	d.flatten("spec", resource["spec"])
	clusters := map[string]string{} // paths by alias
	for _, path := range d.items("spec.clusters") {
		clusters[d.take(path+".alias").value] = path
	}
	for _, mirror := range d.items("spec.mirrors") {
		if !d.taken[mirror+".sourceConnector"] {
			continue
		}
		f := &flow{deployment: d, path: mirror}
		f.source = d.take(mirror+".sourceCluster", mirror+".source.alias").value
		f.target = d.take("spec.connectCluster", mirror+".targetCluster", "spec.target.alias").value
		cluster := mirror + ".source"
		if !d.taken[cluster] {
			cluster = clusters[f.source]
		}
		own := mirror + ".sourceConnector.config."
		consumer := []string{
			cluster + ".authentication.config.", cluster + ".config.", own + "source.cluster.", own + "consumer.",
			own + "source.consumer.",
		}
		f.client = func(key string) setting { return d.take(prefixed(consumer, key)...) }
		f.option = func(key string) setting { return d.connectorOption(mirror, key) }
		f.prepare = func() { f.convertCluster(cluster) }
		d.flows = append(d.flows, f)
	}
	d.explain = d.explainField
	return d
}

// patternFields maps the connectors' settings to the fields of a mirror that override them, with the strongest last.
var patternFields = map[string][]string{
	"topics": {"topicsPattern"}, "topics.exclude": {"topicsBlacklistPattern", "topicsExcludePattern"},
	"groups": {"groupsPattern"}, "groups.exclude": {"groupsBlacklistPattern", "groupsExcludePattern"},
}

func (d *deployment) connectorOption(mirror, key string) setting {
	connector := ".sourceConnector"
	if strings.HasPrefix(key, "group") {
		connector = ".checkpointConnector"
	}
	keys := []string{mirror + connector + ".config." + key}
	for _, field := range patternFields[key] {
		keys = append(keys, mirror+"."+field)
	}
	return d.take(keys...)
}

var (
	// clusterOrMirror splits a path into the cluster or the mirror to which it belongs, and the rest.
	clusterOrMirror = regexp.MustCompile(`^(spec\.(?:target|(?:clusters|mirrors)\[\d+\]))\.(.+)$`)
	specField       = regexp.MustCompile(`^spec\.\w+`)
)

func (d *deployment) explainField(path string) (name, why string) {
	parts := clusterOrMirror.FindStringSubmatch(path)
	if parts == nil {
		return specField.FindString(path), "Kagami does not run on Kafka Connect, and its Helm chart has values for " +
			"its own pods"
	}
	switch owner := parts[1]; {
	case !strings.HasPrefix(owner, "spec.mirrors") && !d.taken[owner+".bootstrapServers"]:
		return owner, reasonOtherCluster
	case strings.HasPrefix(owner, "spec.mirrors") && !d.converted(owner):
		return owner, reasonOtherFlow
	}
	if _, key, ok := strings.Cut(path, ".config."); ok {
		return path, reason(key)
	}
	return path, config.MirrorMakerAdvice(path[strings.LastIndexByte(path, '.')+1:])
}

// converted reports whether the mirror at a path is in the output.
func (d *deployment) converted(mirror string) bool {
	return slices.ContainsFunc(d.flows, func(f *flow) bool { return f.path == mirror && f.configs != nil })
}

// convertCluster adds the configs that Strimzi derives from the fields of the source cluster.
func (f *flow) convertCluster(cluster string) {
	if servers := f.take(cluster + ".bootstrapServers"); servers.value != "" {
		f.set(config.BootstrapServers, servers)
	}
	protocol := "PLAINTEXT"
	if f.taken[cluster+".tls"] {
		protocol = "SSL"
		f.convertTrust(f.items(cluster + ".tls.trustedCertificates"))
	}
	if f.convertAuthentication(cluster + ".authentication.") {
		protocol = "SASL_" + protocol
	}
	f.configs[keyProtocol] = entry{yaml: protocol}
}

func (f *flow) convertTrust(certificates []string) {
	if len(certificates) == 0 {
		return
	}
	f.configs[config.SSLTruststoreType] = entry{yaml: "PEM"}
	first := certificates[0]
	if key := f.take(first + ".certificate").value; key != "" && len(certificates) == 1 {
		f.setMounted(config.SSLTruststoreCerts, first, key, "")
		return
	}
	f.setMounted(config.SSLTruststoreCerts, first, "trusted.pem",
		"Add the key trusted.pem to it, with all certificates that trustedCertificates selects.")
	for _, certificate := range certificates {
		f.take(certificate+".secretName", certificate+".certificate", certificate+".pattern")
	}
}

// convertAuthentication converts the fields with the prefix auth, and reports whether they describe a SASL login.
func (f *flow) convertAuthentication(auth string) (sasl bool) {
	switch kind := f.take(auth + "type"); kind.value {
	case "":
		return false
	case "tls":
		secret := auth + "certificateAndKey"
		f.configs[config.SSLKeystoreType] = entry{yaml: "PEM"}
		f.setMounted(config.SSLKeystoreChain, secret, f.take(secret+".certificate").value, "")
		f.setMounted(config.SSLKeystoreKey, secret, f.take(secret+".key").value, "")
		return false
	case "plain", "scram-sha-256", "scram-sha-512":
		f.take(auth+"username", auth+"passwordSecret.password")
		f.configs[keyMechanism] = entry{yaml: strings.ToUpper(kind.value)}
		f.setMounted(config.SASLJAAS, auth+"passwordSecret", config.SASLJAAS,
			"A KafkaUser's Secret has this key. To another Secret, add it with a whole JAAS entry for the username "+
				"and the password.")
		return true
	case "oauth":
		f.take(auth+"clientId", auth+"clientSecret.key", auth+"scope")
		f.configs[keyMechanism] = entry{yaml: "OAUTHBEARER"}
		if endpoint := f.take(auth + "tokenEndpointUri"); endpoint.value != "" {
			f.set(keyEndpoint, endpoint)
		}
		f.setMounted(config.SASLJAAS, auth+"clientSecret", config.SASLJAAS,
			"Add this key to it, with a JAAS entry that has clientId, clientSecret and any scope. "+
				"Kagami supports only the client credentials grant.")
		return true
	case "custom":
		return f.take(auth+"sasl").value == "true"
	default:
		f.notef("Review: %s is unknown. Add the login to the configs.", kind.key)
		return false
	}
}

// setMounted refers to a key of the Secret that the field at path names.
func (f *flow) setMounted(mirrorKey, path, secretKey, note string) {
	name := f.take(path + ".secretName").value
	if !plainName.MatchString(name) || !plainName.MatchString(secretKey) {
		f.setSecret(mirrorKey, "Review: "+path+" names no Secret and key. Write the value to this file.")
		return
	}
	f.configs[mirrorKey] = entry{
		fileReference(secretsDir + name + "/" + secretKey),
		"List the Secret " + name + " in the Helm chart's mirrorSecrets. " + note,
	}
}
