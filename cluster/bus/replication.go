package bus

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/nats-io/nats.go"

	"kagami/messages"
)

// ReplicationNetwork holds the addresses and security settings of the direct connections that
// carry record batches between nodes.
type ReplicationNetwork struct {
	// Listen is the host:port to bind. Port 0 picks a free port.
	Listen string
	// Advertise is the host:port that peers connect to. Port 0 stands for the bound port.
	Advertise string
	// TLS returns the mutual TLS configuration for one new connection. It is nil if there is none.
	TLS func() *tls.Config
	// SelfSigned is true if connections must be encrypted although the TLS field is nil. The node
	// then creates a self-signed certificate, which its peers obtain over the bus.
	SelfSigned bool
	// AllowClear permits plaintext connections on addresses other than loopback.
	AllowClear bool
}

// ReplicationNetwork returns the settings of the direct connections that carry record batches
// between nodes. It derives them from the NATS settings, so that direct connections are at least as
// secure as the bus. It requires a multi-node cluster.
func (b *Bus) ReplicationNetwork() (ReplicationNetwork, error) {
	o := b.opts.Server.opts.Cluster
	local := b.conn.LocalAddr()
	if o.External != nil && local == "" {
		return ReplicationNetwork{}, fmt.Errorf("find the local address: the connection to NATS is in state %s",
			b.conn.Status())
	}
	_, err := b.conn.TLSConnectionState()
	n := o.replicationNetwork(b.Node(), local, !errors.Is(err, nats.ErrConnectionNotTLS))
	n.TLS, err = o.tlsConfig(b.log)
	return n, err
}

// replicationNetwork returns the settings without the TLS field. local and encrypted describe this
// node's connection to an external NATS cluster: its local address and whether it uses TLS.
func (o ClusterOptions) replicationNetwork(self messages.NodeID, local string, encrypted bool) ReplicationNetwork {
	bound := o.Listen
	reachable := []string{o.Advertise, o.Peers[self], o.Listen}
	if o.External != nil {
		bound = local
		reachable = []string{local}
	}
	n := ReplicationNetwork{
		Listen:     cmp.Or(o.ReplicationListen, net.JoinHostPort(hostOf(bound), "0")),
		AllowClear: o.AllowClear,
	}
	if hostOf(n.Listen) != hostOf(bound) {
		// The replication listener binds a different host address than NATS does, so prefer to
		// advertise that address to peers.
		reachable = append([]string{n.Listen}, reachable...)
	}
	n.Advertise = cmp.Or(o.ReplicationAdvertise, net.JoinHostPort(firstSpecificHost(reachable), "0"))
	isLocal := isLoopback(n.Listen) && isLoopback(n.Advertise)
	plaintextAllowed := !encrypted && (o.AllowClear || isLocal)
	n.SelfSigned = o.External != nil && o.TLSCert == "" && !plaintextAllowed
	return n
}

// firstSpecificHost returns the first host that is not a wildcard such as 0.0.0.0, or else the name
// of this machine.
func firstSpecificHost(addresses []string) string {
	for _, a := range addresses {
		if host := hostOf(a); host != "" && !net.ParseIP(host).IsUnspecified() {
			return host
		}
	}
	name, _ := os.Hostname() // on error the name is empty, and peers report this node's port as unreachable
	return name
}

// hostOf returns the host of a host:port, or "" if the address is malformed.
func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}
