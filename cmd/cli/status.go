package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/progress"
	"kagami/cmd/internal/status"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/timefmt"
	"kagami/messages"
)

const (
	statusTimeout  = 30 * time.Second       // timeout for fetching the status once
	statusWaitMin  = 2 * time.Second        // leaves a very short --wait the time for one reading
	statusFreshFor = 15 * time.Second       // how old the last reading of --wait may be
	pollInterval   = 500 * time.Millisecond // pause between the polls of a command that waits
	// A status costs the nodes time for every partition, so --wait pauses for longer if there are many.
	statusPausePerPartition = 500 * time.Microsecond
	statusPauseMax          = 5 * time.Second
)

func statusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show what would be lost if the source failed now", Args: noArgs,
		Long: `Show what would be lost if the source failed now, in records and seconds, per mirror and topic,
and the next step if there is one.
The exit code is 0 if every selected topic is protected, 1 if not, and 2 if the status could not be read.`,
		Example: "  kagami status\n  kagami status --mirror dr --topics 'orders.*' --watch\n  kagami " +
			"status --wait 10m",
		Annotations: map[string]string{inconclusiveOnError: ""},
	}
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	mirror := fs.String("mirror", "", "show only this mirror")
	topics := fs.String("topics", ".*", "comma-separated topic names or patterns")
	watch := fs.BoolP("watch", "w", false, "refresh every second until interrupted")
	wait := fs.Duration("wait", 0, "wait up to this long for the topics to become protected, or ready to switch over")
	addTimeoutFlag(cmd, noTimeout) // each reading has its own limit
	addShowAllFlag(cmd)
	cmd.MarkFlagsMutuallyExclusive("watch", "wait")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		patterns, err := messages.CompilePatterns(messages.ParseList(*topics))
		if err != nil {
			return err
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		show := func(ctx context.Context, w io.Writer) ([]client.MirrorStatus, error) {
			var mirrors []client.MirrorStatus
			read := func(ctx context.Context) (err error) {
				mirrors, err = client.Wrap(cl).Status(ctx, *mirror, patterns)
				return err
			}
			if err := deadline.Run(ctx, statusTimeout, read); err != nil {
				return nil, err
			}
			return mirrors, printStatus(w, mirrors, *asJSON, conn, status.Options{Advise: true, All: showsAll(cmd)})
		}
		if *watch {
			return watchStatus(cmd, *asJSON, show)
		}
		mirrors, err := awaitProtected(cmd, *wait, show)
		switch {
		case err != nil || *wait <= 0:
			return statusResult(mirrors, err)
		case !haveCaughtUp(mirrors):
			return exitError(exitFailed)
		}
		return nil
	}
	return cmd
}

func printStatus(w io.Writer, mirrors []client.MirrorStatus, asJSON bool, conn *connection, o status.Options) error {
	for i := range mirrors {
		m := &mirrors[i]
		m.Advise(conn.Connection)
		m.AddReturning()
		for j, f := range m.Findings {
			m.Findings[j].Fix = conn.Complete(f.Fix, m.Name)
		}
	}
	if asJSON {
		return printJSON(w, mirrors)
	}
	for i, m := range mirrors {
		if i > 0 {
			printf(w, "\n")
		}
		if err := conn.printAdvised(w, m.Name, func(w io.Writer) error { return status.Print(w, m, o) }); err != nil {
			return err
		}
	}
	return nil
}

// statusResult returns err if it is not nil. Otherwise it returns exit code 1 if any mirror is not
// protected, and nil if all are.
func statusResult(mirrors []client.MirrorStatus, err error) error {
	isUnprotected := func(m client.MirrorStatus) bool {
		return m.Status != protection.Protected
	}
	if err == nil && slices.ContainsFunc(mirrors, isUnprotected) {
		return exitError(exitFailed)
	}
	return err
}

// haveCaughtUp reports whether each mirror is protected or, if it has a return, ready to switch over.
func haveCaughtUp(mirrors []client.MirrorStatus) bool {
	return !slices.ContainsFunc(mirrors, func(m client.MirrorStatus) bool {
		if m.Return.Runs() {
			return m.Situation.Name != protection.ReadyToSwitch
		}
		return m.Status != protection.Protected
	})
}

// awaitProtected calls show until [haveCaughtUp] holds or the timeout has passed, and prints only
// the last reading. It also retries errors, because the node may still be starting. With a timeout of
// 0, it calls show once.
func awaitProtected(
	cmd *cobra.Command, timeout time.Duration, show func(context.Context, io.Writer) ([]client.MirrorStatus, error),
) (mirrors []client.MirrorStatus, err error) {
	if timeout <= 0 {
		return show(cmd.Context(), cmd.OutOrStdout())
	}
	err = deadline.Run(cmd.Context(), max(timeout, statusWaitMin), func(ctx context.Context) (failure error) {
		var page bytes.Buffer
		var readAt time.Time
		meter := progress.New(cmd.ErrOrStderr())
		for {
			var next bytes.Buffer
			// The deadline usually interrupts a reading. The previous one stands if it is recent.
			m, err := show(ctx, &next)
			if ctx.Err() == nil || time.Since(readAt) > statusFreshFor {
				mirrors = m
				page = next
				failure = err
				readAt = time.Now()
			}
			if failure == nil && haveCaughtUp(mirrors) {
				break
			}
			if slices.ContainsFunc(mirrors, isHeldByRisk) {
				meter.Show("Waiting for a risk to end; kagami check names it", -1, "")
			} else {
				showBacklog(meter, mirrors)
			}
			if (clock.Wall{}).Sleep(ctx, statusPause(mirrors)) != nil {
				break
			}
		}
		meter.Clear()
		_, writeErr := page.WriteTo(cmd.OutOrStdout())
		return cmp.Or(failure, writeErr)
	})
	return mirrors, err
}

// isHeldByRisk reports whether a wait for the mirror may last until an operator acts. A return is not protected even
// if it goes well.
func isHeldByRisk(m client.MirrorStatus) bool {
	return m.Status == protection.AtRisk && !m.Return.Runs()
}

// statusPause returns how long --wait pauses after a reading.
func statusPause(mirrors []client.MirrorStatus) time.Duration {
	var pause time.Duration
	for _, m := range mirrors {
		pause += time.Duration(m.Partitions) * statusPausePerPartition
	}
	return min(max(pollInterval, pause), statusPauseMax)
}

// showBacklog shows how many records the mirrors that are catching up still have to copy.
func showBacklog(meter *progress.Meter, mirrors []client.MirrorStatus) {
	var backlog int64
	for _, m := range mirrors {
		if m.Status == protection.CatchingUp {
			backlog += m.LastKnownLag
		}
	}
	if backlog > 0 {
		meter.Show("Catching up", backlog, "offset")
	} else {
		meter.Clear()
	}
}

// watchStatus calls show every second until the command is interrupted, and returns the result of the
// last complete reading. On a terminal, each reading replaces the previous one.
func watchStatus(
	cmd *cobra.Command, asJSON bool, show func(context.Context, io.Writer) ([]client.MirrorStatus, error),
) error {
	const clearScreen = "\x1b[H\x1b[2J"
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	redraw := progress.IsTerminal(out) && !asJSON
	meter := progress.New(out)
	defer meter.Clear()
	var result error = exitError(exitInconclusive)
	for {
		var page bytes.Buffer
		if redraw {
			page.WriteString(clearScreen)
		}
		if !asJSON {
			fmt.Fprintln(&page, timefmt.Time(time.Now()))
		}
		mirrors, err := show(ctx, &page)
		if ctx.Err() != nil {
			return result
		}
		if _, err := page.WriteTo(out); err != nil {
			return err
		}
		result = statusResult(mirrors, nil)
		if err != nil {
			result = exitError(exitInconclusive)
			printf(cmd.ErrOrStderr(), "The status is unknown: %v\n", err)
		}
		if !asJSON {
			printf(out, "\n")
		}
		if redraw {
			showBacklog(meter, mirrors)
		}
		if (clock.Wall{}).Sleep(ctx, time.Second) != nil {
			return result
		}
	}
}
