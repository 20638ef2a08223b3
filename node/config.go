package node

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/magiconair/properties"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/broker"
	"kagami/broker/listener"
	"kagami/broker/sasl"
	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/process"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence"
)

// Errors from LoadConfig wrap ErrConfigFile if the file is unreadable, and ErrConfigValue if a
// setting is invalid.
var (
	ErrConfigFile  = errors.New("config file")
	ErrConfigValue = errors.New("config value")
)

// Config is a node's static configuration. Create it with LoadConfig.
type Config struct {
	NodeID      messages.NodeID
	DataDir     string
	listeners   []broker.Listener   // Kafka listeners, without the TLS and SASL settings that Start adds later
	Advertised  []messages.Endpoint // advertised listeners; port 0 is later replaced with the bound port
	adminAddr   string
	adminUser   string // user name for the admin server's basic authentication; empty disables it
	adminSecure adminSecurity
	LogLevel    zapcore.Level
	LogJSON     bool
	pprof       bool
	rack        string
	mirrorsFile string
	unknown     []string // unrecognized keys and environment variables, logged at startup

	cluster            *bus.ClusterOptions // settings for connecting to the other nodes; nil in a single-node cluster
	clusterID          string              // value of cluster.id; empty if the operator did not set it
	natsReplicas       int                 // replication factor of the journal on an external NATS cluster
	checkpointInterval time.Duration
	dnsCache           time.Duration // see kagami.dns.cache.ms

	retentionInterval time.Duration
	snapshotBytes     int64         // metadata log bytes between snapshots
	flushInterval     time.Duration // how often logs are synced to disk, unless a topic syncs every append
	flushBytesMin     int           // see persistence.Options

	limits process.Limits
	// DiskSpace returns the total and usable bytes of the file system that holds dir, or -1 if they
	// are unknown. LoadConfig sets a function that asks the operating system. It is called often and
	// concurrently.
	DiskSpace func(dir string) (total, usable int64)
	// Clock is the source of time. LoadConfig sets the system's. The monotonic readings of another must be the
	// system's too, because they become the deadlines of sockets.
	Clock clock.Clock
	// Docs, if not nil, serves the documentation below /docs/ on the admin server.
	Docs http.Handler

	secrets *secrets.Ring // encryption keys; if nil, secrets are stored unencrypted

	// static holds the raw properties, for DescribeConfigs and for components that parse their own
	// keys.
	static map[string]string
}

// LoadConfig reads an optional properties file, then applies the KAGAMI_ environment variables, and
// then overrides of the form key=value. The error reports all invalid settings.
func LoadConfig(file string, overrides []string) (Config, error) {
	values := map[string]string{}
	if file != "" {
		p, err := readProperties(file)
		if err != nil {
			return Config{}, fmt.Errorf("%w: read %s: %w", ErrConfigFile, file, err)
		}
		maps.Copy(values, p.Map())
	}
	set := map[string]string{}
	for _, o := range overrides {
		k, v, ok := strings.Cut(o, "=")
		if !ok {
			return Config{}, fmt.Errorf("%w: --set %q is not key=value", ErrConfigValue, o)
		}
		set[strings.TrimSpace(k)] = strings.TrimSpace(v)
	}
	listeners := cmp.Or(set["listeners"], os.Getenv(config.Variable("listeners")),
		config.BrokerValues(nil, values).String("listeners"))
	env, unknown, envErr := config.FromEnvironment(os.Environ(), listeners)
	maps.Copy(values, env)
	maps.Copy(values, set)
	c, err := NewConfig(values)
	c.unknown = append(c.unknown, unknown...)
	errs := []error{err}
	for _, key := range slices.Sorted(maps.Keys(env)) {
		if _, overridden := set[key]; !overridden && err != nil && strings.Contains(err.Error(), ": "+key) {
			errs = append(errs, fmt.Errorf("%s is set by the environment variable %s", key, config.Variable(key)))
		}
	}
	if envErr != nil {
		errs = append(errs, fmt.Errorf("%w: %w", ErrConfigValue, envErr))
	}
	return c, errors.Join(errs...)
}

// SetSecretsKeys replaces the keys with which the node encrypts the secrets that it stores.
func (c *Config) SetSecretsKeys(keys *secrets.Ring) { c.secrets = keys }

// ApplyProcessLimits sets the Go runtime's memory limit, lowers the defaults that do not fit the process's
// limits, and stops the sampling of allocations if nobody can read it. Call it before Start if the node is
// the only one in its process.
func (c *Config) ApplyProcessLimits(log *zap.Logger) {
	c.limits.Apply(c.static, log)
	if !c.pprof {
		runtime.MemProfileRate = 0
	}
}

// AddressChanges reports whether the node gets another address with each start.
func (c *Config) AddressChanges() bool { return c.dnsCache > 0 }

// IsNewSingleNode reports whether the node has no peers and has never run.
func (c *Config) IsNewSingleNode() bool {
	_, exists, err := persistence.ReadMeta(persistence.OSFS{}, c.DataDir)
	return c.cluster == nil && !exists && err == nil
}

// readProperties reads a Java properties file. It skips a UTF-8 byte order mark, which would
// otherwise become part of the first key.
func readProperties(file string) (*properties.Properties, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	loader := properties.Loader{Encoding: properties.ISO_8859_1, DisableExpansion: true}
	return loader.LoadBytes(bytes.TrimPrefix(text, []byte("\ufeff")))
}

// NewConfig validates settings. Unlike [LoadConfig], it ignores the environment.
func NewConfig(static map[string]string) (Config, error) {
	var errs []error
	check := func(err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %w", ErrConfigValue, err))
		}
	}
	unknown, err := config.ValidateFile(static)
	check(err)
	v := config.BrokerValues(nil, static)
	s := Config{
		static: static, unknown: unknown, limits: process.ReadLimits(), DiskSpace: process.DiskSpace,
		Clock:             clock.Wall{},
		NodeID:            messages.NodeID(v.Int64(config.NodeIDConfig)),
		rack:              v.String("broker.rack"),
		mirrorsFile:       v.String(config.MirrorsFile),
		adminAddr:         v.String(config.AdminListen),
		adminUser:         v.String(config.AdminUser),
		LogJSON:           v.String("kagami.log.format") == "json",
		pprof:             v.Bool("kagami.pprof.enable"),
		flushInterval:     max(time.Millisecond, time.Duration(v.Int64("log.flush.interval.ms"))*time.Millisecond),
		snapshotBytes:     v.Int64(config.MetadataSnapshotBytes),
		retentionInterval: time.Duration(v.Int64("log.retention.check.interval.ms")) * time.Millisecond,
	}
	isRejected := err != nil
	invalid := func(key, reason string) {
		if value, isSet := static[key]; isRejected && isSet && config.Broker().Check(key, value) != nil {
			return // ValidateFile has already reported this key
		}
		errs = append(errs, fmt.Errorf("%w: %s=%s: %s", ErrConfigValue, key, v.String(key), reason))
	}
	dirs := v.String("log.dirs")
	if dirs == "" || strings.Contains(dirs, ",") {
		invalid("log.dirs", "want exactly one directory")
	} else if s.DataDir, err = filepath.Abs(dirs); err != nil {
		invalid("log.dirs", err.Error())
	}
	if err := checkHostPort(s.adminAddr); err != nil {
		invalid(config.AdminListen, err.Error())
	}
	if err := s.LogLevel.UnmarshalText([]byte(v.String("kagami.log.level"))); err != nil {
		invalid("kagami.log.level", "want debug, info, warn or error")
	}
	s.listeners, s.Advertised = listener.Parse(v, invalid)
	// Validate the listeners' TLS and SASL settings now, so that all config errors are reported
	// together. The result is discarded, because SCRAM needs the metadata, which Start opens
	// later.
	_, err = listener.Security{Static: static, Clock: clock.Wall{}, Log: zap.NewNop()}.Configure(s.listeners)
	check(err)
	s.adminSecure, err = adminTLS(static, zap.NewNop())
	check(err)
	s.checkAdminAddress(v, invalid)
	if (s.adminUser == "") != (v.String(config.AdminPassword) == "") {
		invalid(config.AdminUser, "must be used together with "+config.AdminPassword+": set both or neither")
	}
	if text := v.String(config.BootstrapScram); text != "" {
		if _, err := sasl.ParseScramUser(text); err != nil {
			errs = append(errs, fmt.Errorf("%w: %s: %w", ErrConfigValue, config.BootstrapScram, err))
		}
	}
	s.secrets, err = secrets.Load(v.String(config.SecretsKeyFile), os.LookupEnv)
	check(err)
	check(s.parseCluster(v, invalid))
	return s, errors.Join(errs...)
}

// parseCluster reads the settings of a multi-node cluster, if there are any.
func (c *Config) parseCluster(v config.Values, invalid func(key, reason string)) error {
	c.clusterID = v.String(config.ClusterID)
	c.checkpointInterval = time.Duration(v.Int64(config.JournalCheckpointMs)) * time.Millisecond
	peers := messages.ParseList(v.String(config.ClusterPeers))
	external := messages.ParseList(v.String(config.NATSURL))
	if len(peers) == 0 && len(external) == 0 {
		return nil
	}
	if _, set := c.static["log.flush.interval.ms"]; !set {
		// The journal has every append since the last checkpoint, which flushes the logs. The background flush only
		// has to keep the indexes of busy logs from falling behind.
		c.flushInterval = c.checkpointInterval
		c.flushBytesMin = 16 << 20
	}
	if _, set := c.static[config.DefaultReplicationFactor]; !set {
		// So that topics survive the loss of a node, as the journal does.
		c.static[config.DefaultReplicationFactor] = "3"
	}
	ms := func(key string) time.Duration { return time.Duration(v.Int64(key)) * time.Millisecond }
	c.dnsCache = ms(config.DNSCacheMs)
	o := bus.ClusterOptions{
		Listen: v.String(config.ClusterListen), Advertise: v.String(config.ClusterAdvertised),
		Peers: make(map[messages.NodeID]string), StoreDir: filepath.Join(c.DataDir, journalDir),
		SyncInterval:         ms(config.JournalSyncMs),
		ReplicationListen:    v.String(config.ReplicationListen),
		ReplicationAdvertise: v.String(config.ReplicationAdvertised),
		AllowClear:           v.Bool(config.ClusterAllowClear),
		TLSCert:              v.String(config.ClusterTLSCertificate), TLSKey: v.String(config.ClusterTLSKey),
		TLSCA: v.String(config.ClusterTLSCA),
		User:  v.String(config.ClusterUser), Password: v.String(config.ClusterPassword),
		AlternatePassword: v.String(config.ClusterOtherPassword),
		HeartbeatInterval: ms(config.ClusterHeartbeatMs), DeadAfter: ms(config.ClusterNodeTimeoutMs),
		JournalBytesMax: v.Int64(config.JournalBytes),
		ElectionTimeout: ms(config.JournalElectionMs),
	}
	if len(external) > 0 {
		if len(peers) > 0 {
			invalid(config.ClusterPeers, "cannot be set together with "+config.NATSURL+
				": nodes use either embedded NATS servers or an external NATS cluster")
		}
		o.External = &bus.External{
			URLs: external, User: v.String(config.NATSUser), Password: v.String(config.NATSPassword),
			Token:           v.String(config.NATSToken),
			CredentialsFile: v.String(config.NATSCredentials),
			TLSCert:         v.String(config.NATSTLSCertificate), TLSKey: v.String(config.NATSTLSKey),
			TLSCA: v.String(config.NATSTLSCA),
		}
		c.natsReplicas = v.Int(config.NATSReplicas)
		c.cluster = &o
		return o.Validate(c.NodeID)
	}
	for _, peer := range peers {
		idText, address, ok := strings.Cut(peer, "@")
		id, err := strconv.ParseInt(idText, 10, 32)
		if !ok || err != nil || id < 0 {
			invalid(config.ClusterPeers, fmt.Sprintf("%q is not id@host:port", peer))
			continue
		}
		if _, duplicate := o.Peers[messages.NodeID(id)]; duplicate {
			invalid(config.ClusterPeers, fmt.Sprintf("node %d is listed twice", id))
		}
		o.Peers[messages.NodeID(id)] = address
	}
	if o.Listen == "" {
		o.Listen = o.Peers[c.NodeID]
		if o.Listen == "" {
			invalid(config.ClusterListen,
				fmt.Sprintf("not set, and node %d isn't among %s", c.NodeID, config.ClusterPeers))
			return nil
		}
	}
	c.cluster = &o
	return o.Validate(c.NodeID)
}

// journalDir is the subdirectory of the data directory in which JetStream stores the journal.
const journalDir = "kagami-journal"

func checkHostPort(addr string) error {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("want host:port: %w", err)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("port %s is not between 0 and 65535", port)
	}
	return nil
}
