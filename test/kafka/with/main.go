// Command with runs another command against a temporary Apache Kafka cluster:
//
//	go run ./test/kafka/with [-version 3.9.2] [-brokers 1] COMMAND ARGS...
//
// It replaces these placeholders in the arguments:
//
//	{}        the bootstrap servers
//	{broker}  a shell command that runs the only broker, which COMMAND must then start itself
//	{target}  the bootstrap servers of a second cluster, which has one broker
//
// It exits with the command's exit code, and requires Java 17 and Maven.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"kagami/test/kafka"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	fs := flag.NewFlagSet("with", flag.ContinueOnError)
	fs.SetOutput(stderr)
	version := fs.String("version", string(kafka.Latest), "release of Apache Kafka")
	brokers := fs.Int("brokers", 1, "number of brokers")
	if err := fs.Parse(args); err != nil || fs.NArg() == 0 {
		fmt.Fprintln(stderr, "usage: with [-version V] [-brokers N] COMMAND ARGS..., {} = bootstrap servers")
		return 1
	}
	stopped := strings.Contains(strings.Join(fs.Args(), " "), "{broker}")
	if stopped && *brokers != 1 {
		fmt.Fprintln(stderr, "{broker} requires -brokers 1")
		return 1
	}
	fmt.Fprintf(stderr, "preparing Apache Kafka %s (the first run downloads its jars) ...\n", *version)
	c, err := kafka.New(ctx, kafka.Options{Version: kafka.Version(*version), Brokers: *brokers, Stopped: stopped})
	if err != nil {
		fmt.Fprintln(stderr, "start Kafka:", err)
		return 1
	}
	defer func() {
		if err := c.Close(); err != nil {
			fmt.Fprintln(stderr, "stop Kafka:", err)
		}
	}()
	values := []string{"{}", c.Bootstrap(), "{broker}", c.Command(1)}
	if strings.Contains(strings.Join(fs.Args(), " "), "{target}") {
		target, err := kafka.New(ctx, kafka.Options{Version: kafka.Version(*version), ClusterID: kafka.OtherClusterID})
		if err != nil {
			fmt.Fprintln(stderr, "start the second Kafka:", err)
			return 1
		}
		defer target.Close()
		values = append(values, "{target}", target.Bootstrap())
	}
	placeholders := strings.NewReplacer(values...)
	var full []string
	for _, a := range fs.Args() {
		full = append(full, placeholders.Replace(a))
	}
	cmd := exec.CommandContext(ctx, full[0], full[1:]...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stdin = stdin
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	err = cmd.Run()
	if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() >= 0 {
		return exit.ExitCode()
	}
	if err != nil {
		fmt.Fprintln(stderr, "run command:", err)
		return 1
	}
	return 0
}
