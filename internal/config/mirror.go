package config

import (
	"slices"
	"strings"
	"time"

	"kagami/messages"
)

// Mirror config keys.
const (
	BootstrapServers             = "bootstrap.servers"
	MirrorTopicsInclude          = messages.MirrorTopicsIncludeConfig
	MirrorTopicsExclude          = messages.MirrorTopicsExcludeConfig
	MirrorTopicsEphemeral        = "mirror.topics.ephemeral"
	MirrorGroupsInclude          = "mirror.groups.include"
	MirrorGroupsExclude          = "mirror.groups.exclude"
	MirrorGroupsSyncInterval     = "mirror.groups.sync.interval.ms"
	MirrorACLInclude             = "mirror.acl.include"
	MirrorTopicPropertiesExclude = "mirror.topic.properties.exclude"
	MirrorLogStartFollow         = "mirror.log.start.follow"
	MirrorConsistentPoint        = "mirror.consistent.point"
	MirrorOffsetJumpTopics       = "mirror.offset.jump.topics"
	MirrorProgressTopics         = "mirror.progress.topics"
	MirrorRewind                 = "mirror.rewind.ms"
	MirrorRewindExclude          = "mirror.rewind.exclude"
	MirrorChecksWaived           = "mirror.checks.waived"

	// MirrorStartPosition is StartEarliest, StartLatest or a time. It has no effect after the mirror's first start.
	MirrorStartPosition = "mirror.start.position"
	// MirrorLastDrill holds the time and the result of the latest drill, separated by a space.
	MirrorLastDrill = "mirror.last.drill"

	MirrorQuotasImport = "mirror.quotas.import"
	MirrorUsersImport  = "mirror.users.import"
	MirrorUsersExclude = "mirror.users.exclude"
	// ControllerPrefix marks client configs that apply only to a Kafka cluster's controller listener.
	ControllerPrefix = "controller."

	// MirrorSourceClusterID records the ID of the first source cluster that responded, so that the
	// mirror can reject a different cluster at the same address. The controller clears it when a
	// connection setting changes.
	MirrorSourceClusterID = "mirror.source.cluster.id"
	// MirrorSourceBrokers records the addresses of the source's brokers that are not bootstrap servers. The controller
	// clears it when a connection setting or the source's cluster ID changes.
	MirrorSourceBrokers = "mirror.source.brokers"
	// MirrorACLBlockedBy names the user without ALTER on the cluster who chose the mirror's source
	// or its ACL rules. No ACLs, quotas, group configs or users are copied while it is set.
	MirrorACLBlockedBy = "mirror.acl.blocked.by"
)

// MechanismIAM is the SASL mechanism of Amazon MSK, and LoginModuleIAM the simple name of its JAAS class.
const (
	MechanismIAM   = "AWS_MSK_IAM"
	LoginModuleIAM = "IAMLoginModule"
)

// rewindMillisMax is a year.
const rewindMillisMax = 366 * 24 * 60 * 60 * 1000

// MirrorsFile is the node config that names a file of mirrors to apply and watch.
const MirrorsFile = "kagami.mirrors.file"

// CheckDeclarable returns nil if a mirrors file may set the mirror config, else an error that wraps
// messages.ErrInvalidConfig.
func CheckDeclarable(key string) error {
	switch key {
	case MirrorSourceClusterID:
		return mirrorSet.Lookup(key).errorf("it cannot be declared; " +
			"accept another source cluster with kagami mirror alter")
	case MirrorLastDrill:
		return mirrorSet.Lookup(key).errorf("it cannot be declared; kagami drill sets it")
	}
	return mirrorSet.Settable(key)
}

// DeclarableNames returns the sorted mirror configs that pass [CheckDeclarable].
func DeclarableNames() []string {
	return slices.DeleteFunc(slices.Clone(mirrorSet.Names()), func(key string) bool {
		return CheckDeclarable(key) != nil
	})
}

// NeverCopied reports whether a topic config must not be copied from a source,
// even if mirror.topic.properties.exclude doesn't name it.
func NeverCopied(topicConfig string) bool {
	switch topicConfig {
	case MinInsyncReplicas:
		return true // this cluster may have fewer replicas, so the first write after a failover could fail
	case MessageTimestampBefore, MessageTimestampAfter:
		return true // they are set at the stop instead; see Deferred
	case LeaderThrottledReplicas, FollowerThrottledReplicas:
		return true // the values contain broker IDs of the source cluster
	}
	return strings.HasPrefix(topicConfig, "mirror.")
}

// CopyExcluded reports whether a topic config must not be copied from the source, either because of
// [NeverCopied] or because the mirror's mirror.topic.properties.exclude lists it.
func CopyExcluded(mirror map[string]string, topicConfig string) bool {
	return NeverCopied(topicConfig) ||
		slices.Contains(MirrorValues(mirror).List(MirrorTopicPropertiesExclude), topicConfig)
}

// ControlsCleanup reports whether a topic config decides which records retention or
// compaction removes.
func ControlsCleanup(topicConfig string) bool {
	switch topicConfig {
	case CleanupPolicy, RetentionMs, RetentionBytes, DeleteRetentionMs, MinCompactionLagMs, MaxCompactionLagMs,
		MinCleanableDirtyRatio:
		return true
	}
	return false
}

// ReconnectNeeded reports whether changing a mirror config requires new connections to the source.
func ReconnectNeeded(key string) bool {
	switch key {
	case MirrorTopicsInclude, MirrorTopicsExclude, MirrorGroupsInclude, MirrorGroupsExclude, MirrorACLInclude,
		MirrorACLBlockedBy, MirrorSourceClusterID,
		MirrorLogStartFollow, MirrorConsistentPoint, MirrorProgressTopics, MirrorGroupsSyncInterval:
		return false
	case MirrorQuotasImport, MirrorUsersExclude, MirrorStartPosition, MirrorLastDrill, MirrorChecksWaived,
		MirrorOffsetJumpTopics, MirrorTopicsEphemeral,
		MirrorSourceBrokers, MirrorRewind, MirrorRewindExclude:
		return false
	}
	return !ImportsUsers(key)
}

// ConnectionSetting reports whether a mirror config defines the source's address or credentials.
// Changing one clears mirror.source.cluster.id.
func ConnectionSetting(key string) bool {
	return ReconnectNeeded(key) && key != MirrorTopicPropertiesExclude
}

// ReachesSource reports whether a mirror config says where the source is, or how to log in there.
func ReachesSource(key string) bool {
	group, _, _ := strings.Cut(key, ".")
	return mirrorSet.Lookup(key) != nil &&
		slices.Contains([]string{"bootstrap", "security", "sasl", "ssl", "controller"}, group)
}

const mirrorKind = "cluster mirror"

var mirrorSet = newSet(mirrorKind, nil, mirrorConnectionDefs(), mirrorTLSDefs(), mirrorFilterDefs(), mirrorAccessDefs())

// Mirror returns the set of cluster mirror configs.
func Mirror() *Set { return mirrorSet }

func mirrorConnectionDefs() []Def {
	const javaClass = "Java classes are not supported. The value is stored, but the mirror does not connect " +
		"while it is set."
	return []Def{
		{Name: BootstrapServers, Type: TypeList, check: hostPortList(),
			Doc: "Brokers for the initial connection to the source cluster. Required."},
		{Name: "security.protocol", Type: TypeString, Default: new("PLAINTEXT"),
			check: oneOf("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"),
			Doc:   "Security protocol for connections to the source."},
		{Name: "sasl.mechanism", Type: TypeString, Default: new("PLAIN"),
			check: oneOf("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "GSSAPI", "OAUTHBEARER", MechanismIAM),
			Doc:   "SASL mechanism for authenticating to the source."},
		{
			Name: SASLJAAS, Type: TypePassword,
			Doc: "One JAAS entry with the credentials for the source. PLAIN and SCRAM need username and password. " +
				"OAUTHBEARER needs clientId and clientSecret, and accepts scope, extension_NAME and ssl.* options " +
				"for the token endpoint. GSSAPI needs useKeyTab=true, keyTab and principal. AWS_MSK_IAM accepts " +
				"awsProfileName, awsRoleArn, awsRoleSessionName, awsRoleExternalId and awsStsRegion.",
		},
		{
			Name: "sasl.oauthbearer.token.endpoint.url", Type: TypeString,
			Doc: "HTTP or HTTPS URL of the OAuth token endpoint for the client credentials grant. " +
				"A token is reused for 80% of its lifetime.",
		},
		{
			Name: "sasl.kerberos.service.name", Type: TypeString,
			Doc: "Kerberos service name of the source's brokers. Each node reads the KDC addresses from the file " +
				"named by KRB5_CONFIG, or from /etc/krb5.conf.",
		},
		{
			Name: "sasl.client.callback.handler.class", Type: TypeClass,
			Doc: javaClass +
				" The exception is Amazon MSK's IAMClientCallbackHandler, which is accepted with AWS_MSK_IAM.",
		},
		{
			Name: "sasl.login.callback.handler.class", Type: TypeClass,
			Doc: javaClass +
				" The exception is Kafka's OAuthBearerLoginCallbackHandler, which is accepted with OAUTHBEARER.",
		},
		{Name: "sasl.login.class", Type: TypeClass, Doc: javaClass},
	}
}

func mirrorTLSDefs() []Def {
	const javaOnly = "Ignored. It applies only to Java clients."
	storeType := oneOf("JKS", "PKCS12", "PEM")
	return []Def{
		{Name: SSLProtocol, Type: TypeString, Default: new("TLSv1.3"), check: oneOf("TLSv1.2", "TLSv1.3", "TLS"),
			Doc: "Highest TLS version for connections to the source."},
		{Name: SSLProtocols, Type: TypeList, Default: new("TLSv1.2,TLSv1.3"),
			check: someOf("TLSv1.2", "TLSv1.3").notEmpty(),
			Doc:   "TLS versions allowed for connections to the source."},
		{
			Name: SSLCiphers, Type: TypeList,
			Doc: "Allowed cipher suites, by IANA name. A TLS version without a listed suite is disabled. " +
				"List either all three TLS 1.3 suites or none. Defaults to Go's secure suites.",
		},
		{Name: "ssl.endpoint.identification.algorithm", Type: TypeString, Default: new("https"),
			check: oneOf("https", ""),
			Doc: "With https, a source broker's certificate must match its host name. " +
				"An empty value disables this check."},
		{Name: SSLTruststoreType, Type: TypeString, Default: new("JKS"), check: storeType,
			Doc: "Format of the trust store. JKS and PKCS12 files are accepted under either name."},
		{
			Name: SSLTruststoreLocation, Type: TypeString,
			Doc: "Trust store for verifying the source's brokers. The file must exist on every node, " +
				"and is read for each new connection.",
		},
		{Name: SSLTruststorePassword, Type: TypePassword, Doc: "Password of the trust store. Not used with PEM."},
		{
			Name: SSLTruststoreCerts, Type: TypePassword,
			Doc: "Trusted certificates as PEM text, instead of a file. Requires ssl.truststore.type=PEM.",
		},
		{Name: SSLKeystoreType, Type: TypeString, Default: new("JKS"), check: storeType,
			Doc: "Format of the key store. JKS and PKCS12 files are accepted under either name."},
		{
			Name: SSLKeystoreLocation, Type: TypeString,
			Doc: "Key store with the client key and certificate chain for mutual TLS. " +
				"The file must exist on every node, and is read for each new connection.",
		},
		{Name: SSLKeystorePassword, Type: TypePassword, Doc: "Password of the key store. Not used with PEM."},
		{
			Name: SSLKeyPassword, Type: TypePassword,
			Doc: "Password of an encrypted PEM key (PKCS #8, PBES2), or of a JKS key if it differs from the " +
				"store's password.",
		},
		{
			Name: SSLKeystoreKey, Type: TypePassword,
			Doc: "Client private key as PEM text, instead of a file. Requires ssl.keystore.type=PEM.",
		},
		{Name: SSLKeystoreChain, Type: TypePassword, Doc: "Certificate chain for ssl.keystore.key, as PEM text."},
		{Name: "ssl.provider", Type: TypeString, Doc: javaOnly},
		{Name: "ssl.keymanager.algorithm", Type: TypeString, Doc: javaOnly},
		{Name: "ssl.trustmanager.algorithm", Type: TypeString, Doc: javaOnly},
		{Name: "ssl.secure.random.implementation", Type: TypeString, Doc: javaOnly},
		{Name: "ssl.engine.factory.class", Type: TypeClass, Doc: javaOnly},
		{Name: "security.providers", Type: TypeString, Doc: javaOnly},
	}
}

func mirrorFilterDefs() []Def {
	return []Def{
		{Name: MirrorTopicsInclude, Type: TypeList, Default: new(""), check: regexList(),
			Doc: "Source topics to mirror, including those created later. A pattern must match the entire topic name."},
		{Name: MirrorTopicsExclude, Type: TypeList, Default: new(messages.MirrorTopicsExcludeDefault),
			check: regexList(),
			Doc: "Source topics not to start. Matching topics that are already mirrored continue until they are " +
				"stopped. It takes precedence over mirror.topics.include, except that a start overrides patterns " +
				"added by an earlier stop."},
		{Name: MirrorTopicsEphemeral, Type: TypeList, Default: new(""), check: regexList(),
			Doc: "Topics whose deletion on the source is routine. The copy of such a topic is then moved to the " +
				"quarantine and deleted, also on the target, and a new topic of that name is mirrored. " +
				"Adding a pattern needs DELETE on all topics that it can match."},
		{Name: MirrorGroupsInclude, Type: TypeList, Default: new(".*"), check: regexList(),
			Doc: "Consumer and share groups whose offsets are copied from the source."},
		{Name: MirrorGroupsExclude, Type: TypeList, Default: new(""), check: regexList(),
			Doc: "Groups whose offsets are not copied. It takes precedence over mirror.groups.include."},
		{Name: MirrorGroupsSyncInterval, Type: TypeInt, Default: new("1000"), check: atLeast(1),
			Doc: "Interval between syncs of group offsets. It grows automatically if the source has many groups or " +
				"responds slowly."},
		{Name: MirrorACLInclude, Type: TypeList, Default: new("*"), check: aclRules(),
			Doc: "ACLs to copy from the source, " +
				"as rules of the form resourceType;resourceName;operation;permissionType;principal. " +
				"Omitted trailing parts match anything. An empty list copies no ACLs."},
		{Name: MirrorACLBlockedBy, Type: TypeString, Change: ChangeNever,
			Doc: "The user without ALTER on the cluster who chose the source or what is imported from it. No ACLs, " +
				"quotas, group configs or users are copied until a user with that permission sets mirror.acl.include."},
		{Name: MirrorTopicPropertiesExclude, Type: TypeList,
			Default: new(
				"follower.replication.throttled.replicas,leader.replication.throttled.replicas,message.timestamp.difference.max.ms," +
					"log.message.timestamp.before.max.ms,log.message.timestamp.after.max.ms,message.timestamp.type," +
					"unclean.leader.election.enable,min.insync.replicas,mirror.name",
			),
			Doc: "Topic configs that are not copied from the source. Regardless of this list, min.insync.replicas " +
				"and mirror.* configs are never copied, and a stop sets the source's message.timestamp.* values " +
				"unless you have set them on the mirror topic. An excluded retention.ms or retention.bytes takes the " +
				"mirror topic's value on the target too, and may delete records there that the source keeps."},
		{Name: MirrorLogStartFollow, Type: TypeBoolean, Default: new("true"),
			Doc: "Whether to delete records when the source deletes them. If false, only local retention applies, " +
				"and reductions of the source's retention are not copied."},
		{Name: MirrorRewind, Type: TypeLong, Default: new("0"), check: between(0, rewindMillisMax),
			Doc: "How far back kagami failover --at can return the topics. " +
				"The copy keeps every record that this needs, whatever the source deletes or compacts, " +
				"so it takes more disk space and its log start trails the source's. 0 turns the window off."},
		{Name: MirrorRewindExclude, Type: TypeList, Default: new(""),
			Doc: "Names of topics to which the rewind window does not apply. Adding one gives up its window, " +
				"for example to erase records."},
		{Name: MirrorConsistentPoint, Type: TypeBoolean, Default: new("true"),
			Doc: "Whether to keep a point at which all transactions are complete, for kagami failover to roll back " +
				"to. While mirrored topics have transactions, this reads everything that the source writes to " +
				"__transaction_state and __consumer_offsets."},
		{Name: MirrorOffsetJumpTopics, Type: TypeList, Default: new(""), check: jumpRuleList(),
			Doc: "Overrides which topics get an offset jump from kagami failover. The first pattern that matches a " +
				"topic decides: it gets one, or none if the pattern begins with an exclamation mark. Other topics " +
				"get one unless they are compacted, or have one partition and unlimited retention."},
		{Name: MirrorStartPosition, Type: TypeString, Default: new(StartEarliest), check: startPosition(),
			Doc: "Where the copy of a partition begins. It applies only to the partitions of the mirror's first " +
				"start. Compacted topics, and topics and partitions that are added later, are copied whole."},
		{
			Name: MirrorLastDrill, Type: TypeString, check: drillResult(),
			Doc: "When the latest drill ran, and its result. kagami drill sets it, and kagami status shows it.",
		},
		{Name: MirrorProgressTopics, Type: TypeList,
			Default: new(`(?i).*connect.*offsets?([-_.].*)?,mm2-offsets[.].*,mirrormaker2-cluster-offsets`),
			check:   regexList(),
			Doc: "Mirrored topics that record how far an application has come, such as the offset topics of Kafka " +
				"Connect. Their records are copied only after everything that the source's other topics had at that " +
				"time, so that a failover skips no work."},
		{Name: MirrorChecksWaived, Type: TypeList, Default: new(""),
			Doc: "Risks that an operator has accepted, which then count as notes. " +
				"Each is a name that kagami check prints, optionally followed by a colon and a topic, " +
				"group or transactional ID, or a prefix of those and *. kagami waive changes it."},
		{Name: MirrorSourceBrokers, Type: TypeList, Change: ChangeNever,
			Doc: "The source's other brokers, which the mirror has learned. " +
				"They are used only while no address in bootstrap.servers responds. " +
				"It is cleared when a connection setting or mirror.source.cluster.id changes."},
		{Name: MirrorSourceClusterID, Type: TypeString,
			Doc: "ID of the source cluster, recorded on first contact to detect a replaced source. Set it to accept " +
				"a cluster that was rebuilt at the same address. It is cleared when a connection setting changes."},
	}
}

// The values of [MirrorStartPosition] that are not a time.
const (
	StartEarliest = "earliest"
	StartLatest   = "latest"
)

// StartTime returns the time that a value of [MirrorStartPosition] names, if any.
func StartTime(position string) (_ time.Time, ok bool) {
	at, err := time.Parse(time.RFC3339, position)
	return at, err == nil && at.UnixMilli() >= 0
}

func startPosition() check {
	const text = "earliest, latest, or a time such as 2026-01-31T00:00:00Z"
	return check{text, func(value string) string {
		if _, ok := StartTime(value); !ok && value != StartEarliest && value != StartLatest {
			return "must be " + text
		}
		return ""
	}}
}

func drillResult() check {
	const text = "a time, a space, and passed, unused, failed or ended"
	return check{text, func(value string) string {
		at, result, _ := strings.Cut(value, " ")
		if _, ok := StartTime(at); !ok || !slices.Contains([]string{"passed", "unused", "failed", "ended"}, result) {
			return "must be " + text
		}
		return ""
	}}
}
