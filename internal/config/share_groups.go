package config

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Config keys of share groups (KIP-932).
const (
	ShareSessionTimeout    = "share.session.timeout.ms"
	ShareHeartbeatInterval = "share.heartbeat.interval.ms"
	ShareLockDuration      = "share.record.lock.duration.ms"
	ShareDeliveryLimit     = "share.delivery.count.limit"
	ShareRecordLocksMax    = "share.partition.max.record.locks"
	ShareAutoOffsetReset   = "share.auto.offset.reset"
	ShareIsolationLevel    = "share.isolation.level"
)

// Node config keys that limit share groups.
const (
	ShareMaxSize     = "group.share.max.size"
	ShareMaxSessions = "group.share.max.share.sessions"
)

// shareNumber is a numeric config of a share group. Three node configs hold its default, minimum and
// maximum.
type shareNumber struct {
	key                  string
	initial, least, most int
	doc                  string
}

func shareNumbers() []shareNumber {
	return []shareNumber{
		{
			ShareSessionTimeout, 45000, 45000, 60000,
			"Time without a heartbeat after which a member of a share group is removed.",
		},
		{ShareHeartbeatInterval, 5000, 5000, 15000, "Interval between the heartbeats of a share group's member."},
		{
			ShareLockDuration, 30000, 15000, 60000,
			"How long a share consumer may hold a record before it is delivered again.",
		},
		{ShareDeliveryLimit, 5, 2, 10, "Maximum number of times that a record is delivered to a share group."},
		{
			ShareRecordLocksMax, 2000, 100, 4000,
			"How many offsets beyond its start offset a share group may acquire in one partition.",
		},
	}
}

// shareNodeKeys returns the node configs with the default, minimum and maximum of a group config.
func shareNodeKeys(key string) (fallback, least, most string) {
	name := strings.TrimPrefix(key, "share.")
	return "group.share." + name, "group.share.min." + name, "group.share.max." + name
}

func brokerShareDefs() []Def {
	number := func(name string, value int, doc string) Def {
		return Def{
			Name:    name,
			Type:    TypeInt,
			Default: new(strconv.Itoa(value)),
			Change:  ChangeRestart,
			check:   atLeast(1),
			Doc:     doc,
		}
	}
	defs := []Def{
		number(ShareMaxSize, 200, "Maximum number of members in a share group."),
		number(ShareMaxSessions, 2000, "Maximum number of share consumers that fetch from one node."),
	}
	for _, n := range shareNumbers() {
		fallback, least, most := shareNodeKeys(n.key)
		defs = append(defs, number(fallback, n.initial, "Default for the group config "+n.key+"."),
			number(least, n.least, "Minimum for the group config "+n.key+"."),
			number(most, n.most, "Maximum for the group config "+n.key+"."))
	}
	return defs
}

func groupShareDefs() []Def {
	defs := []Def{
		{Name: ShareAutoOffsetReset, Type: TypeString, Default: new("latest"),
			Doc: "Where a share group starts in a topic for which it has no start offsets. " +
				"A partition that is added later is read from its beginning.",
			check: check{"latest, earliest or by_duration:PnDTnHnMn.nS", func(v string) string {
				if _, ok := parseResetAge(v); !ok && v != "latest" && v != "earliest" {
					return "is not latest, earliest or by_duration: with an ISO 8601 duration such as PT1H"
				}
				return ""
			}}},
		{Name: ShareIsolationLevel, Type: TypeString, Default: new("read_uncommitted"),
			check: oneOf("read_uncommitted", "read_committed"),
			Doc:   "With read_committed, a share group receives no records of aborted or open transactions."},
	}
	for _, n := range shareNumbers() {
		fallback, _, _ := shareNodeKeys(n.key)
		defs = append(defs, Def{
			Name:     n.key,
			Type:     TypeInt,
			Default:  new(strconv.Itoa(n.initial)),
			Synonyms: synonyms(fallback),
			check:    atLeast(1),
			Doc:      n.doc,
		})
	}
	return defs
}

var resetAge = regexp.MustCompile(`(?i)^by_duration:P(?:(\d{1,5})D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d+)?)S)?)?$`)

// parseResetAge parses the by_duration form of share.auto.offset.reset (KIP-1106).
func parseResetAge(value string) (age time.Duration, ok bool) {
	m := resetAge.FindStringSubmatch(value)
	if m == nil || strings.Join(m[1:], "") == "" {
		return 0, false
	}
	days, _ := strconv.Atoi(m[1]) // 0 if the part is absent
	age, err := time.ParseDuration(fmt.Sprintf("%dh0%sh0%sm0%ss", 24*days, m[2], m[3], m[4]))
	return age, err == nil
}

// ShareSettings holds the effective settings of a share group.
type ShareSettings struct {
	SessionMillis, HeartbeatMillis int64
	LockDuration                   time.Duration
	DeliveryLimit                  int
	RecordLocksMax                 int64
	ReadCommitted                  bool
	// ResetAge is how far before the present a partition without a start offset begins. It is 0 for
	// the log end and negative for the log start.
	ResetAge time.Duration
}

// ShareValues returns a share group's effective settings. own holds the group's dynamic configs.
func ShareValues(own map[string]string, node Values) ShareSettings {
	v := Values{set: groupSet, values: own}
	number := func(key string) int64 {
		fallback, least, most := shareNodeKeys(key)
		return boundedGroupValue(own, node, key, fallback, least, most)
	}
	s := ShareSettings{
		SessionMillis: number(ShareSessionTimeout), HeartbeatMillis: number(ShareHeartbeatInterval),
		LockDuration:   time.Duration(number(ShareLockDuration)) * time.Millisecond,
		DeliveryLimit:  int(number(ShareDeliveryLimit)),
		RecordLocksMax: number(ShareRecordLocksMax), ReadCommitted: v.String(ShareIsolationLevel) == "read_committed",
	}
	s.ResetAge, _ = parseResetAge(v.String(ShareAutoOffsetReset))
	if v.String(ShareAutoOffsetReset) == "earliest" {
		s.ResetAge = -1
	}
	return s
}
