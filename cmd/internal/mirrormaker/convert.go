// Package mirrormaker converts a configuration of MirrorMaker 2 to a mirrors file, without contacting a cluster.
//
// Both kinds of input become flat settings and the flows that read them. Converting a flow takes the settings that
// have an equivalent, and comments name all that remain. Two rules hold throughout. A mirror selects at least the
// topics that its flow copied, unless a comment names the exception. And a value is printed only if its key is known
// not to be secret and it has the expected form, because a broken line can put a password anywhere.
package mirrormaker

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/internal/mirrorfile"
	"kagami/internal/plural"
)

const inputBytesMax = 16 << 20

var (
	kubernetesObject = regexp.MustCompile(`(?m)^[^#!=\n]*\b(apiVersion|kind)"?:`)
	// plainName matches the aliases, and the names and keys of Kubernetes Secrets, that may be printed.
	plainName = regexp.MustCompile(`^\w[\w.-]*$`)
)

// Convert returns the mirrors file for an mm2.properties, or for the KafkaMirrorMaker2 resources in a YAML stream. It
// has a mirror for each flow into the cluster with the alias destination, which may be empty if all flows have the same
// one. Neither the result nor the error contains a secret.
func Convert(r io.Reader, destination string) (string, error) {
	text, err := io.ReadAll(io.LimitReader(r, inputBytesMax+1))
	if err != nil {
		return "", err
	}
	if len(text) > inputBytesMax {
		return "", fmt.Errorf("the input has more than %d bytes; give only the configuration of MirrorMaker 2",
			inputBytesMax)
	}
	read := readProperties
	if kubernetesObject.Match(text) {
		read = readResources
	}
	deployments, err := read(text)
	if err != nil {
		return "", err
	}
	var all []*flow
	for _, d := range deployments {
		all = append(all, d.flows...)
	}
	flows, err := flowsInto(all, destination)
	if err != nil {
		return "", err
	}
	var out output
	if err := out.mirrors(flows, all); err != nil {
		return "", err
	}
	for _, d := range deployments {
		out.remaining(d)
	}
	if _, err := mirrorfile.Parse("the result", []byte(out.String())); err != nil {
		return "", err
	}
	return out.String(), nil
}

// flowsInto selects the flows of one destination. A file with several would make one cluster copy both directions.
func flowsInto(all []*flow, destination string) ([]*flow, error) {
	byDestination := map[string][]*flow{}
	for _, f := range all {
		if !plainName.MatchString(f.source) || !plainName.MatchString(f.target) {
			return nil, errors.New("a cluster's alias is missing, or has other characters than letters, digits, '.', " +
				"'_' and '-'; correct it")
		}
		byDestination[f.target] = append(byDestination[f.target], f)
	}
	choices := "--to " + strings.Join(slices.Sorted(maps.Keys(byDestination)), " or --to ")
	switch {
	case len(all) == 0:
		return nil, errors.New("no flow copies topics; one needs SOURCE->TARGET.enabled=true, " +
			"or a sourceConnector in Strimzi")
	case destination == "" && len(byDestination) == 1:
		return all, nil
	case destination == "":
		return nil, fmt.Errorf("the flows have several destinations, and each needs a Kagami cluster and a mirrors "+
			"file of its own; choose one with %s", choices)
	case byDestination[destination] == nil:
		return nil, fmt.Errorf("no enabled flow leads to %q; use %s", destination, choices)
	}
	return byDestination[destination], nil
}

// output is the text of a mirrors file.
type output struct{ strings.Builder }

func (o *output) linef(depth int, format string, args ...any) {
	_, _ = o.WriteString(strings.Repeat("  ", depth) + fmt.Sprintf(format, args...) + "\n")
}

const commentWidth = 110

// comment writes a paragraph. Its later lines are indented, so that paragraphs need no empty line between them.
func (o *output) comment(depth int, text string) {
	line := "#"
	for i, word := range strings.Fields(text) {
		if i > 0 && len(line)+len(word) >= commentWidth {
			o.linef(depth, "%s", line)
			line = "#  "
		}
		line += " " + word
	}
	o.linef(depth, "%s", line)
}

func (o *output) mirrors(flows, all []*flow) error {
	for _, f := range all {
		if !slices.Contains(flows, f) {
			o.comment(0, fmt.Sprintf("The flow %s->%s is not in this file. Convert it with --to %[2]s, "+
				"for another Kagami cluster.", f.source, f.target))
		}
	}
	if len(flows) > 1 {
		o.comment(0, "Review: mirrors do not rename topics. If several select the same name, only the first to find "+
			"it copies that topic.")
	}
	o.linef(0, "mirrors:")
	counts := map[string]int{}
	for _, f := range flows {
		name := f.source + "-to-" + f.target
		if counts[name]++; counts[name] > 1 {
			name += fmt.Sprint("-", counts[name])
		}
		if err := f.convert(); err != nil {
			return err
		}
		o.linef(1, "%s:", name)
		for _, note := range f.notes {
			o.comment(2, note)
		}
		o.linef(2, "topics: %s", sequence(f.topics.include))
		o.linef(2, "exclude: %s", sequence(f.topics.exclude))
		o.linef(2, "config:")
		for _, key := range slices.Sorted(maps.Keys(f.configs)) {
			if note := f.configs[key].note; note != "" {
				o.comment(3, note)
			}
			o.linef(3, "%s: %s", key, f.configs[key].yaml)
		}
	}
	return nil
}

// settingName matches the keys that may be printed. The rest of a broken line, such as one of a private key, also
// parses as a key.
var settingName = regexp.MustCompile(`^[\w>\[\]-]+(\.[\w>\[\]-]+)*\.[a-z][\w\[\]-]*$`)

// remaining names the settings that no flow has taken, grouped by the reason.
func (o *output) remaining(d *deployment) {
	byReason := map[string][]string{}
	hidden := 0
	for _, key := range slices.Sorted(maps.Keys(d.values)) {
		if d.taken[key] {
			continue
		}
		name, reason := d.explain(key)
		isStrayWord := reason == "" && d.values[key] == ""
		looksLikeSetting := settingName.MatchString(name) || (reason != "" && plainName.MatchString(name))
		if isStrayWord || !looksLikeSetting {
			hidden++
		} else if !slices.Contains(byReason[reason], name) {
			byReason[reason] = append(byReason[reason], name)
		}
	}
	if len(byReason) > 0 || hidden > 0 {
		_, _ = o.WriteString("\n")
		o.comment(0, "These settings of "+d.name+" were not converted.")
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		names := strings.Join(byReason[reason], ", ")
		o.comment(0, names+": "+cmp.Or(reason, "Kagami has no equivalent")+".")
	}
	if hidden > 0 {
		o.comment(0,
			fmt.Sprintf("Review: %s empty or %s. Such settings are not shown, because they may be parts of a secret.",
				plural.Phrase(hidden, "other setting is", "other settings are"),
				plural.Word(hidden, "has an unusual name", "have unusual names")))
	}
}

// The reasons for which a setting remains, besides those of [config.MirrorMakerAdvice].
const (
	reasonOtherFlow    = "the flow copies no topics, or has another destination"
	reasonOtherCluster = "this cluster is not a source here. Kagami takes the destination's place, " +
		"or feeds it as a target with settings of its own"
)

// reason returns why a setting remains, or "" if it is unknown. key has no prefix of a cluster or a flow.
func reason(key string) string {
	if config.ReachesSource(key) {
		return "MirrorMaker 2 does not use it to read the source"
	}
	return config.MirrorMakerAdvice(key)
}

var plainScalar = regexp.MustCompile(`^[\w/][\w./:-]*\w$`)

// scalar returns printable ASCII text as a YAML scalar.
func scalar(text string) string {
	if plainScalar.MatchString(text) && !strings.EqualFold(text, "null") {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", "''") + "'"
}

func sequence(items []string) string {
	var scalars []string
	for _, item := range items {
		scalars = append(scalars, scalar(item))
	}
	return "[" + strings.Join(scalars, ", ") + "]"
}
