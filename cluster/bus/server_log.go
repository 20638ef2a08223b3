package bus

import (
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/cluster"
	"kagami/messages"
)

// natsLogger forwards the embedded server's log to zap. Notices are logged at debug level.
type natsLogger struct {
	log           *zap.Logger
	node          messages.NodeID
	onNodeIDTaken func(error)
	fatal         chan string // receives the error that prevented startup
	writeFailed   *atomic.Bool
}

func (l natsLogger) write(level zapcore.Level, format string, v []any) {
	if e := l.log.Check(level, "embedded NATS server"); e != nil {
		e.Write(zap.String("text", fmt.Sprintf(format, v...)))
	}
}

func (l natsLogger) Noticef(format string, v ...any) { l.write(zap.DebugLevel, format, v) }

func (l natsLogger) Debugf(format string, v ...any) { l.write(zap.DebugLevel, format, v) }

func (l natsLogger) Tracef(format string, v ...any) { l.write(zap.DebugLevel, format, v) }

func (l natsLogger) Fatalf(format string, v ...any) {
	if strings.HasPrefix(format, "Error listening on port") {
		// This error is expected. The embedded server is given an invalid client port on purpose,
		// so that it accepts no clients over the network.
		l.write(zap.DebugLevel, format, v)
		return
	}
	l.write(zap.ErrorLevel, format, v)
	select {
	case l.fatal <- fmt.Sprintf(format, v...):
	default:
	}
}

// Errorf logs a server error. It also detects duplicate node IDs and the errors after which JetStream stops
// writing, which the server reports only in its log.
func (l natsLogger) Errorf(format string, v ...any) {
	if strings.Contains(strings.ToLower(format), "critical write error") {
		l.writeFailed.Store(true)
	}
	level := zap.ErrorLevel
	if strings.HasPrefix(format, "Error trying to connect to route") {
		level = zap.WarnLevel // the server retries until the peer is up
	}
	if text := fmt.Sprintf(format, v...); routeErrorHint(text) != "" {
		l.log.Log(level, "connection between nodes refused", zap.String("hint", routeErrorHint(text)),
			zap.String("text", text))
	} else {
		l.write(level, format, v)
	}
	if l.onNodeIDTaken != nil && strings.Contains(format, "duplicate name") {
		l.onNodeIDTaken(fmt.Errorf("node %d: %w", l.node, cluster.ErrNodeIDTaken))
	}
}

// Warnf logs a server warning. Expected warnings are logged at debug level instead: the large
// payload limit, the missing client listener, absent peers, which package membership already
// reports, and unverified routes, which verifyRoute does verify.
func (l natsLogger) Warnf(format string, v ...any) {
	level := zap.WarnLevel
	for _, known := range []string{
		"Maximum payloads over", "Waiting for routing to be established",
		"failed to be ready for connections after 1ms: server(",
		"TLS certificate chain and hostname of solicited routes",
	} {
		if strings.HasPrefix(format, known) || (len(v) == 1 && strings.HasPrefix(fmt.Sprint(v...), known)) {
			level = zap.DebugLevel
		}
	}
	l.write(level, format, v)
}

var closedByPeer = regexp.MustCompile(`(EOF|connection reset by peer|broken pipe)$`)

// routeErrorHint explains a rejected inter-node connection in terms of Kagami's settings. It
// returns "" for other log messages.
func routeErrorHint(text string) string {
	switch {
	case strings.Contains(text, "certificate has expired or is not yet valid"):
		return "the peer's certificate (its cluster.tls.certificate.file) is expired or not yet valid"
	case strings.Contains(text, "x509: cannot validate certificate for"), strings.Contains(text,
		"x509: certificate is valid for"), strings.Contains(text, "x509: certificate is not valid for any names"):
		return "the peer's certificate (its cluster.tls.certificate.file) does not match its address in cluster.peers"
	case strings.Contains(text, "remote error: tls: "):
		return "the peer rejected this node's certificate (cluster.tls.*); see the peer's log"
	case strings.Contains(text, "TLS route handshake error") && closedByPeer.MatchString(text):
		return "the peer closed the connection; unless it was stopping, the nodes disagree on cluster.tls.* or the " +
			"use of TLS itself"
	case strings.Contains(text, "TLS route handshake error"), strings.Contains(text, "tls: "):
		return "the nodes disagree on the certificate, the CA (cluster.tls.*) or the use of TLS itself"
	case strings.Contains(text, "authentication error"), strings.Contains(text, "Authorization Violation"),
		strings.Contains(text, "authentication timeout"):
		return "the nodes disagree on cluster.user, cluster.password or the use of TLS itself"
	default:
		return ""
	}
}
