package kafkacli

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/magiconair/properties"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/cmd/internal/deadline"
	"kagami/fetch"
)

// toolClientID is the default client.id of the tools.
const toolClientID = "kagami-admin"

// LoadProperties reads a Java properties file, which may be a pipe. Like Java, it does not expand ${x}.
func LoadProperties(file string) (map[string]string, error) {
	text, err := readAgain(file)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	l := properties.Loader{Encoding: properties.ISO_8859_1, DisableExpansion: true}
	p, err := l.LoadBytes(text)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return p.Map(), nil
}

// pipes has what this process has read from pipes. A command can load its settings once for each of its clients, but a
// pipe delivers them only once.
var pipes struct {
	sync.Mutex
	read []readPipe
}

type readPipe struct {
	file fs.FileInfo
	text []byte
}

// readAgain is [os.ReadFile], except that it returns the same text each time for a pipe.
func readAgain(file string) ([]byte, error) {
	info, err := os.Stat(file)
	if err != nil || info.Mode().IsRegular() {
		return os.ReadFile(file)
	}
	pipes.Lock()
	defer pipes.Unlock()
	for _, p := range pipes.read {
		if os.SameFile(p.file, info) {
			return p.text, nil
		}
	}
	text, err := os.ReadFile(file)
	if err == nil {
		pipes.read = append(pipes.read, readPipe{info, text})
	}
	return text, err
}

// parseBootstrapServers splits a bootstrap list. An address without a host, such as :9094, means localhost.
func parseBootstrapServers(bootstrap string) ([]string, error) {
	var out []string
	for item := range strings.SplitSeq(bootstrap, ",") {
		item = strings.TrimSpace(item)
		if strings.HasPrefix(item, ":") {
			item = "localhost" + item
		}
		if item == "" {
			continue
		}
		if _, _, err := net.SplitHostPort(item); err != nil {
			return nil, usagef("--bootstrap-server %s: must be host:port", item)
		}
		out = append(out, item)
	}
	if len(out) == 0 {
		return nil, usagef("--bootstrap-server must be specified")
	}
	return out, nil
}

// Connect returns a client for the cluster at bootstrap. commandConfig is an optional properties
// file that accepts the same security settings as a mirror. The caller must close the client.
func Connect(ctx context.Context, bootstrap, commandConfig string, options ...kgo.Opt) (*kgo.Client, error) {
	list, err := parseBootstrapServers(bootstrap)
	if err != nil {
		return nil, err
	}
	props := map[string]string{}
	if commandConfig != "" {
		if props, err = loadClientProperties(commandConfig); err != nil {
			return nil, err
		}
	}
	props["bootstrap.servers"] = strings.Join(list, ",")
	cfg, err := fetch.ParseConfig(props)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", commandConfig, err)
	}
	id := cmp.Or(props["client.id"], toolClientID)
	cl, err := fetch.NewClient(ctx, cfg, id, zap.NewNop(),
		append(deadline.ClientOptions(ctx, cfg.Bootstrap, cfg.Auth.Dial), options...)...)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", cfg, err)
	}
	return cl, nil
}
