package drill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/messages"
)

// The listener and the super user with which the drill operates its node.
const (
	privateListener = "KAGAMI_DRILL"
	privateUser     = "kagami-drill"
)

const (
	authorizerKey  = "authorizer.class.name"
	superUsersKey  = "super.users"
	protocolMapKey = "listener.security.protocol.map"
	mechanismsKey  = "sasl.enabled.mechanisms"
)

// inheritedKey matches the standby's node settings that applications can notice, and that suit a single node.
var inheritedKey = regexp.MustCompile(
	`^(authorizer\.class\.name|allow\.everyone\..*|super\.users|auto\.create\..*|num\.partitions|(group|compression)\..*|` +
		`(message|fetch|offset\.metadata)\.max\.bytes|max\.decompressed\..*|replica\.fetch\..*|offsets\.retention\.minutes|transaction\.(max|partition)\..*|` +
		`log\.(cleanup|cleaner\.(delete|min|max)|message|retention)\..*|ssl\.principal\.mapping\.rules)$`,
)

// settings describes the temporary node.
type settings struct {
	dir, password      string
	inherited          map[string]string // from the standby
	security           map[string]string // of the applications' listener
	listener, protocol string
	hostPort           string
}

func newSettings(ctx context.Context, o Options, password string) (settings, error) {
	s := settings{password: password, security: map[string]string{}}
	if err := s.chooseListener(o); err != nil {
		return s, err
	}
	// The node binds the address only after the copy, which can take long.
	l, err := network.Listen(ctx, "tcp", s.hostPort)
	if err != nil {
		return s, fmt.Errorf("choose another --listen: %w", err)
	}
	_ = l.Close()
	s.inherited, err = readNodeSettings(ctx, kadm.NewClient(o.Standby.Kgo()))
	return s, err
}

// chooseListener sets up the applications' listener. It must authenticate its clients if the operator had to.
func (s *settings) chooseListener(o Options) error {
	own := strings.ToUpper(cmp.Or(o.Connection["security.protocol"], "PLAINTEXT"))
	s.listener = own
	s.hostPort = o.Listen
	if name, hostPort, named := strings.Cut(o.Listen, "://"); named {
		s.listener = strings.ToUpper(name)
		s.hostPort = hostPort
	}
	if host, _, err := net.SplitHostPort(s.hostPort); err != nil || host == "" || net.ParseIP(host).IsUnspecified() {
		return fmt.Errorf("--listen %s: want a HOST:PORT at which the applications reach this machine", o.Listen)
	}
	s.protocol = s.listener
	for _, item := range messages.ParseList(strings.ToUpper(o.Security[protocolMapKey])) {
		if protocol, ok := strings.CutPrefix(item, s.listener+":"); ok {
			s.protocol = protocol
		}
	}
	prefix := listenerPrefix(s.listener)
	for key, value := range o.Security {
		if strings.HasPrefix(key, "ssl.") || strings.HasPrefix(key, "sasl.") || strings.HasPrefix(key, prefix) {
			s.security[key] = value
		}
	}
	authenticated := strings.HasPrefix(own, "SASL") ||
		o.Connection["ssl.keystore.location"]+o.Connection["ssl.keystore.key"] != ""
	switch {
	case s.usesSASL():
		s.security[mechanismsKey] = cmp.Or(s.security[mechanismsKey], "SCRAM-SHA-256,SCRAM-SHA-512")
	case authenticated && s.protocol == "SSL":
		s.security[prefix+"ssl.client.auth"] = "required"
	case authenticated:
		return fmt.Errorf("--listen %s: the standby requires a login, so the copy must too; "+
			"use SASL_PLAINTEXT, SASL_SSL or SSL", o.Listen)
	}
	return nil
}

func listenerPrefix(name string) string { return "listener.name." + strings.ToLower(name) + "." }

func (s *settings) usesSASL() bool { return strings.HasPrefix(s.protocol, "SASL") }

func (s *settings) enforcesACLs() bool { return s.inherited[authorizerKey] != "" }

// address returns the configured host with the port of a bound address.
func (s *settings) address(bound string) string {
	host, _, _ := net.SplitHostPort(s.hostPort)
	_, port, _ := net.SplitHostPort(bound)
	return net.JoinHostPort(host, port)
}

func readNodeSettings(ctx context.Context, adm *kadm.Client) (map[string]string, error) {
	nodes, err := adm.ListBrokers(ctx)
	if err != nil || len(nodes) == 0 {
		return nil, errors.Join(errors.New("list the standby's nodes"), err)
	}
	described, err := adm.DescribeBrokerConfigs(ctx, nodes[0].NodeID)
	if err == nil && len(described) > 0 {
		err = described[0].Err
	}
	if err != nil || len(described) == 0 {
		return nil, fmt.Errorf("read the standby's settings, which needs DESCRIBE_CONFIGS on the cluster: %w", err)
	}
	values := map[string]string{}
	for _, c := range described[0].Configs {
		if c.Value != nil && c.Source.String() != "DEFAULT_CONFIG" && inheritedKey.MatchString(c.Key) {
			values[c.Key] = *c.Value
		}
	}
	return values, nil
}

// private returns the settings for making the copy. They lack the standby's super users, because the
// credentials of a super user are not imported.
func (s *settings) private() map[string]string {
	values := maps.Clone(s.inherited)
	prefix := listenerPrefix(privateListener)
	maps.Copy(values, map[string]string{
		"log.dirs": s.dir, "listeners": privateListener + "://127.0.0.1:0",
		protocolMapKey:         privateListener + ":SASL_PLAINTEXT",
		prefix + mechanismsKey: "PLAIN", superUsersKey: "User:" + privateUser,
		prefix + "plain." + config.SASLJAAS: fmt.Sprintf("org.apache.kafka.common.security.plain.PlainLoginModule "+
			"required user_%s=%q;", privateUser, s.password),
		config.AdminListen: "127.0.0.1:0", config.AdminUser: privateUser,
		config.AdminPassword:                  s.password,
		"mirror.metadata.refresh.interval.ms": "2000",
	})
	return values
}

// public returns the settings for serving applications.
func (s *settings) public() map[string]string {
	values := s.private()
	maps.Copy(values, s.security)
	values["listeners"] += "," + s.listener + "://" + s.hostPort
	values[protocolMapKey] += "," + s.listener + ":" + s.protocol
	if users := s.inherited[superUsersKey]; users != "" {
		values[superUsersKey] += ";" + users
	}
	return values
}
