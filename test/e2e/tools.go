package e2e

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"kagami/test/kafka"
)

// Run runs a [Program]. A nonzero exit code is reported in the result, not as an
// error.
func Run(ctx context.Context, name string, args ...string) (kafka.Result, error) {
	path, err := Program(name)
	if err != nil {
		return kafka.Result{}, err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	var out, errs bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errs
	err = cmd.Run()
	if exit := new(exec.ExitError); err != nil && !errors.As(err, &exit) {
		return kafka.Result{}, fmt.Errorf("run %s: %w", name, err)
	}
	return kafka.Result{Stdout: out.String(), Stderr: errs.String(), Code: cmd.ProcessState.ExitCode()}, nil
}

// Tool runs one of Kagami's tools against the node.
func (n *Node) Tool(ctx context.Context, name string, args ...string) (kafka.Result, error) {
	return Run(ctx, name, append([]string{"--bootstrap-server", n.Bootstrap()}, args...)...)
}

// Mirrors runs kafka-cluster-mirrors against the node.
func (n *Node) Mirrors(ctx context.Context, args ...string) (kafka.Result, error) {
	return n.Tool(ctx, "kafka-cluster-mirrors", args...)
}

// JavaTool runs one of Kafka's Java tools against the node.
func (n *Node) JavaTool(ctx context.Context, class string, args ...string) (kafka.Result, error) {
	return JavaTool(ctx, class, append([]string{"--bootstrap-server", n.Bootstrap()}, args...)...)
}

// idleHosts holds the JVMs that JavaTool reuses. They exit with the test process.
var idleHosts = make(chan *kafka.Host, 4)

// JavaTool is like [kafka.Tool] but reuses a running JVM, which is much faster.
func JavaTool(ctx context.Context, class string, args ...string) (res kafka.Result, err error) {
	var host *kafka.Host
	select {
	case host = <-idleHosts:
	default:
		if host, err = kafka.StartHost(ctx, kafka.Latest); err != nil {
			return res, err
		}
	}
	if res, err = host.Run(ctx, "", class, args...); err != nil || res.Code != 0 {
		host.Close()
		return res, errors.Join(err,
			fmt.Errorf("run %s %v: exit code %d\n%s\n%s", class, args, res.Code, res.Stdout, res.Stderr))
	}
	select {
	case idleHosts <- host:
	default:
		host.Close()
	}
	return res, nil
}

// EnvInt returns the integer in an environment variable, or fallback if it is unset.
func EnvInt(tb testing.TB, name string, fallback int) int {
	tb.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(fallback)))
	if err != nil {
		tb.Fatalf("parse %s: %v", name, err)
	}
	return n
}
