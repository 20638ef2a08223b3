package kafkacli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/client"
	"kagami/cmd/internal/screen"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

// mirrorsTool holds the options and the client for one invocation of kafka-cluster-mirrors.
type mirrorsTool struct {
	Streams
	*flags
	MirrorOptions
	mirrorConfig string
	consistent   bool
	actions      map[string]*bool

	client       *client.Client
	pollInterval time.Duration // how often --wait checks the partition states
	// source connects to a mirror's source. kagami mirror leaves it nil, so the cluster lists the source's topics.
	source func(ctx context.Context, mirror string, configs map[string]string) (mirrorSource, error)

	// native is set for kagami mirror, which the KIP does not bind. It words its results differently, and its start
	// accepts the topics that the mirror is copying already.
	native bool
}

// action describes an action option, such as --start, and the options that it requires.
type action struct {
	name       string
	topicsVerb string // if set, --topics is required and the error message uses this verb
	noMirror   bool   // whether the action may be used without --mirror
	run        func(*mirrorsTool, context.Context) error
}

func mirrorActions() []action {
	return []action{
		{name: "create", run: (*mirrorsTool).create},
		{name: "start", topicsVerb: "starting", run: (*mirrorsTool).start},
		{name: "stop", topicsVerb: "stopping", run: (*mirrorsTool).stop},
		{name: "delete", run: (*mirrorsTool).delete},
		{name: "pause", topicsVerb: "pausing", run: (*mirrorsTool).pause},
		{name: "resume", topicsVerb: "resuming", run: (*mirrorsTool).resume},
		{name: "recover", topicsVerb: "recovering", run: (*mirrorsTool).recover},
		{name: "list", noMirror: true, run: (*mirrorsTool).list},
		{name: "describe", noMirror: true, run: (*mirrorsTool).describe},
	}
}

const oneAction = "Command must include exactly one action: --create, --start, --stop, --delete, --pause, --resume, " +
	"--recover, --list, or --describe"

// ClusterMirrors runs kafka-cluster-mirrors (KIP-1279) and returns its exit code.
func ClusterMirrors(ctx context.Context, args []string, s Streams) int {
	t := newMirrorsTool(s)
	return t.execute(ctx, args, s, t.run)
}

func newMirrorsTool(s Streams) *mirrorsTool {
	f := newFlags("kafka-cluster-mirrors", "This tool creates cluster mirrors and manages mirrored topics.")
	t := &mirrorsTool{
		Streams:       s,
		flags:         f,
		actions:       map[string]*bool{},
		source:        openSource,
		pollInterval:  waitPollInterval,
		MirrorOptions: MirrorOptions{All: true},
	}
	f.stringOptionVar(&t.Connection.Bootstrap, "bootstrap-server", "server to connect to",
		"REQUIRED: The destination cluster. :9094 means localhost:9094.")
	f.stringOptionVar(&t.Connection.CommandConfig, "command-config", "property file",
		"Properties file with the admin client's configs for the destination cluster.")
	for name, help := range map[string]string{
		"create":   "Create a mirror. Requires --mirror and --mirror-config.",
		"start":    "Start mirroring topics. Requires --mirror and --topics.",
		"stop":     "Stop mirroring topics and make them writable (failover). Requires --mirror and --topics.",
		"delete":   "Delete a mirror. All of its topics must be stopped. Requires --mirror.",
		"pause":    "Pause mirroring topics. Requires --mirror and --topics.",
		"resume":   "Resume paused topics. Requires --mirror and --topics.",
		"recover":  "Return failed partitions to their previous state. Requires --mirror and --topics.",
		"list":     "List all mirrors.",
		"describe": "Show the lag and state of mirror partitions. Use --mirror to select one mirror.",
	} {
		t.actions[name] = f.Bool(name, false, help)
	}
	f.stringOptionVar(&t.Mirror, "mirror", "mirror name",
		"The name of the mirror. Required for all actions except --list and --describe.")
	f.stringOptionVar(&t.mirrorConfig, "mirror-config", "property file",
		"Properties file with the source cluster's configs. Required for --create. "+
			"With --start, it overrides the stored configs for listing the source's topics.")
	f.stringOptionVar(&t.Topics, "topics", "names or regex",
		"Comma separated list of topic names or regular expressions, such as my-topic,orders-.*,payments. "+
			"Required for --start, --stop, --pause, --resume and --recover.")
	f.stringOptionVar(&t.Exclude, "exclude", "names or regex",
		"Comma separated list of topic names or regular expressions that are not mirrored. Only with --start.")
	f.BoolVar(&t.JSON, "json", false, "Print JSON. Only with --describe.")
	f.BoolVar(&t.Failed, "failed", false,
		"Show failed partitions only, with retry counter and error. Only with --describe.")
	f.BoolVar(&t.DryRun, "dry-run", false,
		"Change nothing. For each partition, print what would be truncated (--start) "+
			"or has not been mirrored yet (--stop).")
	f.BoolVar(&t.Force, "force", false, "Follow the source even if local records must be moved to quarantine. "+
		"Only with --start and --recover; needs DELETE on the topics.")
	f.BoolVar(&t.consistent, "consistent", false,
		"With --stop, roll topics with transactions back to their consistent point, as kagami failover does.")
	f.BoolVar(&t.Wait, "wait", false,
		"Wait until every partition is STOPPED (--stop) or MIRRORING (--start), and print progress to standard error.")
	f.defaultTimeout = func() time.Duration {
		if t.Wait {
			return waitTimeout
		}
		return toolTimeout
	}
	return t
}

func (t *mirrorsTool) run(ctx context.Context) error {
	a, err := t.validateOptions()
	if err != nil {
		return err
	}
	cl, err := Connect(ctx, t.Connection.Bootstrap, t.Connection.CommandConfig)
	if err != nil {
		return err
	}
	defer cl.Close()
	t.client = client.Wrap(cl)
	return a.run(t, ctx)
}

// validateOptions validates the options and returns the selected action.
func (t *mirrorsTool) validateOptions() (action, error) {
	var a action
	n := 0
	for _, candidate := range mirrorActions() {
		if *t.actions[candidate.name] {
			a = candidate
			n++
		}
	}
	startsOrStops := a.name == "start" || a.name == "stop"
	switch {
	case n != 1:
		return a, &usageError{oneAction, true}
	case t.Connection.Bootstrap == "":
		return a, usagef("--bootstrap-server must be specified")
	case t.Mirror == "" && !a.noMirror:
		return a, usagef("--mirror must be specified")
	case t.mirrorConfig == "" && a.name == "create":
		return a, usagef("--mirror-config must be specified when creating a mirror")
	case len(messages.ParseList(t.Topics)) == 0 && a.topicsVerb != "":
		return a, usagef("--topics must be specified when %s mirror topic(s)", a.topicsVerb)
	case t.Exclude != "" && a.name != "start":
		return a, usagef("--exclude is only valid with --start")
	case t.JSON && a.name != "describe":
		return a, usagef("--json is only supported for describing mirrors")
	case t.Failed && a.name != "describe":
		return a, usagef("--failed is only supported for describing mirrors")
	case t.Force && a.name != "start" && a.name != "recover":
		return a, usagef("--force is only valid with --start and --recover")
	case t.DryRun && a.name != "start" && a.name != "stop":
		return a, usagef("--dry-run is only valid with --start and --stop")
	case t.consistent && (t.DryRun || a.name != "stop"):
		return a, usagef("--consistent is only valid with --stop, without --dry-run")
	case t.Wait && (t.DryRun || !startsOrStops):
		return a, usagef("--wait is only valid with --start and --stop, without --dry-run")
	}
	return a, nil
}

func (t *mirrorsTool) create(ctx context.Context) error {
	props, err := LoadMirrorConfig(t.mirrorConfig, t.Err)
	if err != nil {
		return err
	}
	if err := t.client.CreateClusterMirror(ctx, t.Mirror, ConfigPointers(props)); err != nil {
		return err
	}
	t.outf("Created mirror %s\n", t.Mirror)
	WarnIfSourceUnusable(ctx, t.client, t.Connection, t.Mirror, props, t.Err)
	return nil
}

// ConfigPointers converts configs to the form that the client takes.
func ConfigPointers(configs map[string]string) map[string]*string {
	out := make(map[string]*string, len(configs))
	for k, v := range configs {
		out[k] = &v
	}
	return out
}

// createCheckTimeout limits the connection test that follows --create. It gives the nodes time to
// try the source's bootstrap servers and then its brokers.
const createCheckTimeout = 12 * time.Second

// WarnIfSourceUnusable asks the nodes to connect to the new mirror's source, and prints a warning
// for each problem. The request includes the configs, because testing supplied configs needs only
// CREATE on the mirror, whereas testing the stored ones needs ALTER.
func WarnIfSourceUnusable(
	ctx context.Context, c *client.Client, conn protection.Connection, mirror string,
	configs map[string]string, w io.Writer,
) {
	ctx, cancel := context.WithTimeout(ctx, createCheckTimeout)
	defer cancel()
	findings, err := c.CheckMirrorSource(ctx, messages.SourceCheck{
		Mirror:         mirror,
		Configs:        configs,
		ConnectionOnly: true,
	})
	// Do not warn if the cluster lacks CheckMirrorSource, which only Kagami implements.
	if err != nil && !errors.Is(err, client.ErrNoMirroring) {
		printf(w, "Warning: the source could not be checked: %v\n", err)
	}
	findings = slices.DeleteFunc(findings, func(f client.Finding) bool {
		return f.Status == messages.CheckOK || f.Check == "nodes"
	})
	for _, f := range findings {
		printf(w, "Warning: %s. %s\n", escape.OneLine(strings.TrimSuffix(f.Message, ".")), conn.Complete(f.Fix, mirror))
	}
	if len(findings) > 0 {
		printf(w, "Correct the mirror's settings with kagami mirror alter, and test them with: %s\n",
			conn.Command("check", mirror))
	}
}

func (t *mirrorsTool) delete(ctx context.Context) error {
	if err := t.client.DeleteClusterMirror(ctx, t.Mirror); err != nil {
		return err
	}
	if t.JSON {
		return t.printJSON(map[string]any{"mirror": t.Mirror, "deleted": true})
	}
	t.outf("Deleted mirror %s\n", t.Mirror)
	return nil
}

// describeMirror returns the mirror that --mirror names. It has no partitions if no node reports it.
func (t *mirrorsTool) describeMirror(ctx context.Context) (*client.DescribedMirror, error) {
	d, err := t.client.DescribeClusterMirrors(ctx, []string{t.Mirror}, client.DescribeOptions{})
	if err != nil {
		return nil, err
	}
	m := cmp.Or(d.Mirrors[t.Mirror], &client.DescribedMirror{Name: t.Mirror})
	return m, t.withMirrorName(m.Err)
}

// mirrorTopics returns the mirror's topics that match --topics, sorted. DescribeClusterMirrors
// omits topics that have no partition state yet, but a failover must include them, so topics are
// also looked up by their mirror.name config.
func (t *mirrorsTool) mirrorTopics(ctx context.Context) ([]string, *client.DescribedMirror, error) {
	patterns, err := messages.CompilePatterns(messages.ParseList(t.Topics))
	if err != nil {
		return nil, nil, err
	}
	m, err := t.describeMirror(ctx)
	if err != nil {
		return nil, nil, err
	}
	topics := map[string]struct{}{}
	for _, p := range m.Partitions {
		topics[p.Topic] = struct{}{}
	}
	members, err := t.client.MirrorTopics(ctx)
	if err != nil {
		t.errf("Warning: topics that have no state yet may be missing: %v\n", err)
	}
	for topic, member := range members {
		if member.Mirror == t.Mirror {
			topics[topic] = struct{}{}
		}
	}
	maps.DeleteFunc(topics, func(topic string, _ struct{}) bool { return !patterns.Match(topic) })
	return slices.Sorted(maps.Keys(topics)), m, nil
}

func (t *mirrorsTool) stop(ctx context.Context) error {
	topics, m, err := t.mirrorTopics(ctx)
	if err != nil {
		return err
	}
	if t.DryRun {
		options := client.StopOptions{Patterns: messages.ParseList(t.Topics)}
		return errors.Join(t.dryRunStop(ctx, topics, m), t.client.AuthorizeStop(ctx, t.Mirror, topics, options))
	}
	stop := t.client.StopMirrorTopics
	if t.consistent {
		stop = t.client.StopMirrorTopicsAtConsistentPoint
	}
	results, err := stop(ctx, t.Mirror, topics, messages.ParseList(t.Topics)...)
	if err != nil {
		return err
	}
	if len(topics) == 0 {
		t.outf("No matching topics found in mirror %s. Patterns moved to its exclude list.\n", t.Mirror)
		return nil
	}
	t.noteWritable(m, results.Accepted())
	t.printOffsetSyncAges(results)
	t.warnIfNotCaughtUp(m, results.Accepted())
	return t.printResultsAndWait(ctx, results, "Stopped mirroring for %d %s", messages.StateStopped)
}

// noteWritable names those of the topics that accepted writes on this cluster before the stop.
func (t *mirrorsTool) noteWritable(before *client.DescribedMirror, topics []string) {
	if before.Report == nil {
		return
	}
	note := protection.Finding{Text: "already writable on this cluster, which the stop does not change"}
	for _, topic := range topics {
		if before.Report.Cycle[topic].State.Writes() == cycle.Kagami {
			note.Topics = append(note.Topics, topic)
		}
	}
	if len(note.Topics) > 0 {
		t.errf("Note: %s.\n", note)
	}
}

// warnIfNotCaughtUp prints a warning if any partition of the topics had a non-zero or unknown lag
// just before it was stopped.
func (t *mirrorsTool) warnIfNotCaughtUp(before *client.DescribedMirror, topics []string) {
	count := 0
	for _, p := range before.Partitions {
		if p.Lag != 0 && p.State != messages.StateStopped.String() && slices.Contains(topics, p.Topic) {
			count++
		}
	}
	if count > 0 {
		t.errf("Warning: %s had a non-zero or unknown lag and may lack records of the source; "+
			"--describe shows the last known lag.\n",
			plural.Count(count, "partition"))
	}
}

// printOffsetSyncAges prints to standard error how long ago the group offsets of the stopped
// topics were copied from the source.
func (t *mirrorsTool) printOffsetSyncAges(results client.TopicResults) {
	topics := map[messages.OffsetSync][]string{}
	for _, r := range results {
		if r.Offsets != nil {
			topics[*r.Offsets] = append(topics[*r.Offsets], r.Topic)
		}
	}
	for _, o := range slices.SortedFunc(maps.Keys(topics), func(a, b messages.OffsetSync) int {
		return cmp.Compare(a.Age, b.Age)
	}) {
		age := fmt.Sprintf("they are %s old", o.Age)
		if o.Age < 0 {
			age = "their age is unknown"
		}
		if o.Final {
			t.errf("Group offsets of %s were copied at the stop; %s.\n", plural.Count(len(topics[o]), "topic"), age)
		} else {
			t.errf("Warning: not all group offsets of [%s] could be copied at the stop; %s. "+
				"Consumers may process records again.\n", strings.Join(topics[o], ", "), age)
		}
	}
}

func (t *mirrorsTool) pause(ctx context.Context) error {
	return t.applyToTopics(ctx, t.client.PauseMirrorTopics, "Paused mirroring for %d %s")
}

func (t *mirrorsTool) resume(ctx context.Context) error {
	return t.applyToTopics(ctx, t.client.ResumeMirrorTopics, "Resumed mirroring for %d %s")
}

func (t *mirrorsTool) recover(ctx context.Context) error {
	send := t.client.RecoverMirrorTopics
	if t.Force {
		send = t.client.ForceRecoverMirrorTopics
	} else if t.selectsHeldPartition(ctx) {
		t.errf("Warning: held partitions are held again a moment later unless the cause is gone; "+
			"confirm the recovery with %s.\n", t.Connection.Command("status", t.Mirror, "--wait", "1m"))
	}
	return t.applyToTopics(ctx, send, "Recovered mirroring for %d %s")
}

func (t *mirrorsTool) selectsHeldPartition(ctx context.Context) bool {
	topics, m, err := t.mirrorTopics(ctx)
	isHeld := func(p client.DescribedPartition) bool { return p.Hold != "" && slices.Contains(topics, p.Topic) }
	return err == nil && slices.ContainsFunc(m.Partitions, isHeld)
}

func (t *mirrorsTool) applyToTopics(
	ctx context.Context, send func(context.Context, string, []string) (client.TopicResults, error), format string,
) error {
	topics, _, err := t.mirrorTopics(ctx)
	if err != nil {
		return err
	}
	if len(topics) == 0 {
		//nolint:staticcheck // The capitalized message is part of the tool's stable output.
		return fmt.Errorf("No matching topics found in mirror %s", t.Mirror)
	}
	results, err := send(ctx, t.Mirror, topics)
	if err != nil {
		return err
	}
	return t.printResults(results, format)
}

// printResults prints one summary line for the accepted topics, and one line to standard error for each
// rejected topic. format begins the summary, and takes the number of topics and the noun.
func (t *mirrorsTool) printResults(results client.TopicResults, format string) error {
	if t.JSON {
		return t.printResultsJSON(results)
	}
	if ok := results.Accepted(); len(ok) > 0 {
		noun := "topic(s)"
		if t.native {
			noun = plural.Word(len(ok), "topic", "topics")
		}
		t.outf(format+" in mirror %s: [%s]\n", len(ok), noun, t.Mirror, screen.Names(ok, t.All))
	}
	failed, more := screen.First(results.Failed(), t.All)
	for _, r := range failed {
		t.errf("%s: %s\n", r.Topic, r.Err)
	}
	if more > 0 {
		t.errf("%s\n", screen.More(more, "rejected topic"))
	}
	if len(failed) > 0 {
		return errPrinted
	}
	return nil
}

// printResultsAndWait prints the result for each topic. With --wait, it then waits for the
// accepted topics to reach the given state.
func (t *mirrorsTool) printResultsAndWait(
	ctx context.Context, results client.TopicResults, format string, state messages.State,
) error {
	err := t.printResults(results, format)
	if accepted := results.Accepted(); t.Wait && len(accepted) > 0 {
		if werr := t.waitForState(ctx, accepted, state); werr != nil {
			return werr
		}
	}
	return err
}

func (t *mirrorsTool) list(ctx context.Context) error {
	mirrors, err := t.client.ListClusterMirrors(ctx)
	if err != nil {
		return err
	}
	if t.JSON {
		rows := []map[string]any{}
		for _, m := range mirrors {
			rows = append(rows, map[string]any{
				"mirror":          m.Name,
				"topics":          m.TopicCount,
				"sourceClusterId": m.SourceClusterID,
				"source":          m.SourceBootstrap,
			})
		}
		return t.printJSON(rows)
	}
	if len(mirrors) == 0 {
		t.outln("No mirrors found")
		return nil
	}
	columns := []column{
		{title: "MIRROR", width: 30}, {title: "TOPICS", width: 10}, {title: "CLUSTER-ID", width: 26},
		{title: "BOOTSTRAP-SERVER", width: 50},
	}
	var cells [][]string
	for _, m := range mirrors {
		cells = append(cells, []string{m.Name, fmt.Sprint(m.TopicCount), m.SourceClusterID, m.SourceBootstrap})
	}
	printTable(t.Out, columns, cells)
	return nil
}

// mirrorNotFoundError returns the error of --start for a mirror that does not exist.
func mirrorNotFoundError(mirror string) error {
	//nolint:staticcheck // The capitalized message is part of the tool's stable output.
	return fmt.Errorf("Mirror '%s' not found or has no configuration", mirror)
}

// withMirrorName adds the mirror's name to an error that lacks it.
func (t *mirrorsTool) withMirrorName(err error) error {
	if err == nil || strings.Contains(err.Error(), t.Mirror) {
		return err
	}
	if isUnknownMirror(err) {
		return fmt.Errorf("mirror %s: %w Use --list to show the existing mirrors", t.Mirror, err)
	}
	return fmt.Errorf("mirror %s: %w", t.Mirror, err)
}

func isUnknownMirror(err error) bool { return errors.Is(err, messages.ErrUnknownMirror) }
