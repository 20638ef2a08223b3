package plan

import (
	"net"
	"slices"
	"strings"

	"kagami/messages"
)

// Levels of Kafka's metadata.version feature.
const (
	version37 int16 = 19 // the first with which the controller listener serves admin requests (KIP-919)
	version39 int16 = 21
	version43 int16 = 30 // the first with cordoned log directories (KIP-1066)
	version44 int16 = 33
)

// Cluster is what the target's brokers say about their cluster.
type Cluster struct {
	NotKRaft bool // no other field is set then
	ID       string
	// ControllersID is the cluster ID that the controllers report, or empty if they have not responded.
	ControllersID string
	Version       int16 // the finalized level of metadata.version
	Hosts         int   // the running brokers
	// InterBroker has the name, protocol and mechanism of the inter-broker listener, unless they are hidden.
	InterBroker messages.Guest
	// Denied names the operations on the cluster that the guest needs and its user lacks.
	Denied       []string
	DeniedTopics []Denial
}

// Denial names the topics on which the guest's user lacks an operation.
type Denial struct {
	Operation string
	Topics    []string // sorted
}

// IsSupported reports whether a guest could join the cluster, as far as its version is concerned.
func (c *Cluster) IsSupported() bool { return c.Version >= version37 }

// IsWrongCluster reports whether the settings lead to a cluster about which any further advice would mislead. s.Cluster
// must be set.
func (s *Survey) IsWrongCluster() bool {
	return s.isSource() || s.isReplaced() || s.hasOtherControllers()
}

func (s *Survey) isSource() bool   { return !s.IsReturn() && s.Cluster.ID == s.SourceID }
func (s *Survey) isReplaced() bool { return s.Fed != nil && s.Cluster.ID != s.Fed.ClusterID }

func (s *Survey) hasOtherControllers() bool {
	return s.Cluster.ControllersID != "" && s.Cluster.ControllersID != s.Cluster.ID
}

// wayOut says what to do about a cluster that cannot take a guest.
func (j *judge) wayOut() string {
	if j.Operation == Return {
		return "see docs/how-to/failback-with-mirrormaker.md for a way back that changes offsets"
	}
	return "see docs/how-to/kafka-standby.md#prerequisites"
}

func (j *judge) cluster() {
	switch c := j.Cluster; {
	case c == nil:
	case c.NotKRaft:
		j.addf(KindUnsupported, "the target is not an Apache Kafka cluster in KRaft mode, so no broker can join it. "+
			"A cluster in ZooKeeper mode must be migrated first; otherwise %s", j.wayOut())
	case j.isReplaced():
		j.addf(KindWrongCluster, "the settings lead to cluster %s, but the mirror's target is cluster %s; "+
			"see kagami target remove", c.ID, j.Fed.ClusterID)
	case j.isSource():
		j.addf(KindWrongCluster, "the target has the cluster ID of the mirror's source; name the other cluster")
	case j.hasOtherControllers():
		j.addf(KindWrongCluster, "the controllers belong to cluster %s, but the brokers to cluster %s",
			c.ControllersID, c.ID)
	default:
		j.version()
		j.permissions()
		j.interBroker()
	}
}

func (j *judge) version() {
	if !j.Cluster.IsSupported() {
		j.addf(KindUnsupported, "the target's metadata.version is older than 3.7; upgrade it, or %s", j.wayOut())
		return
	}
	if j.Operation == Reconnect { // the guest is there already, and a new password must not wait for consent
		return
	}

	version := j.Cluster.Version
	if version < version43 {
		j.addf(KindNoCordon, "before metadata.version 4.3 the guest cannot be cordoned, so the target may assign it "+
			"partitions that others create there; create no topics or partitions on the target meanwhile "+
			"(new ones on the source are safe)")
	}
	if version < version39 || version > version44 {
		j.addf(KindUntestedVersion, "the guest has been tested with metadata.version 3.9 and 4.4, "+
			"and the target's is outside that range")
	}
}

// GrantAdvice says how to give the guest's user its permissions on the target at address.
func GrantAdvice(address string) string {
	return "Delete any ACL on the target that denies this. Then, with an administrator's login in FILE, " +
		"run: kagami acl grant guest User:NAME -b " + address + " --command-config FILE"
}

func (j *judge) permissions() {
	fix := GrantAdvice(j.Address)
	user := strings.TrimSpace("the user " + j.User)
	if denied := j.Cluster.Denied; len(denied) > 0 {
		text := user + " lacks these permissions on the target's cluster: " + strings.Join(denied, ", ") +
			"; give the login of the guest's user with --target-config, grant them, or " + j.wayOut()
		j.add(Finding{Kind: KindDenied, Text: text, Fix: fix})
	}
	for _, d := range j.Cluster.DeniedTopics {
		text := user + " lacks " + d.Operation + " on these topics of the target"
		j.add(Finding{Kind: KindDenied, Text: text, Topics: d.Topics, Fix: fix})
	}
}

func (j *judge) interBroker() {
	if j.Operation != Feed || j.Cluster.InterBroker.Listener == "" {
		return
	}

	now := describeListener(j.Cluster.InterBroker)
	offered := describeListener(j.Fed.Guest)
	if now != offered {
		j.addf(KindListenerChanged,
			"the target's brokers now replicate over the listener %s, but the guest offers %s; "+
				"run kagami target remove, and add the target again", now, offered)
	}
}

func describeListener(g messages.Guest) string {
	return g.Listener + " (" + strings.TrimSpace(g.Protocol+" "+g.Mechanism) + ")"
}

// Guest describes the guest that the operator's settings would give.
type Guest struct {
	messages.Guest
	SharesCluster bool   // with the mirror's other guest
	Registered    bool   // the target has a broker with its ID
	ListenErr     string // why its listener could not be opened
	Host          string // the host name that it advertises
	HasLogin      bool   // the settings have the login with which the brokers connect to it
	// ClientListeners names its listeners besides the inter-broker one.
	ClientListeners []string
	// BrokerListeners and BrokerHosts have the names and the advertised hosts of one broker's listeners.
	BrokerListeners, BrokerHosts []string
}

func isLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

func (j *judge) guest() {
	g := j.Guest
	switch {
	case g == nil:
		return
	case j.Fed != nil && g.BrokerID != j.Fed.Guest.BrokerID:
		j.addf(KindGuestID, "guest.broker.id cannot be changed from %d", j.Fed.Guest.BrokerID)
	case g.SharesCluster:
		j.addf(KindWrongCluster,
			"the mirror feeds this cluster already, and cannot have it as both its standing target "+
				"and its return; name the other cluster, or see kagami target remove")
	case j.Fed == nil && g.Registered:
		j.addf(KindGuestID, "broker %d is already registered with the target; "+
			"unregister it if an earlier return left it there, or set guest.broker.id", g.BrokerID)
	}

	if g.ListenErr != "" {
		j.addf(KindGuestListener, "the guest cannot listen like the target's inter-broker listener %s: %s",
			describeListener(g.Guest), g.ListenErr)
	} else if isLoopback(g.Host) && !slices.ContainsFunc(g.BrokerHosts, isLoopback) {
		j.addf(KindGuestListener, "the target's brokers cannot reach the guest at %s; "+
			"set guest.listener to a listener of this cluster that advertises another host", g.Host)
	}
	if j.Fed == nil {
		j.newGuest(g)
	}
}

// newGuest lists how a guest that joins can disturb the target's clients, or expose records.
func (j *judge) newGuest(g *Guest) {
	missing := slices.DeleteFunc(slices.Clone(g.BrokerListeners), func(name string) bool {
		return name == g.Listener || slices.Contains(g.ClientListeners, name)
	})
	if len(missing) > 0 {
		j.addf(KindMissingListeners, "the target may tell the clients of its listeners %s that the guest is its "+
			"controller, which makes admin calls of librdkafka, sarama and kafkajs fail; "+
			"add the listeners to guest.client.listeners", strings.Join(missing, ", "))
	}
	if g.Protocol != "PLAINTEXT" && len(g.BrokerListeners) == 1 {
		j.addf(KindSharedListener, "the target's clients use its inter-broker listener, so they see the guest; "+
			"admin calls can fail for those that do not trust its certificate, "+
			"or that authenticate with a certificate, with Kerberos or as the brokers' SCRAM user")
	}
	if g.Protocol == "PLAINTEXT" && j.HasAuthorizer {
		j.addf(KindPlaintextGuest, "the target's brokers do not authenticate to each other, "+
			"so anyone who can reach the guest's port can read these topics regardless of this cluster's ACLs")
	}
	if strings.HasPrefix(g.Mechanism, "SCRAM") && !g.HasLogin {
		j.addf(KindGuestLogin, "the target's brokers log in to the guest as one of this cluster's users, "+
			"whose password fits only one cluster; set guest.sasl.jaas.config to their login")
	}
}
