package fetch

// This file finds out whether anything responds at an address, by sending a greeting: an ApiVersions request on a new
// connection. A failed kgo request cannot show that, because kgo reports only its last attempt, and a timeout may also
// be the fault of a token endpoint or a KDC.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch/auth"
	"kagami/messages"
)

const (
	// greetingTimeout is how long an address may stay silent.
	greetingTimeout = 5 * time.Second
	// greetingCorrelation is the correlation ID of a greeting, and greetingBytesMax how much of its response is read.
	greetingCorrelation, greetingBytesMax = 1279, 64 << 10
)

var (
	errNotKafka      = errors.New("something other than a Kafka listener with this security.protocol responds")
	errWrongProtocol = errors.New("security.protocol does not match the listener")
	errClosedAtOnce  = fmt.Errorf("the connection was closed without a response (%w); "+
		"either the broker is down behind a proxy, or security.protocol does not match its listener", io.EOF)
)

// IsSilence reports whether err means that nothing responded: a timeout, a failed name lookup, or a connection that
// was refused, reset or closed. It is false for a failed login, and for a local fault such as a lack of file
// descriptors.
func IsSilence(err error) bool {
	if IsLoginFailure(err) {
		return false
	}
	if _, lookup := errors.AsType[*net.DNSError](err); lookup {
		return true
	}
	return wasClosed(err) || isAny(err, messages.ErrTimedOut, context.DeadlineExceeded, os.ErrDeadlineExceeded,
		syscall.ETIMEDOUT, syscall.ECONNREFUSED, syscall.EHOSTUNREACH, syscall.EHOSTDOWN, syscall.ENETUNREACH)
}

func wasClosed(err error) bool {
	return isAny(err, io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE)
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// greet returns nil if a Kafka listener responds at address. It does not authenticate with SASL.
func (c Config) greet(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout)
	defer cancel()
	err := exchangeVersions(ctx, c.Auth, address)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		err = fmt.Errorf("no response within %s: %w", greetingTimeout, messages.ErrTimedOut)
	case !wasClosed(err):
	case c.speaksOtherProtocol(ctx, address):
		err = fmt.Errorf("%w: it is %s", errWrongProtocol, c.Auth.Protocol)
	case errors.Is(err, io.EOF):
		err = errClosedAtOnce
	}
	return &ConnectionError{Address: address, Request: "ApiVersions", Err: err}
}

// speaksOtherProtocol reports whether the listener at address uses TLS although c does not, or the reverse. Such a
// listener closes the connection without a response, which otherwise looks like a proxy whose broker is down.
func (c Config) speaksOtherProtocol(ctx context.Context, address string) bool {
	if strings.HasSuffix(c.Auth.Protocol, "SSL") {
		return exchangeVersions(ctx, auth.Config{}, address) == nil
	}
	withTLS, _ := auth.Parse(map[string]string{"security.protocol": "SSL"}) // these settings are valid
	err := exchangeVersions(ctx, withTLS, address)
	return err == nil || auth.IsFailure(err)
}

// exchangeVersions sends ApiVersions v0 on a new connection. Brokers serve that request before SASL authentication.
func exchangeVersions(ctx context.Context, security auth.Config, address string) error {
	conn, err := security.Dial(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	formatter := kmsg.NewRequestFormatter(kmsg.FormatterClientID(softwareName))
	if _, err := conn.Write(formatter.AppendRequest(nil, kmsg.NewPtrApiVersionsRequest(),
		greetingCorrelation)); err != nil {
		return err
	}
	var header [8]byte // the size and the correlation ID
	n, err := io.ReadFull(conn, header[:])
	if n == 0 {
		return err
	}
	if binary.BigEndian.Uint32(header[4:]) != greetingCorrelation {
		return errNotKafka
	}
	// Closing a socket that has unread data would reset the connection.
	_, _ = io.CopyN(io.Discard, conn, min(int64(binary.BigEndian.Uint32(header[:]))-4, greetingBytesMax))
	return nil
}
