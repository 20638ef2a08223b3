package bus

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"kagami/cluster"
	"kagami/messages"
)

// ClusterOptions configures a node of a multi-node cluster. Without these options, a node has no
// inter-node listener and does not run JetStream.
type ClusterOptions struct {
	// Name is the name of the embedded NATS cluster and must match on all nodes. Default "kagami".
	Name string
	// Listen is the host:port of the inter-node listener. Port 0 picks a free port.
	Listen string
	// Advertise is the host:port announced to other nodes, if it differs from Listen.
	Advertise string
	// ReplicationListen and ReplicationAdvertise override the addresses of the listener for record
	// batches. Bus.ReplicationNetwork derives the defaults.
	ReplicationListen, ReplicationAdvertise string
	// Peers maps node IDs to their inter-node host:port. An entry for this node is ignored.
	Peers map[messages.NodeID]string
	// External selects an existing NATS cluster. The settings of the embedded server, including
	// peers, storage and credentials, are then ignored. The TLS files and AllowClear then apply only
	// to the replication listener.
	External *External
	// StoreDir is the directory for JetStream's files.
	StoreDir string
	// SyncInterval is the time between fsyncs of JetStream's files. Zero syncs every write.
	SyncInterval time.Duration
	// TLSCert, TLSKey and TLSCA are PEM files for mutual TLS between nodes. Set all or none.
	TLSCert, TLSKey, TLSCA string
	// User and Password must match on all nodes. They may be empty only with TLS or on
	// loopback addresses.
	User, Password string
	// AlternatePassword, if set, is accepted from other nodes too. It is never sent.
	AlternatePassword string
	// AllowClear permits plaintext connections on addresses other than loopback.
	AllowClear bool
	// HeartbeatInterval is the time between membership heartbeats. Default 250 ms.
	HeartbeatInterval time.Duration
	// DeadAfter is how long a node may be silent before it counts as dead.
	// Default 2.5 s.
	DeadAfter time.Duration
	// JournalBytesMax limits the size of each journal stream. A full stream rejects new messages
	// instead of dropping old ones. Default 8 GiB.
	JournalBytesMax int64
	// DuplicateWindow is how long a stream remembers message ids. Default 2 min.
	DuplicateWindow time.Duration
	// ElectionTimeout is the minimum time that a stream's leader must be silent before an
	// election. The maximum is twice that. Zero keeps the NATS default of 4 to 9 s. It must match
	// on all nodes.
	ElectionTimeout time.Duration
}

// WithDefaults returns a copy in which unset fields have their defaults.
func (o ClusterOptions) WithDefaults() ClusterOptions {
	o.Name = cmp.Or(o.Name, "kagami")
	o.HeartbeatInterval = cmp.Or(o.HeartbeatInterval, 250*time.Millisecond)
	o.DeadAfter = cmp.Or(o.DeadAfter, 2500*time.Millisecond)
	o.JournalBytesMax = cmp.Or(o.JournalBytesMax, 8<<30)
	o.DuplicateWindow = cmp.Or(o.DuplicateWindow, 2*time.Minute)
	return o
}

// Validate checks the options of node self and returns all problems as one joined error. Each wraps
// cluster.ErrBadOption. Validate does not read the files that the options name.
func (o ClusterOptions) Validate(self messages.NodeID) error {
	o = o.WithDefaults()
	var errs []error
	bad := func(format string, v ...any) {
		errs = append(errs, fmt.Errorf("%w: "+format, append([]any{cluster.ErrBadOption}, v...)...))
	}
	if o.External != nil {
		errs = append(errs, o.External.Validate())
	} else {
		o.checkEmbedded(bad, self)
	}
	files := 0
	for _, f := range []string{o.TLSCert, o.TLSKey, o.TLSCA} {
		if f != "" {
			files++
		}
	}
	if files != 0 && files != 3 {
		bad("TLS between nodes needs certificate, key and CA, %d of these 3 are set", files)
	}
	if o.ReplicationListen != "" {
		checkAddress(bad, "replication listen address", o.ReplicationListen, true)
	}
	if o.ReplicationAdvertise != "" {
		checkAddress(bad, "advertised replication address", o.ReplicationAdvertise, true)
	}
	if o.SyncInterval < 0 || o.HeartbeatInterval < 0 || o.JournalBytesMax < 0 || o.DuplicateWindow < 0 {
		bad("negative value: sync interval %v, heartbeat interval %v, journal bytes %d, duplicate window %v",
			o.SyncInterval, o.HeartbeatInterval, o.JournalBytesMax, o.DuplicateWindow)
	}
	if e := o.ElectionTimeout; e != 0 && (e < ElectionTimeoutMin || e > electionMinDefault) {
		bad("election timeout %v is neither 0 nor from %v to %v", e, ElectionTimeoutMin, electionMinDefault)
	}
	if o.DeadAfter < 2*o.HeartbeatInterval {
		bad("a node timeout of %v is too short for a heartbeat interval of %v: it must span at least two heartbeats",
			o.DeadAfter, o.HeartbeatInterval)
	}
	return errors.Join(errs...)
}

func (o ClusterOptions) checkEmbedded(bad func(string, ...any), self messages.NodeID) {
	if strings.ContainsAny(o.Name, " \t\r\n") {
		bad("cluster name %q has white space", o.Name)
	}
	if o.StoreDir == "" {
		bad("no directory for the journal")
	}
	addresses := []string{o.Listen, o.ReplicationListen, o.ReplicationAdvertise}
	checkAddress(bad, "listen address", o.Listen, true)
	if o.Advertise != "" {
		checkAddress(bad, "advertised address", o.Advertise, false)
	}
	if len(o.peerIDs(self)) == 0 {
		bad("no peers: a cluster needs other nodes")
	}
	seen := map[string]messages.NodeID{}
	for _, id := range slices.Sorted(maps.Keys(o.Peers)) {
		a := o.Peers[id]
		checkAddress(bad, fmt.Sprintf("address of node %d", id), a, false)
		if other, ok := seen[a]; ok {
			bad("nodes %d and %d have the same address %s", other, id, a)
		}
		seen[a] = id
		addresses = append(addresses, a)
	}
	o.checkSecurity(bad, addresses)
}

func (o ClusterOptions) checkSecurity(bad func(string, ...any), addresses []string) {
	if (o.User == "") != (o.Password == "") {
		bad("user and password for connections between nodes must be set together")
	}
	if o.AlternatePassword != "" && o.Password == "" {
		bad("cluster.alternate.password needs cluster.user and cluster.password")
	}
	if strings.HasPrefix(o.Password, "$2") || strings.HasPrefix(o.AlternatePassword, "$2") {
		bad("the inter-node secret looks like a bcrypt hash; it must be plaintext because it is sent to peers")
	}
	i := slices.IndexFunc(addresses, func(a string) bool { return !isLoopback(a) })
	if cmp.Or(o.TLSCert, o.TLSKey, o.TLSCA) != "" || i < 0 {
		return
	}
	if o.User == "" {
		bad("connections between nodes have neither TLS nor credentials and %s isn't a loopback address", addresses[i])
	}
	if !o.AllowClear {
		bad("connections between nodes have no TLS and %s isn't a loopback address: "+
			"set cluster.tls.*, or cluster.allow.clear=true on a trusted network", addresses[i])
	}
}

// mayListen reports whether the inter-node listener may bind to an address. Without TLS, that is
// allowed only for a loopback address or if AllowClear is set.
func (o ClusterOptions) mayListen(at net.IP) bool {
	return o.TLSCert != "" || o.AllowClear || at.IsLoopback()
}

func checkAddress(bad func(string, ...any), what, address string, zeroPort bool) {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		bad("%s %q isn't host:port", what, address)
		return
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || (n == 0 && !zeroPort) {
		bad("%s %q: port must be 1 to 65535", what, address)
	}
}

// isLoopback reports whether a host:port has a loopback IP address or the name "localhost". It
// does not resolve names, so OpenServer later checks the address that was actually bound.
func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		// Treat an unset or malformed address as loopback. checkAddress reports a malformed address
		// separately.
		return true
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// peerIDs returns the sorted IDs of the peers, excluding self.
func (o ClusterOptions) peerIDs(self messages.NodeID) []messages.NodeID {
	ids := slices.Sorted(maps.Keys(o.Peers))
	return slices.DeleteFunc(ids, func(id messages.NodeID) bool { return id == self })
}

func (o ClusterOptions) routes(self messages.NodeID) []*url.URL {
	var urls []*url.URL
	for _, id := range o.peerIDs(self) {
		u := &url.URL{Scheme: "nats-route", Host: o.Peers[id]}
		if o.User != "" {
			u.User = url.UserPassword(o.User, o.Password)
		}
		urls = append(urls, u)
	}
	return urls
}
