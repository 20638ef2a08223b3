// Package initial creates the mirror that "kagami server --mirror-from" describes. [New] validates the
// options, and [Node.Ensure] brings the metadata in line with them. A restart never undoes what an
// operator has changed since.
package initial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// ErrOtherSource is returned by [Node.Ensure] if the mirror exists with a different source.
var ErrOtherSource = errors.New("the mirror already exists with a different source")

// Mirror is a mirror that a node creates when it starts. Create it with New.
type Mirror struct {
	Name    string
	configs map[string]string // the mirror's configs, except mirror.topics.include
	topics  []string          // topic patterns; if there are none, a newly created mirror includes all topics
	source  []string
}

// New validates a mirror's name, configs and topic patterns.
func New(name string, configs map[string]string, topics []string) (Mirror, error) {
	m := Mirror{Name: name, configs: maps.Clone(configs)}
	m.topics = messages.ParseList(configs[config.MirrorTopicsInclude] + "," + messages.FormatList(topics))
	delete(m.configs, config.MirrorTopicsInclude)
	_, err := messages.CompilePatterns(m.topics)
	if err := errors.Join(err, messages.CheckMirrorName(name), config.Mirror().Validate(m.configs)); err != nil {
		return m, err
	}
	source, err := fetch.ParseConfig(m.configs)
	m.source = source.Bootstrap
	return m, err
}

// Node is a running node that creates a [Mirror]. All fields except Secrets are required.
type Node struct {
	ID    messages.NodeID
	Image func() *metadata.Image
	// Submit hands a command to the controller.
	Submit  func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	Secrets *secrets.Ring
	Clock   clock.Clock
	Log     *zap.Logger
}

const (
	ensureRetry   = 200 * time.Millisecond
	ensureTimeout = 2 * time.Minute
)

// Ensure creates the mirror unless it exists or was deleted, and returns a line for the
// operator. It does not contact the source. Every node may call it at every start.
//
// Ensure only stores the mirror's include patterns. The mirror's periodic topic discovery
// then starts the matching topics that do not exist locally. Discovery skips existing topics, so a
// restart cannot undo a failover.
func (n Node) Ensure(ctx context.Context, m Mirror) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, ensureTimeout, messages.ErrTimedOut)
	defer cancel()
	for {
		result, err := n.ensure(ctx, m)
		// Retry if another node created the mirror first, the request timed out, or the controller
		// changed.
		transient := errors.Is(err, messages.ErrMirrorExists) || errors.Is(err, messages.ErrTimedOut) ||
			errors.Is(err, messages.ErrNotController)
		if !transient || n.Clock.Sleep(ctx, ensureRetry) != nil {
			return result, err
		}
	}
}

func (n Node) ensure(ctx context.Context, m Mirror) (result string, err error) {
	image := n.Image()
	seen := image.IsInitialMirror(m.Name)
	switch stored := image.Mirror(m.Name); {
	case image.MirrorVersion() == 0:
		return "is not started, because the feature mirror.version is 0", nil
	case stored != nil:
		result, err = n.updateMirror(ctx, m, stored, seen && len(image.TopicsOfMirror(m.Name)) == 0)
	case seen:
		return "is not created again, because it was deleted; use kagami mirror create, or another --mirror name", nil
	default:
		result, err = n.createMirror(ctx, m)
	}
	if err != nil || seen {
		return result, err
	}
	return result, n.Submit(ctx, messages.NodeRequester(n.ID, messages.MirrorFromRequest),
		messages.NoteInitialMirror{Name: m.Name}).Failure()
}

func (n Node) createMirror(ctx context.Context, m Mirror) (string, error) {
	include := messages.FormatList(m.topics)
	include = cmp.Or(include, ".*")
	cmd := messages.CreateMirror{
		Name:    m.Name,
		Configs: []messages.ConfigChange{{Name: config.MirrorTopicsInclude, Op: messages.ConfigSet, Value: &include}},
	}
	for key, value := range m.configs {
		cmd.Configs = append(cmd.Configs, messages.ConfigChange{Name: key, Op: messages.ConfigSet, Value: &value})
	}
	out := n.Submit(ctx, messages.NodeRequester(n.ID, messages.MirrorFromRequest), cmd)
	return fmt.Sprintf("was created for topics %s of %s", include, messages.FormatList(m.source)), out.Failure()
}

// updateMirror adds new topic patterns to an existing mirror. It keeps the other stored settings,
// because an operator may have changed them. As an exception, it replaces the settings if the
// mirror has no topics (unused) and has never reached its source. A restart can then correct a
// mistyped address or password.
func (n Node) updateMirror(ctx context.Context, m Mirror, stored *metadata.Mirror, unused bool) (string, error) {
	// The node has checked that all secrets can be decrypted.
	current, _ := metadata.OpenConfigs(n.Secrets, messages.ResourceClusterMirror, m.Name, stored.Configs)
	changes := m.differences(current, len(stored.History) > 0)
	source, _ := fetch.ParseConfig(map[string]string{config.BootstrapServers: current[config.BootstrapServers]})
	switch {
	case unused && current[config.MirrorSourceClusterID] == "":
		source.Bootstrap = m.source
	case !slices.ContainsFunc(m.source, func(address string) bool {
		return slices.Contains(source.Bootstrap, address)
	}):
		return "", fmt.Errorf("%w: %s, not %s. It keeps that source and its topics. "+
			"Correct --mirror-from, choose another name with --mirror, or change %s with kafka-configs",
			ErrOtherSource, messages.FormatList(source.Bootstrap), messages.FormatList(m.source),
			config.BootstrapServers)
	case len(changes) > 0:
		var keys []string
		for _, c := range changes {
			keys = append(keys, c.Name)
		}
		n.Log.Warn("the mirror keeps its stored settings, which differ from the command line; "+
			"change them with kafka-configs", zap.String(messages.FieldMirror, m.Name), zap.Strings("keys", keys))
		changes = nil
	}
	// Add the new patterns through a config change, because StartMirrorTopics would override the
	// exclusions left by an earlier stop. Skip patterns that are already included or excluded.
	patterns := stored.Patterns()
	added := slices.DeleteFunc(slices.Clone(m.topics), func(p string) bool {
		return slices.Contains(patterns.Include, p) || slices.Contains(patterns.Exclude, p)
	})
	if len(added) > 0 {
		changes = append(changes, messages.ConfigChange{
			Name:  config.MirrorTopicsInclude,
			Op:    messages.ConfigAppend,
			Value: new(messages.FormatList(added)),
		})
	}
	result := "exists with source " + messages.FormatList(source.Bootstrap)
	if include := append(patterns.Include, added...); len(include) > 0 {
		result += " and topics " + messages.FormatList(include)
	}
	stopped := slices.DeleteFunc(slices.Clone(n.Image().TopicsOfMirror(m.Name)), func(t *metadata.Topic) bool {
		return t.Desired != messages.DesiredStopped
	})
	if len(stopped) > 0 {
		result += "; " + plural.Phrase(len(stopped), "topic was failed over and stays",
			"topics were failed over and stay") + " writable"
	}
	return result, n.alterConfigs(ctx, m.Name, changes)
}

// differences returns the changes that would give a stored mirror the settings of m. stopped means that
// stop requests have added patterns to it.
func (m Mirror) differences(current map[string]string, stopped bool) (changes []messages.ConfigChange) {
	for _, key := range config.Mirror().Names() {
		value, given := m.configs[key]
		old, stored := current[key]
		hasStopPatterns := key == config.MirrorTopicsExclude && stopped
		switch {
		case strings.HasPrefix(key, "mirror.") && (!given || hasStopPatterns):
			// Leave this key unchanged. Start and stop requests and the controller write some
			// mirror.* keys, and the command line must not undo those changes.
		case given && (!stored || old != value):
			changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigSet, Value: &value})
		case !given && stored:
			changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigDelete})
		}
	}
	return changes
}

func (n Node) alterConfigs(ctx context.Context, name string, changes []messages.ConfigChange) error {
	if len(changes) == 0 {
		return nil
	}
	out := n.Submit(ctx, messages.NodeRequester(n.ID, messages.MirrorFromRequest), messages.AlterConfigs{
		Resources: []messages.ResourceChange{{Type: messages.ResourceClusterMirror, Name: name, Changes: changes}},
	})
	return out.Failure()
}
