package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"kagami/client"
	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/drill"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/progress"
	"kagami/cmd/internal/screen"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/node"
)

// drillGrace is how long an interrupted command may take to exit, and a drill to record its result.
const drillGrace = 10 * time.Second

// drillRun is one invocation of kagami drill.
type drillRun struct {
	drill.Options
	conn                              *connection
	topics, keep, nodeConfig, outFile string
	all                               bool
}

func drillCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "drill [-- COMMAND...]", Short: "Rehearse a failover on a temporary copy, while the mirror keeps running",
		Long: `Copy the standby to a temporary node on this machine, fail that node over, and run a command against it.
The copy has the records, group offsets, consistent point, configs, ACLs and SCRAM users that a failover would leave.

The command finds the copy in $KAGAMI_BOOTSTRAP_SERVER, and its exit code becomes that of the drill. A command that neither
produces, consumes nor commits does not pass. Without a command, the drill runs until it is interrupted.
It then writes a report, and deletes the copy.`,
		Example: "  kagami drill --topics 'orders.*' -- ./smoke-test.sh\n  kagami drill --listen " +
			"drill.example.com:9095 --since 1h\n  kagami drill --at 14:05",
		Annotations: map[string]string{inconclusiveOnError: ""},
	}
	d := &drillRun{conn: addConnectionFlags(cmd)}
	fs := cmd.Flags()
	fs.StringVar(&d.Mirror, "mirror", "", "the mirror; required if the cluster has several")
	fs.StringVar(&d.topics, "topics", ".*", "comma-separated topic names or patterns")
	fs.DurationVar(&d.Since, "since", 0, "leave out older records, except in compacted topics (default: copy all)")
	fs.String("at", "", "rewind the copy to "+timeUsage+", as kagami failover --at would")
	fs.StringVar(&d.keep, "keep", "",
		"with --at, comma-separated names or patterns of input topics that keep their later records")
	fs.StringVar(&d.Listen, "listen", "127.0.0.1:0",
		"`[NAME://]HOST:PORT` for the applications; NAME defaults to the protocol in --command-config")
	fs.StringVar(&d.nodeConfig, "config", "", "node properties `FILE` with the TLS and SASL settings of that listener")
	fs.StringVar(&d.Dir, "dir", "", "`DIRECTORY` for the copy (default: the system's temporary directory)")
	fs.StringVar(&d.outFile, "report", "", "`FILE` for the report (default: drill-TIME.json)")
	addTimeoutFlag(cmd, noTimeout)
	addShowAllFlag(cmd)
	cmd.RunE = d.run
	return cmd
}

func (d *drillRun) run(cmd *cobra.Command, args []string) (err error) {
	// Neither a closed terminal or pipe nor a second interrupt may leave the copy behind.
	ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGHUP)
	defer stop()
	ignored := make(chan os.Signal, 1)
	signal.Notify(ignored, syscall.SIGPIPE, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(ignored)
	stderr := cmd.ErrOrStderr()
	cmd.SetContext(ctx)
	d.all = showsAll(cmd)
	if err := d.parse(cmd, args); err != nil {
		return err
	}
	cl, err := d.conn.open(ctx)
	if err != nil {
		return err
	}
	defer cl.Close()
	meter := progress.New(stderr)
	core, _ := newLogCore(node.Config{LogLevel: zap.ErrorLevel}, stderr)
	d.Standby = client.Wrap(cl)
	d.Log = zap.New(core)
	d.Progress = func(task string, left int64) {
		meter.Show(task, left, "offset")
	}
	c, err := drill.Prepare(ctx, d.Options)
	meter.Clear()
	if err != nil {
		if failed, ok := errors.AsType[*drill.CopyError](err); ok && !isInterrupted(ctx) {
			d.storeResult(ctx, stderr, failed.Mirror, time.Now(), drill.Failed)
		}
		return err
	}
	defer func() {
		if closeErr := c.Close(ctx); closeErr != nil {
			err = fmt.Errorf("delete the copy: %w", closeErr)
		}
	}()
	if plan := c.Report.Failover.Rewind; plan != nil {
		_ = printRewindPlan(stderr, plan, d.all) // like the other messages, it must not end the drill
	}
	printf(stderr, "%s writable on the copy at %s (%s).\n",
		plural.Phrase(len(c.Report.Failover.Topics), "topic is", "topics are"), c.Address(), c.Protocol())
	for _, text := range c.Report.Differences {
		printf(stderr, "Note: %s.\n", text)
	}
	began := time.Now()
	result, outcome := exercise(cmd, c, args)
	if err := d.finish(ctx, stderr, c, result, time.Since(began)); err != nil {
		return err
	}
	if c.Report.Result == drill.Unused {
		return errors.New("the command did not use the copy; it must connect to $KAGAMI_BOOTSTRAP_SERVER and " +
			"produce, consume or commit offsets")
	}
	return outcome
}

// parse checks the options before anything is copied.
func (d *drillRun) parse(cmd *cobra.Command, args []string) (err error) {
	if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
		return fmt.Errorf("unexpected argument %q; put -- before the command", args[0])
	} else if len(args) > 0 {
		if _, err := exec.LookPath(args[0]); err != nil {
			return err
		}
	}
	d.Topics = messages.ParseList(d.topics)
	d.Connection = map[string]string{}
	if d.At, err = parseRewindTime(cmd.Flag("at"), time.Now()); err != nil {
		return err
	}
	d.Keep = messages.ParseList(d.keep)
	if d.At == nil && len(d.Keep) > 0 {
		return errors.New("--keep needs --at")
	}
	if d.At != nil && d.Since != 0 {
		return errors.New("--at and --since exclude each other")
	}
	if d.Since < 0 {
		return errors.New("--since must not be negative")
	}
	d.outFile = cmp.Or(d.outFile, "drill-"+time.Now().UTC().Format("20060102T150405Z")+".json")
	if err := checkWritable(d.outFile); err != nil {
		return fmt.Errorf("choose another --report: %w", err)
	}
	if d.conn.CommandConfig != "" {
		if d.Connection, err = kafkacli.LoadMirrorConfig(d.conn.CommandConfig, io.Discard); err != nil {
			return err
		}
	}
	d.Connection[config.BootstrapServers] = d.conn.Bootstrap
	if d.nodeConfig != "" {
		d.Security, err = kafkacli.LoadProperties(d.nodeConfig)
	}
	return err
}

// checkWritable returns an error if file cannot be written. It leaves the file as it was.
func checkWritable(file string) error {
	_, missing := os.Lstat(file)
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if err := f.Close(); err != nil || missing == nil {
		return err
	}
	return os.Remove(file)
}

// exercise runs the command, or waits for an interrupt. It returns the drill's result, and the error with which
// the drill exits.
func exercise(cmd *cobra.Command, c *drill.Copy, args []string) (result string, _ error) {
	ctx := cmd.Context()
	if len(args) == 0 {
		printf(cmd.ErrOrStderr(), "Press Ctrl+C to end the drill.\n")
		select {
		case <-ctx.Done():
			return drill.Ended, nil
		case err := <-c.Failed():
			return drill.Failed, fmt.Errorf("the temporary node failed: %w", err)
		}
	}
	child := exec.CommandContext(ctx, args[0], args[1:]...)
	child.Env = append(os.Environ(), "KAGAMI_BOOTSTRAP_SERVER="+c.Address())
	child.Stdout = cmd.OutOrStdout()
	child.Stderr = cmd.ErrOrStderr()
	// Reading a terminal would suspend the group.
	if in, ok := cmd.InOrStdin().(*os.File); !ok || !progress.IsTerminal(in) {
		child.Stdin = cmd.InOrStdin()
	}
	guard := drill.GuardProcessGroup(ctx)
	defer guard.Close()
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: guard.Group()}
	signalGroup := func(s syscall.Signal) error { return syscall.Kill(-cmp.Or(guard.Group(), child.Process.Pid), s) }
	child.Cancel = func() error {
		deadline.Pause(ctx) // for good, because the drill only ends from here on
		return signalGroup(syscall.SIGTERM)
	}
	child.WaitDelay = drillGrace
	err := child.Run()
	if child.Process != nil { // processes that the command has left running would outlive the copy
		_ = signalGroup(syscall.SIGKILL)
	}
	code := child.ProcessState.ExitCode()
	c.Report.Command = args
	c.Report.ExitCode = &code
	switch {
	case isInterrupted(ctx):
		return drill.Ended, errors.New("the command was interrupted")
	case ctx.Err() != nil:
		return drill.Failed, context.Cause(ctx)
	case code == 0:
		return drill.Passed, nil
	case code > 0:
		return drill.Failed, exitError(code)
	}
	return drill.Failed, err
}

// isInterrupted reports whether ctx has ended for another reason than the timeout.
func isInterrupted(ctx context.Context) bool {
	return ctx.Err() != nil && !errors.Is(context.Cause(ctx), deadline.ErrExceeded)
}

// finish writes the report and stores the result on the standby, even if ctx has ended.
func (d *drillRun) finish(ctx context.Context, w io.Writer, c *drill.Copy, result string, elapsed time.Duration) error {
	deadline.Pause(ctx) // for good: only the cleanup follows
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drillGrace)
	defer cancel()
	r := &c.Report
	if err := c.Finish(ctx, result, elapsed); err != nil {
		printf(w, "Warning: the report may lack groups: %v\n", err)
	}
	printDrill(w, r, d.all)
	if r.Result != drill.Ended || len(r.Command) == 0 { // an interrupted test says nothing about a failover
		d.storeResult(ctx, w, r.Standby.Name, r.Ended, r.Result)
	}
	text, err := json.MarshalIndent(r, "", "  ")
	if err := errors.Join(err, os.WriteFile(d.outFile, append(text, '\n'), 0o600)); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	printf(w, "The report is in %s.\n", d.outFile)
	return nil
}

// storeResult sets what the status of the mirror says about its last drill, even if ctx has ended. A look at an earlier
// time says nothing about a failover now.
func (d *drillRun) storeResult(ctx context.Context, w io.Writer, mirror string, at time.Time, result string) {
	deadline.Pause(ctx) // for good: only the cleanup follows
	if d.At != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drillGrace)
	defer cancel()
	cl, err := d.conn.open(ctx) // an interrupt has closed the first client
	if err == nil {
		defer cl.Close()
		err = client.Wrap(cl).AlterMirrorConfigs(ctx, mirror,
			map[string]*string{config.MirrorLastDrill: new(timefmt.Time(at) + " " + result)})
	}
	if err != nil {
		printf(w, "Warning: kagami status will not show this drill, which needs ALTER_CONFIGS on the mirror: %v\n", err)
	}
}

func printDrill(w io.Writer, r *drill.Report, all bool) {
	if r.Result == drill.Unused {
		printf(w, "\nThe drill tested nothing: the command succeeded, but no application used the copy.\n")
	} else {
		printf(w, "\nThe drill %s.\n", r.Result)
	}
	if r.RecoveryPointMillis < 0 {
		printf(w, "Recovery point: unknown\n")
	} else {
		printf(w, "Recovery point: a failover would have lost at most the last %s of writes\n",
			timefmt.Millis(r.RecoveryPointMillis))
	}
	printf(w, "Recovery time:  the topics were writable after %s", timefmt.Millis(r.FailoverMillis))
	if r.RecoveryTimeMillis >= 0 {
		printf(w, ", and the command had passed after %s", timefmt.Millis(r.RecoveryTimeMillis))
	}
	list := func(names []string) string { return cmp.Or(screen.Names(names, all), "none") }
	printf(w, "\nTraffic:        %s produced, %s fetched",
		plural.Count(r.RecordsProduced, "record"), plural.Count(r.BytesFetched, "byte"))
	printf(w, "\nGroups:         %s\nUsers:          %s\n", list(r.Groups), list(r.Users))
	if !r.Protected() {
		printf(w, "Warning: the standby was %s: %s\n",
			r.Standby.Status, escape.OneLine(cmp.Or(r.Standby.Reason, "see kagami status")))
	}
}
