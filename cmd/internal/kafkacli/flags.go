package kafkacli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"kagami/cmd/internal/deadline"
	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/internal/suggest"
)

// Streams holds a tool's standard output and standard error.
type Streams struct {
	Out io.Writer
	Err io.Writer
}

// printf ignores write errors, because there is nowhere left to report them.
func printf(w io.Writer, format string, args ...any) { _, _ = fmt.Fprintf(w, format, args...) }

func (s Streams) outf(format string, args ...any) { printf(s.Out, format, args...) }
func (s Streams) outln(args ...any)               { printf(s.Out, "%s", fmt.Sprintln(args...)) }
func (s Streams) errf(format string, args ...any) { printf(s.Err, format, args...) }
func (s Streams) errln(args ...any)               { printf(s.Err, "%s", fmt.Sprintln(args...)) }

// usageError is an invalid command line. If showUsage is set, the usage is printed after the
// message. The exit code is 1, as in Kafka's tools.
type usageError struct {
	text      string
	showUsage bool
}

func (e *usageError) Error() string { return e.text }

func usagef(format string, args ...any) error {
	return &usageError{text: fmt.Sprintf(format, args...)}
}

// flags parses options like Kafka's tools do: all options are long, and may be abbreviated to any
// unambiguous prefix.
type flags struct {
	*pflag.FlagSet
	purpose string
	args    map[string]string // each option's argument placeholder in the usage
	// variadic names the option, if any, that takes the arguments without an option as further values.
	variadic string
	help     *bool
	version  *bool
	timeout  *time.Duration
	// defaultTimeout returns the timeout without --timeout, once the options are parsed. 0 means none.
	defaultTimeout func() time.Duration
}

// The default timeouts of the tools, and of kafka-cluster-mirrors with --wait.
const (
	toolTimeout = 2 * time.Minute
	waitTimeout = 10 * time.Minute
)

func newFlags(name, purpose string) *flags {
	f := &flags{FlagSet: pflag.NewFlagSet(name, pflag.ContinueOnError), purpose: purpose, args: map[string]string{}}
	f.SortFlags = true
	f.Usage = func() {}
	f.SetOutput(io.Discard)
	f.help = f.Bool("help", false, "Print usage information.")
	f.version = f.Bool("version", false, "Display the version.")
	f.timeout = f.Duration("timeout", 0, "Give up after this long in total, such as 30s.")
	f.args["timeout"] = "duration"
	f.defaultTimeout = func() time.Duration { return toolTimeout }
	return f
}

// stringOption defines an option that takes a string argument.
func (f *flags) stringOption(name, arg, help string) *string {
	f.args[name] = arg
	return f.String(name, "", help)
}

// stringOptionVar is like stringOption, but stores the argument in value.
func (f *flags) stringOptionVar(value *string, name, arg, help string) {
	f.args[name] = arg
	f.StringVar(value, name, "", help)
}

func (f *flags) parse(args []string) error {
	expanded, err := f.expandAbbreviations(args)
	if err != nil {
		return err
	}
	if err := f.Parse(expanded); err != nil {
		if errors.Is(err, pflag.ErrHelp) {
			*f.help = true
			return nil
		}
		return usagef("%v; see --help", err)
	}
	if f.NArg() > 0 && !f.Changed(f.variadic) {
		if f.Lookup(f.Arg(0)) != nil {
			return usagef("%s is not an option; did you mean --%[1]s?", f.Arg(0))
		}
		return usagef("%s is not an option; see --help", f.Arg(0))
	}
	return nil
}

// expandAbbreviations replaces abbreviated options with their full names.
func (f *flags) expandAbbreviations(args []string) ([]string, error) {
	out := slices.Clone(args)
	for i := 0; i < len(out); i++ {
		name, isOption := strings.CutPrefix(out[i], "--")
		if !isOption || name == "" {
			continue
		}
		name, value, hasValue := strings.Cut(name, "=")
		full, err := f.resolveOptionName(name)
		if err != nil {
			return nil, err
		}
		if hasValue {
			out[i] = "--" + full + "=" + value
			continue
		}
		out[i] = "--" + full
		if f.args[full] != "" { // Rewrite to --option=value, because the value may look like an option.
			i++
			if i < len(out) {
				out[i-1] += "=" + out[i]
				out = slices.Delete(out, i, i+1)
				i--
			}
		}
	}
	return out, nil
}

func (f *flags) resolveOptionName(name string) (string, error) {
	if f.Lookup(name) != nil {
		return name, nil
	}
	var all, found []string
	f.VisitAll(func(fl *pflag.Flag) {
		all = append(all, fl.Name)
		if strings.HasPrefix(fl.Name, name) {
			found = append(found, fl.Name)
		}
	})
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		if closest := suggest.Closest(name, all); closest != "" {
			return "", usagef("%s is not a recognized option; did you mean --%s?", name, closest)
		}
		return "", usagef("%s is not a recognized option; see --help", name)
	default:
		return "", usagef("%s is ambiguous: %s", name, strings.Join(found, ", "))
	}
}

const (
	usageOptionWidth = 42
	usageTextWidth   = 60
)

func (f *flags) printUsage(w io.Writer) {
	printf(w, "%s\n", f.purpose)
	printf(w, "%-*s %s\n", usageOptionWidth, "Option", "Description")
	printf(w, "%-*s %s\n", usageOptionWidth, "------", "-----------")
	f.VisitAll(func(fl *pflag.Flag) {
		name := "--" + fl.Name
		if arg := f.args[fl.Name]; arg != "" {
			name += " <" + arg + ">"
		}
		for i, line := range wrapText(fl.Usage, usageTextWidth) {
			if i > 0 {
				name = ""
			}
			printf(w, "%-*s %s\n", usageOptionWidth, name, line)
		}
	})
}

func wrapText(text string, width int) []string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if line != "" && len(line)+1+len(word) > width {
			lines = append(lines, line)
			line = ""
		}
		line = strings.TrimPrefix(line+" "+word, " ")
	}
	return append(lines, line)
}

// reportError prints err, with a hint if there is one, and returns the exit code.
func (f *flags) reportError(err error, s Streams) int {
	if err == nil {
		return 0
	}
	if text := err.Error(); text != "" {
		s.errln(text)
	}
	// Add no hint to a ConnectionError, because its message already includes one.
	var connErr *fetch.ConnectionError
	if advice := auth.Advice(err); advice != "" && !errors.As(err, &connErr) {
		s.errln("(" + advice + ")")
	}
	if op := new(net.OpError); errors.As(err, &op) && op.Op == "dial" {
		s.errln("Could not connect. Check that the cluster is running and that this host:port is one of its listeners.")
	}
	var u *usageError
	if errors.As(err, &u) && u.showUsage {
		f.printUsage(s.Err)
	}
	return 1
}

// execute parses args, handles --help and --version, and otherwise calls run. It returns
// the exit code.
func (f *flags) execute(ctx context.Context, args []string, s Streams, run func(context.Context) error) int {
	err := f.parse(args)
	switch {
	case err != nil:
	case *f.help:
		f.printUsage(s.Out)
	case *f.version:
		s.outln(Version())
	case f.Changed("timeout") && *f.timeout <= 0:
		err = usagef("--timeout must be positive")
	default:
		err = deadline.Run(ctx, cmp.Or(*f.timeout, f.defaultTimeout()), run)
	}
	return f.reportError(err, s)
}

// Version returns the module version of this build.
func Version() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "(unknown)"
}

// errPrinted makes a tool exit with code 1 after it has already printed its errors.
var errPrinted = errors.New("")
