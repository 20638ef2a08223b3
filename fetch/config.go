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

// Config is a mirror's connection to its source, ready for use. It holds
// secrets: its String and its errors never show them, and it must not be logged
// field by field.
type Config struct {
	// Bootstrap are host:port, with brackets around IPv6 addresses.
	Bootstrap []string
	// Auth holds the TLS and SASL settings.
	Auth auth.Config
}

// String shows where to and as whom, no secret.
func (c Config) String() string {
	s := c.Auth.Protocol + " " + strings.Join(c.Bootstrap, ",")
	if c.Auth.User != "" {
		s += " as " + c.Auth.User + " by " + c.Auth.Mechanism
	}
	return s
}

// GoString keeps %#v from printing secrets.
func (c Config) GoString() string { return "fetch.Config{" + c.String() + "}" }

// ParseConfig reads the connection part of a mirror's configs; other keys are
// not looked at. All faults are reported together; each wraps
// messages.ErrInvalidConfig, names the key, and never shows a password, key or
// login entry. Files that are named are not opened: they need to exist only
// where and when a connection is made.
func ParseConfig(configs map[string]string) (Config, error) {
	bootstrap, bootstrapErr := parseBootstrap(configs[config.BootstrapServers])
	security, authErr := auth.Parse(configs)
	if err := errors.Join(bootstrapErr, authErr); err != nil {
		return Config{}, err
	}
	return Config{Bootstrap: bootstrap, Auth: security}, nil
}

// parseBootstrap splits a list of host:port. IPv6 addresses stand in brackets,
// with a zone if they need one: [fe80::1%eth0]:9092.
func parseBootstrap(list string) ([]string, error) {
	var out []string
	var faults []error
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		if item == "" {
			continue
		}
		addr, why := parseAddress(item)
		if why != "" {
			faults = append(faults, invalidBootstrap("%q %s", item, why))
			continue
		}
		if !slices.Contains(out, addr) {
			out = append(out, addr)
		}
	}
	if len(out) == 0 && len(faults) == 0 {
		faults = append(faults, invalidBootstrap("is required: host:port of one broker of the source at least"))
	}
	return out, errors.Join(faults...)
}

func parseAddress(item string) (addr, why string) {
	if strings.Contains(item, "://") {
		// Kafka clients take a listener form too: PLAINTEXT://host:port.
		_, rest, _ := strings.Cut(item, "://")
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
		return "", "has a character that no host name has"
	}
	return net.JoinHostPort(host, strconv.FormatUint(n, 10)), ""
}

func invalidBootstrap(format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", messages.ErrInvalidConfig, config.BootstrapServers, fmt.Sprintf(format, args...))
}
