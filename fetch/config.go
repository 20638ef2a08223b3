package fetch

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"kagami/fetch/auth"
	"kagami/internal/config"
	"kagami/messages"
)

// Config holds the validated settings for connecting to a mirror's source. It contains secrets, so
// log it only through its String method.
type Config struct {
	// Bootstrap lists host:port addresses. IPv6 hosts are in brackets.
	Bootstrap []string
	// Learned lists the addresses of other brokers that the source has advertised, and ClusterID is the ID that they
	// must report. Only [Config.Reachable], [Config.Diagnose] and [Seeds] use them.
	Learned   []string
	ClusterID string
	// Auth holds the TLS and SASL settings.
	Auth auth.Config
	// SkipUntrusted sends a request that any broker can serve to another one after a failed TLS handshake.
	SkipUntrusted bool
	// Gate, if set, is passed by all connections of the clients.
	Gate *Gate
}

// String returns the protocol, addresses and user name, without any secrets.
func (c Config) String() string {
	s := c.Auth.Protocol + " " + strings.Join(c.Bootstrap, ",")
	if c.Auth.User != "" {
		s += " as " + c.Auth.User + " by " + c.Auth.Mechanism
	}
	return s
}

// GoString prevents %#v from printing secrets.
func (c Config) GoString() string { return "fetch.Config{" + c.String() + "}" }

// ParseConfig validates the connection settings in a mirror's configs and ignores all other keys.
// It reports all problems together. Each one wraps messages.ErrInvalidConfig and names the key
// without revealing a secret. Files such as key stores are not opened until a connection is made.
func ParseConfig(configs map[string]string) (Config, error) {
	if err := checkNoProviderReferences(configs); err != nil { // the errors below could quote one
		return Config{}, err
	}
	bootstrap, bootstrapErr := parseBootstrap(configs[config.BootstrapServers])
	security, authErr := auth.Parse(configs)
	if err := errors.Join(bootstrapErr, authErr); err != nil {
		return Config{}, err
	}
	return Config{Bootstrap: bootstrap, Auth: security}.WithLearned(configs), nil
}

func checkNoProviderReferences(configs map[string]string) error {
	var errs []error
	for _, key := range config.Mirror().Names() {
		if config.ReachesSource(key) {
			errs = append(errs, config.CheckNoProviderReference(key, configs[key]))
		}
	}
	return errors.Join(errs...)
}

// WithLearned returns c with the learned brokers in a mirror's configs. It has none without the source's cluster ID.
func (c Config) WithLearned(configs map[string]string) Config {
	c.Learned = nil
	c.ClusterID = configs[config.MirrorSourceClusterID]
	if c.ClusterID != "" {
		c.Learned, _ = parseBootstrap(configs[config.MirrorSourceBrokers]) // the list may be empty
	}
	return c
}

// parseBootstrap parses a comma-separated list of host:port addresses and removes duplicates. IPv6
// hosts are in brackets and may have a zone: [fe80::1%eth0]:9092.
func parseBootstrap(list string) ([]string, error) {
	var out []string
	var errs []error
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		if item == "" {
			continue
		}
		addr, why := parseAddress(item)
		if why != "" {
			errs = append(errs, invalidBootstrap("%q %s", item, why))
			continue
		}
		if !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	if len(out) == 0 && len(errs) == 0 {
		errs = append(errs, invalidBootstrap("is required: set it to the host:port of at least one broker"))
	}
	return out, errors.Join(errs...)
}

// CheckAddresses returns an error that names a command's option unless its value is a list of host:port addresses, or
// empty.
func CheckAddresses(option, list string) error {
	for _, item := range messages.ParseList(list) {
		if _, why := parseAddress(item); why != "" {
			return fmt.Errorf("%s %q %s", option, item, why)
		}
	}
	return nil
}

func parseAddress(item string) (addr, why string) {
	if _, rest, hasScheme := strings.Cut(item, "://"); hasScheme {
		// Kafka clients also accept the listener syntax PLAINTEXT://host:port.
		item = rest
	}
	host, port, err := net.SplitHostPort(item)
	switch {
	case err != nil && strings.Count(item, ":") > 1 && item[0] != '[':
		return "", "looks like an IPv6 address: write [address]:port"
	case err != nil:
		return "", "must be host:port"
	case host == "":
		return "", "has no host"
	}
	n, err := strconv.ParseUint(port, 10, 32)
	if err != nil || n == 0 || n > 65535 {
		return "", fmt.Sprintf("has port %q, must be 1 to 65535", port)
	}
	if strings.ContainsAny(host, " \t/@") {
		return "", "contains a character that is not valid in a host name"
	}
	return net.JoinHostPort(host, strconv.FormatUint(n, 10)), ""
}

func invalidBootstrap(format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", messages.ErrInvalidConfig, config.BootstrapServers, fmt.Sprintf(format, args...))
}
