package bus

import (
	"fmt"
	"strings"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/cluster"
	"kagami/messages"
)

// natsLogger is the server's log. Its notices are details for us, and its
// advice against large messages is known: records of 16 MiB have to pass.
type natsLogger struct {
	log           *zap.Logger
	node          messages.NodeID
	onNodeIDTaken func(error)
	fatal         chan string // what kept the server from starting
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
		l.write(zap.DebugLevel, format, v) // natsNoPort
		return
	}
	l.write(zap.ErrorLevel, format, v)
	select {
	case l.fatal <- fmt.Sprintf(format, v...):
	default:
	}
}

// Errorf also finds out that another process has this node's id: the server
// tells it to its log only.
func (l natsLogger) Errorf(format string, v ...any) {
	level := zap.ErrorLevel
	if strings.HasPrefix(format, "Error trying to connect to route") {
		level = zap.WarnLevel // it tries again, until the other node is there
	}
	if text := fmt.Sprintf(format, v...); routeErrorHint(text) != "" {
		l.log.Log(level, "connection between nodes refused: "+routeErrorHint(text), zap.String("text", text))
	} else {
		l.write(level, format, v)
	}
	if l.onNodeIDTaken != nil && strings.Contains(format, "duplicate name") {
		l.onNodeIDTaken(fmt.Errorf("node %d: %w", l.node, cluster.ErrNodeIDTaken))
	}
}

// Warnf leaves out what is so by our choice, the health of the client listener
// that we don't have among it; membership tells of missing nodes better.
func (l natsLogger) Warnf(format string, v ...any) {
	level := zap.WarnLevel
	for _, known := range []string{"Maximum payloads over", "Waiting for routing to be established", "failed to be ready for connections after 1ms: server("} {
		if strings.HasPrefix(format, known) || len(v) == 1 && strings.HasPrefix(fmt.Sprint(v...), known) {
			level = zap.DebugLevel
		}
	}
	l.write(level, format, v)
}

// routeErrorHint says in the words of our configuration what the server tells of a node
// that isn't let in, "" if the text is about something else.
func routeErrorHint(text string) string {
	switch {
	case strings.Contains(text, "certificate has expired or is not yet valid"):
		return "the other node's certificate (cluster.tls.certificate.file there) isn't valid now"
	case strings.Contains(text, "x509: cannot validate certificate for"), strings.Contains(text, "x509: certificate is valid for"), strings.Contains(text, "x509: certificate is not valid for any names"):
		return "the other node's certificate (cluster.tls.certificate.file there) doesn't name its host or address in cluster.peers"
	case strings.Contains(text, "remote error: tls: "):
		return "the other node doesn't take this one's certificate (cluster.tls.*): its log says why"
	case strings.Contains(text, "TLS route handshake error"), strings.Contains(text, "tls: "):
		return "its certificate, the CA (cluster.tls.*) or TLS itself isn't the same on both"
	case strings.Contains(text, "authentication error"), strings.Contains(text, "Authorization Violation"), strings.Contains(text, "authentication timeout"):
		return "cluster.user and cluster.password, or TLS itself, aren't the same on both"
	default:
		return ""
	}
}
