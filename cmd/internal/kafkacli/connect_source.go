package kafkacli

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/client"
	"kagami/cmd/internal/deadline"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages/wire"
)

// SourceOptions says how a command reaches the source of a mirror.
type SourceOptions struct {
	Mirror string
	// Bootstrap and CommandConfig select the cluster that has the mirror, as in [Connect].
	Bootstrap, CommandConfig string
	// SourceConfig is the optional properties file from --source-config, which overrides the mirror's settings.
	SourceConfig string
	// NoRelay, if not empty, names an option that needs requests which the cluster does not relay.
	NoRelay string
}

// ConnectSource returns a client for the source of a mirror whose visible settings are configs. The
// caller must close it. Without o.SourceConfig, and if the mirror has secrets or files that only its
// cluster can read, the cluster relays the client's requests.
func ConnectSource(ctx context.Context, configs map[string]string, o SourceOptions) (*kgo.Client, error) {
	if o.SourceConfig != "" {
		overrides, err := loadClientProperties(o.SourceConfig)
		if err != nil {
			return nil, err
		}
		configs = maps.Clone(configs)
		if address, given := overrides[config.BootstrapServers]; given && address != configs[config.BootstrapServers] {
			delete(configs, config.MirrorSourceBrokers) // they may be those of another listener
		}
		maps.Copy(configs, overrides)
		return connectDirectly(ctx, o.Mirror, configs)
	}
	// The relay has its own connections, so that a slow source delays no request to the cluster itself.
	cluster, err := Connect(ctx, o.Bootstrap, o.CommandConfig)
	if err != nil {
		return nil, err
	}
	_, secrets, err := StoredConfigs(ctx, client.Wrap(cluster), o.Mirror)
	if err == nil && len(secrets) == 0 {
		if src, err := connectDirectly(ctx, o.Mirror, configs); err == nil {
			cluster.Close()
			return src, nil
		}
	}
	if err == nil && o.NoRelay != "" {
		err = fmt.Errorf("%s does more on the source than the mirror's credentials are used for; "+
			"pass those of an administrator with --source-config", o.NoRelay)
	}
	if err != nil {
		cluster.Close()
		return nil, err
	}
	r := relay{cluster, o.Mirror}
	return fetch.NewClient(ctx, fetch.Config{Bootstrap: []string{anySourceBroker}}, toolClientID, zap.NewNop(),
		kgo.Dialer(r.dial), kgo.WithHooks(r))
}

func connectDirectly(ctx context.Context, mirror string, configs map[string]string) (*kgo.Client, error) {
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, fmt.Errorf("settings of mirror %s: %w", mirror, err)
	}
	cfg = cfg.Reachable(ctx)
	return fetch.NewClient(ctx, cfg, toolClientID, zap.NewNop(),
		deadline.ClientOptions(ctx, cfg.Bootstrap, cfg.Auth.Dial)...)
}

// anySourceBroker is the bootstrap address of a relayed client. It is never resolved.
const anySourceBroker = "source.invalid:1"

// relay gives a kgo client connections that wrap each request in a RelayToSource request to cluster.
type relay struct {
	cluster *kgo.Client
	mirror  string
}

// OnClientClosed implements kgo.HookClientClosed.
func (r relay) OnClientClosed(*kgo.Client) { r.cluster.Close() }

func (r relay) dial(ctx context.Context, _, address string) (net.Conn, error) {
	if address == anySourceBroker {
		address = ""
	}
	near, far := net.Pipe()
	// The connection outlives the command's deadline, after which a switchover still lifts its write fence.
	ctx, end := context.WithCancelCause(context.WithoutCancel(ctx))
	go func() {
		end(r.serve(ctx, far, address))
		_ = far.Close()
	}()
	return relayedConn{near, end, func() error { return context.Cause(ctx) }}, nil
}

// serve relays the requests on conn until one fails or conn is closed.
func (r relay) serve(ctx context.Context, conn net.Conn, address string) error {
	for {
		var header struct {
			Size         uint32
			Key, Version int16
			Correlation  uint32
		}
		if err := binary.Read(conn, binary.BigEndian, &header); err != nil {
			return err
		}
		req := wire.RelayToSourceRequest{
			MirrorName:     r.mirror,
			Address:        address,
			RequestKey:     header.Key,
			RequestVersion: header.Version,
			Request:        make([]byte, header.Size-8),
		}
		if _, err := io.ReadFull(conn, req.Request); err != nil {
			return err
		}
		resp, err := req.RequestWith(ctx, r.cluster)
		if err == nil {
			err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
		}
		if err != nil {
			return fmt.Errorf("through the cluster (--source-config connects directly): %w", err)
		}
		frame := binary.BigEndian.AppendUint32(nil, uint32(len(resp.Response)+4))
		if _, err := conn.Write(append(binary.BigEndian.AppendUint32(frame, header.Correlation),
			resp.Response...)); err != nil {
			return err
		}
	}
}

// relayedConn is the client's end of a relayed connection. It reports why the relay ended, instead of EOF.
type relayedConn struct {
	net.Conn
	end    context.CancelCauseFunc
	reason func() error
}

func (c relayedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if errors.Is(err, io.EOF) {
		err = c.reason()
	}
	return n, err
}

// Write reports a closed pipe as a closed socket, after which kgo retries on a new connection.
func (c relayedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if errors.Is(err, io.ErrClosedPipe) {
		err = net.ErrClosed
	}
	return n, err
}

func (c relayedConn) Close() error {
	c.end(net.ErrClosed)
	return c.Conn.Close()
}
