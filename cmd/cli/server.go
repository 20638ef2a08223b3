package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/actors/mirrorservice/initial"
	"kagami/internal/clock"
	"kagami/internal/logdedup"
	"kagami/messages"
	"kagami/node"
	"kagami/persistence"
)

func serverCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "server", Short: "Run a node", Args: noArgs,
		Example: "  kagami server\n  kagami server --mirror-from kafka:9092 --topics 'orders.*'\n  kagami server " +
			"--config server.properties --set log.dirs=/var/lib/kagami",
	}
	file := cmd.Flags().String("config", "", "properties `FILE` with the node's settings")
	overrides := cmd.Flags().StringArray("set", nil, "`KEY=VALUE` that overrides the file; may be repeated")
	o := addMirrorOptions(cmd, "mirror-from",
		"`HOST:PORT` of a cluster to mirror; safe to repeat at every start and on every node")
	fromEnvironment(cmd, "mirror-from", "mirror", "mirror-config", "topics")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := node.LoadConfig(*file, *overrides)
		if err != nil {
			return err
		}
		s.Docs, _ = cmd.Context().Value(docsKey{}).(http.Handler)
		// A node must start whatever is wrong with a mirror's options, because applications may
		// need its data. Only a new single node has nothing else to serve.
		mirror := startupMirror{name: o.name}
		if mirror.settings, mirror.invalid = initialMirror(cmd, o); mirror.invalid != nil && s.IsNewSingleNode() {
			return mirror.invalid
		}
		return runServer(cmd.Context(), s, mirror, cmd.OutOrStdout(), cmd.ErrOrStderr())
	}
	return cmd
}

// startupMirror holds the outcome of parsing the options that describe a mirror.
type startupMirror struct {
	name     string
	settings *initial.Mirror // nil if the options name no source
	invalid  error
}

// ensure applies the options to the running node, and reports the result.
func (m startupMirror) ensure(ctx context.Context, n *node.Node, log *zap.Logger) (result string) {
	err := m.invalid
	if err == nil && m.settings != nil {
		result, err = n.EnsureMirror(ctx, *m.settings)
	}
	switch {
	case ctx.Err() != nil:
		return ""
	case err != nil:
		log.Warn("ignoring the mirror options of the command line",
			zap.String(messages.FieldMirror, m.name), zap.Error(err))
		return "was not set up from the command line: " + err.Error()
	default:
		return result
	}
}

// initialMirror returns the mirror that the node should create at startup, or nil if the command
// line names no source.
func initialMirror(cmd *cobra.Command, o *mirrorOptions) (*initial.Mirror, error) {
	configs, err := o.configs(cmd.ErrOrStderr())
	if configs == nil {
		if err == nil && (cmd.Flags().Changed("topics") || cmd.Flags().Changed("mirror")) {
			err = errors.New("--topics and --mirror need --mirror-from")
		}
		return nil, err
	}
	m, err := initial.New(o.name, configs, messages.ParseList(o.topics))
	return &m, err
}

// exitTimeout is how long a node may take to stop. A disk or a JetStream that hangs would keep it from ever
// finishing, and the next start recovers as after a crash.
const exitTimeout = 25 * time.Second

// addressLinger is how long the process outlives a node whose address disappears with it, as a pod's does. A client
// that returns to its former coordinator meanwhile is refused, and looks for the new one at once. Later it would wait
// for a timeout.
const addressLinger = 10 * time.Second

// runServer runs a node until ctx is canceled or the node fails.
func runServer(ctx context.Context, s node.Config, mirror startupMirror, stdout, stderr io.Writer) error {
	return runWithExitTimeout(ctx, clock.Wall{}, func(ctx context.Context, stopping context.CancelCauseFunc) error {
		return runNode(ctx, stopping, s, mirror, stdout, stderr)
	})
}

// runWithExitTimeout calls run, and abandons it if it has not returned exitTimeout after ctx has ended or run has
// called stopping.
func runWithExitTimeout(
	ctx context.Context, clk clock.Clock, run func(ctx context.Context, stopping context.CancelCauseFunc) error,
) error {
	ctx, stopping := context.WithCancelCause(ctx)
	defer stopping(nil)
	result := make(chan error, 2)
	go func() { result <- run(ctx, stopping) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	defer clk.AfterFunc(exitTimeout, func() {
		result <- fmt.Errorf("stop: %w; exiting although the node has not shut down within %s",
			context.Cause(ctx), exitTimeout)
	})()
	return <-result
}

func runNode(
	ctx context.Context, stopping context.CancelCauseFunc, s node.Config, mirror startupMirror,
	stdout, stderr io.Writer,
) error {
	core, level := newLogCore(s, stderr)
	deduplicated := logdedup.New(core, clock.Wall{})
	defer deduplicated.Close()
	log := zap.New(deduplicated)
	s.ApplyProcessLimits(log)
	n, err := node.Start(ctx, s, log, level)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("%w: is another node running? Otherwise choose free ports with listeners and "+
			"kagami.admin.listen", err)
	case errors.Is(err, persistence.ErrLocked):
		return fmt.Errorf("%w: is another node running? Otherwise choose another directory with log.dirs", err)
	case err != nil && errors.Is(ctx.Err(), context.Canceled):
		// A service manager treats a nonzero exit code after SIGTERM as a failure.
		log.Info("node was stopped before it finished starting", zap.NamedError("reason", err))
		return nil
	case err != nil:
		return err
	}
	for _, ep := range s.Advertised {
		printf(stdout, "kagami node %d of cluster %s: %s at %s\n",
			s.NodeID, n.ClusterID(), ep.Listener, n.Addr(ep.Listener))
	}
	printf(stdout, "kagami node %d: admin at %s, data in %s\n", s.NodeID, n.AdminURL(), s.DataDir)
	if result := mirror.ensure(ctx, n, log); result != "" {
		printf(stdout, "kagami node %d: mirror %s %s\n", s.NodeID, mirror.name, result)
	}
	var ended error
	select {
	case <-ctx.Done():
	case ended = <-n.Failed():
		stopping(ended)
	}
	log.Info("node is shutting down")
	if err := errors.Join(ended, closeNode(ctx, n)); err != nil {
		return fmt.Errorf("stop: %w", err)
	}
	log.Info("node has stopped")
	if s.AddressChanges() {
		_ = clock.Wall{}.Sleep(context.WithoutCancel(ctx), addressLinger) // only a context can make it fail
	}
	return nil
}

func closeNode(ctx context.Context, n *node.Node) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), node.CloseTimeout)
	defer cancel()
	return n.Close(ctx)
}

func newLogCore(s node.Config, w io.Writer) (zapcore.Core, zap.AtomicLevel) {
	level := zap.NewAtomicLevelAt(s.LogLevel)
	ec := zap.NewProductionEncoderConfig()
	ec.EncodeTime = zapcore.ISO8601TimeEncoder
	ec.EncodeDuration = zapcore.StringDurationEncoder
	enc := zapcore.NewConsoleEncoder(ec)
	if s.LogJSON {
		enc = zapcore.NewJSONEncoder(ec)
	}
	return zapcore.NewCore(enc, zapcore.Lock(zapcore.AddSync(w)), level), level
}
