package drill

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"go.uber.org/zap"

	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/screen"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/node"
)

// Options configures [Prepare].
type Options struct {
	Standby *client.Client
	// Connection has the mirror configs with which the temporary node connects to the standby.
	Connection map[string]string
	Mirror     string        // the standby's mirror; may be empty if it has only one
	Topics     []string      // names or patterns; required
	Since      time.Duration // if positive, older records of topics that are not compacted are left out
	// At and Keep are as in [failover.Options].
	At     *messages.RewindTime
	Keep   []string
	Listen string // [NAME://]HOST:PORT for applications; port 0 selects a free one
	// Security has node settings, of which those for TLS and SASL on the listener are used.
	Security map[string]string
	Dir      string // parent of the data directory; empty for the system's temporary directory
	Log      *zap.Logger
	// Progress reports a task and how many records remain, or -1.
	Progress func(task string, records int64)
}

// The values of [Report].Result.
const (
	Passed = "passed" // the command exited with 0, and an application used the copy
	Unused = "unused" // the command exited with 0, but no application produced, fetched or committed anything
	Failed = "failed"
	Ended  = "ended" // the drill was interrupted, which is how one without a command ends
)

// Report is the record of a drill.
type Report struct {
	Result   string    `json:"result"`
	Began    time.Time `json:"began"`
	Ended    time.Time `json:"ended"`
	Version  string    `json:"kagamiVersion"`
	Command  []string  `json:"command,omitempty"`
	ExitCode *int      `json:"exitCode,omitempty"`
	// RecoveryPointMillis is what a real failover would have lost: the standby's window when the copy failed
	// over. It is -1 if that was unknown.
	RecoveryPointMillis int64 `json:"recoveryPointMs"`
	// FailoverMillis is the time until the copy's topics were writable. RecoveryTimeMillis adds the time that the
	// command took to pass, and is -1 unless it did.
	FailoverMillis     int64 `json:"failoverMs"`
	RecoveryTimeMillis int64 `json:"recoveryTimeMs"`
	// RecordsProduced and BytesFetched count the applications' traffic on the copy.
	RecordsProduced int64 `json:"recordsProduced"`
	BytesFetched    int64 `json:"bytesFetched"`
	// Groups has the groups whose offsets changed on the copy, and Users the principals that logged in.
	Groups []string `json:"groups"`
	Users  []string `json:"users"`
	// Differences says how the copy differed from a real failover, beyond being a single node.
	Differences []string            `json:"differences"`
	Standby     client.MirrorStatus `json:"standby"` // when the copy failed over
	Failover    *failover.Report    `json:"failover"`
}

// Copy is a temporary node. Call [Copy.Close] to remove it.
type Copy struct {
	Report Report

	options  Options
	settings settings
	guard    *Guard // of the data directory
	node     *node.Node
	admin    *client.Client
	point    *messages.RestorePoint          // of the standby; nil unless the copy is rewound
	offsets  map[string]kadm.OffsetResponses // by group, when the applications got access
}

// Prepare returns a copy that has failed over and accepts applications. It changes nothing on the standby.
// If the checks pass but copying or failing over does not, the error wraps a [CopyError].
func Prepare(ctx context.Context, o Options) (_ *Copy, err error) {
	c := &Copy{
		options: o,
		Report: Report{
			Began:       time.Now().UTC().Truncate(time.Second),
			Version:     node.Version(),
			Differences: []string{},
		},
	}
	if err := c.readStandby(ctx); err != nil {
		return nil, err
	}
	if err := c.checkSelection(); err != nil {
		return nil, err
	}
	if err := c.readPoint(ctx); err != nil {
		return nil, err
	}
	if c.settings, err = newSettings(ctx, o, rand.Text()); err != nil {
		return nil, err
	}
	if c.settings.dir, err = os.MkdirTemp(o.Dir, "kagami-drill-"); err != nil {
		return nil, fmt.Errorf("create the data directory, which --dir can put elsewhere: %w", err)
	}
	c.guard = guardDirectory(ctx, c.settings.dir)
	if err := c.prepare(ctx); err != nil {
		return nil, errors.Join(err, c.Close(ctx))
	}
	return c, nil
}

func (c *Copy) prepare(ctx context.Context) error {
	copying := c.settings.private()
	copying[config.CleanerEnable] = "false" // the copy has no window of its own
	private, privateErr := node.NewConfig(copying)
	public, err := node.NewConfig(c.settings.public())
	if err != nil || privateErr != nil {
		return fmt.Errorf("check --listen, and pass the listener's TLS and SASL settings with --config: %w",
			errors.Join(err, privateErr))
	}
	// The key exists only in memory, so files that outlive the process do not reveal the operator's password.
	key, keyErr := secrets.NewKey()
	keys, err := secrets.Parse(key)
	if err := errors.Join(keyErr, err); err != nil {
		return fmt.Errorf("create a secrets key: %w", err)
	}
	private.SetSecretsKeys(keys)
	public.SetSecretsKeys(keys)
	if err := c.start(ctx, private); err != nil {
		return err
	}
	if err := c.copyAndFailOver(ctx); err != nil {
		return err
	}
	if c.offsets, err = c.readOffsets(ctx); err != nil {
		return err
	}
	if err := c.stop(ctx); err != nil {
		return err
	}
	return c.start(ctx, public)
}

// readStandby updates the standby's status in the report.
func (c *Copy) readStandby(ctx context.Context) error {
	topics, err := messages.CompilePatterns(c.options.Topics)
	if err != nil {
		return err
	}
	mirrors, err := c.options.Standby.Status(ctx, c.options.Mirror, topics)
	if err != nil {
		return err
	}
	if len(mirrors) > 1 {
		return errors.New("the cluster has several mirrors; select one with --mirror")
	}
	if unused := client.UnusedPattern(mirrors, topics); unused != "" || len(mirrors[0].Topics) == 0 {
		return fmt.Errorf("mirror %s has no topic that matches %q", mirrors[0].Name, unused)
	}
	c.Report.Standby = mirrors[0]
	c.Report.RecoveryPointMillis = mirrors[0].RPOMillis
	return nil
}

// checkSelection refuses the topics that a real failover would refuse.
func (c *Copy) checkSelection() error {
	if missing := failover.UnselectedPeers(c.Report.Standby); len(missing) > 0 {
		return fmt.Errorf("the selected topics share transactions with others, so add these to --topics: %s; "+
			"kagami status --json lists them as consistentPoints", screen.Names(missing, false))
	}
	return nil
}

func (c *Copy) start(ctx context.Context, cfg node.Config) (err error) {
	if c.node, err = node.Start(ctx, cfg, c.options.Log, zap.NewAtomicLevel()); err != nil {
		return fmt.Errorf("start the temporary node: %w", err)
	}
	c.admin, err = client.New(kgo.SeedBrokers(c.node.Addr(privateListener)), kgo.Dialer(network.From(ctx).Dial),
		kgo.SASL(plain.Auth{User: privateUser, Pass: c.settings.password}.AsMechanism()))
	return err
}

func (c *Copy) stop(ctx context.Context) error {
	if c.admin != nil {
		c.admin.Close()
	}
	stopping := c.node
	c.node = nil
	c.admin = nil
	if stopping == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), node.CloseTimeout)
	defer cancel()
	return stopping.Close(ctx)
}

// Address returns the HOST:PORT for applications.
func (c *Copy) Address() string { return c.settings.address(c.node.Addr(c.settings.listener)) }

// Protocol returns the security.protocol for applications.
func (c *Copy) Protocol() string { return c.settings.protocol }

// Failed delivers a fatal error of the temporary node.
func (c *Copy) Failed() <-chan error { return c.node.Failed() }

// Finish completes the report. elapsed is how long the applications had the copy. The result [Passed] becomes
// [Unused] if they did nothing.
func (c *Copy) Finish(ctx context.Context, result string, elapsed time.Duration) error {
	r := &c.Report
	r.Result = result
	r.Ended = time.Now().UTC().Truncate(time.Second)
	r.RecoveryTimeMillis = -1
	traffic := c.node.Traffic() // the node has been restarted since the drill itself used it
	r.RecordsProduced = traffic.MessagesIn
	r.BytesFetched = traffic.BytesOut
	r.Groups = []string{}
	r.Users = append([]string{}, c.node.Principals(c.settings.listener)...)
	offsets, err := c.readOffsets(ctx)
	for _, group := range slices.Sorted(maps.Keys(offsets)) {
		changed := false
		offsets[group].Each(func(now kadm.OffsetResponse) {
			before, ok := c.offsets[group].Lookup(now.Topic, now.Partition)
			changed = changed || !ok || before.At != now.At
		})
		if changed {
			r.Groups = append(r.Groups, group)
		}
	}
	switch {
	case result != Passed:
	case r.RecordsProduced == 0 && r.BytesFetched == 0 && len(r.Groups) == 0:
		r.Result = Unused
	default:
		r.RecoveryTimeMillis = r.FailoverMillis + elapsed.Milliseconds()
	}
	return err
}

func (c *Copy) readOffsets(ctx context.Context) (map[string]kadm.OffsetResponses, error) {
	adm := kadm.NewClient(c.admin.Kgo())
	groups, err := adm.ListGroups(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the copy's groups: %w", err)
	}
	offsets := map[string]kadm.OffsetResponses{}
	for name, fetched := range adm.FetchManyOffsets(ctx, groups.Groups()...) {
		offsets[name] = fetched.Fetched // none for a share group
	}
	return offsets, nil
}

// Protected reports whether the standby was protected when the copy failed over.
func (r *Report) Protected() bool { return r.Standby.Status == protection.Protected }

// Close stops the node and deletes its data, even if ctx has ended.
func (c *Copy) Close(ctx context.Context) error {
	defer deadline.Pause(ctx)()
	defer c.guard.Close()
	_ = c.stop(ctx) // an unclean stop harms only the data that is deleted next
	return os.RemoveAll(c.settings.dir)
}
