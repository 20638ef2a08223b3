// Package mirrorfile reads and writes the YAML file that declares mirrors. [Parse] validates a file
// against the definitions in package config, [Mirror.Resolve] reads the values that it refers to, and
// [Format] writes one. A [Watcher] applies a file whenever it changes. No error contains a secret.
package mirrorfile

//go:generate go test . -run TestPublishedSchemaIsUpToDate -update

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"kagami/internal/config"
	"kagami/internal/suggest"
	"kagami/messages"
)

// The keys of the file, other than mirror configs.
const (
	keyMirrors = "mirrors"
	keyTopics  = "topics"
	keyExclude = "exclude"
	keyConfig  = "config"
	keyFile    = "file"
	keyEnv     = "env"
	keyKeep    = "keep"
)

// patternKeys maps the configs that have their own key in the file to that key.
var patternKeys = map[string]string{config.MirrorTopicsInclude: keyTopics, config.MirrorTopicsExclude: keyExclude}

// mirrorMakerFile matches a line that an mm2.properties or a Strimzi resource has, and a mirrors file cannot have.
var mirrorMakerFile = regexp.MustCompile(`(?m)^(clusters *=|kind: *["']?KafkaMirrorMaker2)`)

// Mirror is the declaration of one mirror.
type Mirror struct {
	Name   string
	values map[string]value // by config key
	target *declaredTarget  // nil if there is none
}

// value is a config's text, or says where to find it.
type value struct {
	position  string // FILE:LINE
	text      string
	file, env string
	keep      bool // the cluster keeps the stored value
}

// Load reads and parses a regular file.
func Load(path string) ([]Mirror, error) {
	text, err := readRegularFile(path, fileBytesMax)
	if err != nil {
		return nil, err
	}
	return Parse(path, text)
}

// Read is like [Load], but takes the text from r, which may be a pipe.
func Read(path string, r io.Reader) ([]Mirror, error) {
	text, err := readAtMost(path, r, fileBytesMax)
	if err != nil {
		return nil, err
	}
	return Parse(path, text)
}

// Parse returns the mirrors that text declares, in order. path names the file in errors, and relative
// paths in the file start at its directory. The error has a line "PATH:LINE: problem" for each of the
// first problems.
func Parse(path string, text []byte) ([]Mirror, error) {
	if mirrorMakerFile.Match(text) {
		return nil, fmt.Errorf("%s configures MirrorMaker 2; %s", path, config.ConvertAdvice)
	}
	var root, next yaml.Node
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	switch err := decoder.Decode(&root); {
	case errors.Is(err, io.EOF):
		return nil, fmt.Errorf("%s is empty; it must have the key %s", path, keyMirrors)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	for err := decoder.Decode(&next); !errors.Is(err, io.EOF); err = decoder.Decode(&next) {
		if err != nil || next.Content[0].ShortTag() != "!!null" { // Generators often end with an empty document.
			return nil, fmt.Errorf("%s has several YAML documents; put all mirrors under one key %s", path, keyMirrors)
		}
	}
	if remainingBudget(&root, expandedBytesMax) < 0 {
		return nil, fmt.Errorf("%s is too large once its aliases are expanded; "+
			"declare fewer mirrors or shorter lists in it", path)
	}
	p := &parser{path: path}
	var mirrors []Mirror
	if list := p.fields(root.Content[0], "the file", keyMirrors)[keyMirrors]; list != nil {
		p.eachEntry(list, keyMirrors, func(name, body *yaml.Node) { mirrors = append(mirrors, p.mirror(name, body)) })
	} else if len(p.errs) == 0 {
		p.failf(root.Content[0], "the key %s is missing", keyMirrors)
	}
	if len(p.errs) > 0 {
		return nil, errors.Join(p.errs...)
	}
	return mirrors, nil
}

type parser struct {
	path        string
	errs        []error
	secretFiles int // references so far
}

func (p *parser) position(n *yaml.Node) string { return fmt.Sprintf("%s:%d", p.path, n.Line) }

func (p *parser) failf(n *yaml.Node, format string, args ...any) {
	p.check(n, fmt.Errorf(format, args...))
}

// check records err, if any, at the position of n, and reports whether there was none.
func (p *parser) check(n *yaml.Node, err error) bool {
	if err != nil {
		p.errs = append(p.errs, fmt.Errorf("%s: %w", p.position(n), err))
	}
	return err == nil
}

func followAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func isText(n *yaml.Node) bool { return n.Kind == yaml.ScalarNode && n.ShortTag() != "!!null" }

// firstWord returns s up to the first character that could begin a secret.
func firstWord(s string) string {
	if i := strings.IndexAny(s, "= \t\n"); i >= 0 {
		return s[:i]
	}
	return s
}

// eachEntry calls f for the entries of the mapping n, which errors call what.
func (p *parser) eachEntry(n *yaml.Node, what string, f func(key, value *yaml.Node)) {
	if n.Kind != yaml.MappingNode {
		p.failf(n, "%s must be a mapping of the form KEY: VALUE", what)
		return
	}
	seen := map[string]bool{}
	for pair := range slices.Chunk(n.Content, 2) {
		if len(p.errs) >= errorsMax {
			return
		}
		key := followAlias(pair[0])
		if word := firstWord(key.Value); word != key.Value { // such as a pasted line of a properties file
			p.failf(key, "the key that begins with %q in %s has a space or an equals sign; write KEY: VALUE",
				word, what)
			continue
		}
		if seen[key.Value] {
			p.failf(key, "%s has the key %q twice", what, key.Value)
			continue
		}
		seen[key.Value] = true
		f(key, followAlias(pair[1]))
	}
}

// fields returns the values of a mapping that may have only the known keys.
func (p *parser) fields(n *yaml.Node, what string, known ...string) map[string]*yaml.Node {
	found := map[string]*yaml.Node{}
	p.eachEntry(n, what, func(key, value *yaml.Node) {
		switch closest := suggest.Closest(key.Value, known); {
		case slices.Contains(known, key.Value):
			found[key.Value] = value
		case config.MirrorMakerAdvice(key.Value) != "":
			p.check(key, config.CheckNotMirrorMaker(key.Value))
		case closest != "":
			p.failf(key, "unknown key %q in %s; did you mean %s?", key.Value, what, closest)
		default:
			p.failf(key, "unknown key %q in %s, which takes %s", key.Value, what, strings.Join(known, ", "))
		}
	})
	return found
}

func (p *parser) mirror(name, body *yaml.Node) Mirror {
	m := Mirror{Name: name.Value, values: map[string]value{}}
	before := len(p.errs)
	p.check(name, messages.CheckMirrorName(m.Name))
	fields := p.fields(body, "mirror "+m.Name, keyTopics, keyExclude, keyConfig, keyTarget)
	if fields[keyTarget] != nil {
		m.target = p.target(m.Name, fields[keyTarget])
	}
	for _, key := range slices.Sorted(maps.Keys(patternKeys)) {
		if n := fields[patternKeys[key]]; n != nil {
			m.values[key] = p.literal(key, n)
		}
	}
	if fields[keyConfig] != nil {
		p.eachEntry(fields[keyConfig], keyConfig, func(key, n *yaml.Node) {
			if own := patternKeys[key.Value]; own != "" {
				p.failf(key, "declare %s with the mirror's key %s", key.Value, own)
			} else if p.check(key, config.CheckDeclarable(key.Value)) {
				m.values[key.Value] = p.value(key.Value, n)
			}
		})
	}
	// After another error, a missing key is probably the misspelled one.
	if _, ok := m.values[config.BootstrapServers]; len(p.errs) == before && (!ok || fields[keyTopics] == nil) {
		p.failf(name, "mirror %s needs %s, such as ['.*'], and %s with %s",
			m.Name, keyTopics, keyConfig, config.BootstrapServers)
	}
	return m
}

func (p *parser) value(key string, n *yaml.Node) value {
	v := value{position: p.position(n)}
	switch secret := config.Mirror().Lookup(key).Sensitive(); {
	case !secret && n.Kind == yaml.MappingNode:
		// Other values are shown, so a reference would publish any file of the node.
		p.failf(n, "write the value of %s here; only a secret can be read from a file or the environment", key)
		return v
	case !secret:
		return p.literal(key, n)
	}
	// The error quotes nothing from the node, which may be a secret that was pasted here.
	before := len(p.errs)
	v = p.reference(n)
	hasReference := v.file != "" || v.env != "" || v.keep
	if !hasReference && len(p.errs) == before {
		p.failf(n, "%s is a secret, so it must be {%s: PATH}, {%s: VARIABLE} or {%s: true}",
			key, keyFile, keyEnv, keyKeep)
	}
	return v
}

// reference parses a mapping that says where to find a secret. If n is none, the result has only its position.
func (p *parser) reference(n *yaml.Node) value {
	v := value{position: p.position(n)}
	var kind, arg string
	if n.Kind == yaml.MappingNode && len(n.Content) == 2 && isText(followAlias(n.Content[1])) {
		kind = n.Content[0].Value
		arg = followAlias(n.Content[1]).Value
	}
	switch {
	case kind == keyFile && p.secretFiles == secretFilesMax:
		p.failf(n, "at most %d secrets can be read from files", secretFilesMax)
	case kind == keyFile && arg != "":
		p.secretFiles++
		v.file = arg
		if !filepath.IsAbs(arg) {
			v.file = filepath.Join(filepath.Dir(p.path), arg)
		}
	case kind == keyEnv && arg != "" && arg == firstWord(arg):
		v.env = arg
	case kind == keyKeep && arg == "true":
		v.keep = true
	}
	return v
}

// literal parses a scalar or, for a list config, a sequence of scalars.
func (p *parser) literal(key string, n *yaml.Node) value {
	def := config.Mirror().Lookup(key)
	v := value{position: p.position(n), text: n.Value}
	switch {
	case n.Kind == yaml.SequenceNode && def.Type == config.TypeList:
		var items []string
		for _, item := range n.Content {
			if item = followAlias(item); !isText(item) || strings.Contains(item.Value, ",") {
				p.failf(item, "an item of %s must be a string without commas", key)
				return v
			}
			items = append(items, item.Value)
		}
		v.text = messages.FormatList(items)
	case !isText(n):
		p.failf(n, "%s needs a value of type %s", key, def.Type)
		return v
	}
	p.check(n, config.Mirror().Check(key, v.text))
	return v
}

// Resolve reads the files and variables that the mirror refers to, and returns its configs as
// [messages.ApplyMirror] takes them. Line breaks at the end of a file are dropped. A missing or
// empty file or variable is an error.
func (m Mirror) Resolve() (map[string]*string, error) {
	configs := map[string]*string{}
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(m.values)) {
		v := m.values[key]
		if v.keep {
			configs[key] = nil
			continue
		}
		text, err := v.read()
		if err != nil {
			err = fmt.Errorf("%s: %w", key, err)
		} else {
			err = config.Mirror().Check(key, text)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", v.position, err))
		}
		configs[key] = &text
	}
	return configs, errors.Join(errs...)
}

func (v value) read() (string, error) {
	switch {
	case v.file != "":
		b, err := readRegularFile(v.file, secretBytesMax)
		text := strings.TrimRight(string(b), "\r\n")
		if err == nil && text == "" {
			err = fmt.Errorf("%s is empty", v.file)
		}
		return text, err
	case v.env != "" && os.Getenv(v.env) == "":
		return "", fmt.Errorf("the environment variable %s is not set", v.env)
	case v.env != "":
		return os.Getenv(v.env), nil
	}
	return v.text, nil
}
