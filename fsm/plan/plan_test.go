package plan

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
)

// healthy returns a survey without findings, whose target has the one topic.
func healthy(o Operation) *Survey {
	guest := messages.Guest{BrokerID: 1000, Listener: "INTERNAL", Protocol: "PLAINTEXT"}
	s := &Survey{
		Operation: o, Mirror: "m", Address: "c:9092", SourceID: "A",
		Cluster: &Cluster{ID: "C", ControllersID: "C", Version: version44, Hosts: 3, InterBroker: guest},
		Guest:   &Guest{Guest: guest, Host: "b", BrokerListeners: []string{"INTERNAL"}, BrokerHosts: []string{"c"}},
		Groups:  []Group{{Name: "g"}},
		Topics: []*Topic{{
			Name: "t", Partitions: 1, MinISR: 2, ReplicationFactor: 3, Moved: o == Reverse || o == Return,
			There: []Partition{{Hosts: []int32{1, 2, 3}, InSync: []int32{1, 2, 3}}},
			Log:   Log{Compared: true, Related: true},
		}},
	}
	switch o {
	case Reverse:
		s.Reversal = &Reversal{Moved: names, FoundID: "A"}
	case Reconnect, Feed:
		s.Fed = &messages.Target{ClusterID: "C", Guest: guest}
		s.Listeners = []Listener{{Address: "c1", Role: RunningBroker}}
	}
	return s
}

var (
	names = []string{"t"}

	plans     = []Operation{Add, Reverse, Return}
	feeds     = []Operation{Add, Reverse}
	add       = []Operation{Add}
	reverse   = []Operation{Reverse}
	returning = []Operation{Return}
	reconnect = []Operation{Reconnect}
	fed       = []Operation{Feed}
)

type change = func(*Survey)

func topic(c func(*Topic)) change         { return func(s *Survey) { c(s.Topics[0]) } }
func partition(c func(*Partition)) change { return func(s *Survey) { c(&s.Topics[0].There[0]) } }
func group(g Group) change                { return func(s *Survey) { s.Groups[0] = g } }
func access(a Access) change              { return func(s *Survey) { s.Access = a } }
func selection(to Selection) change       { return func(s *Survey) { s.Selection = to } }
func version(level int16) change          { return func(s *Survey) { s.Cluster.Version = level } }
func log(l Log) change                    { return func(s *Survey) { s.Topics[0].Log = l } }
func noQuarantine(s *Survey)              { s.NoQuarantine = true }
func inUse(s *Survey)                     { s.Topics[0].InUse = true }
func created(s *Survey)                   { s.Topics[0].There = nil }

func both(first, second change) change {
	return func(s *Survey) {
		first(s)
		second(s)
	}
}

func listener(l Listener) change {
	return func(s *Survey) { s.Listeners = append(s.Listeners, l) }
}

func silent(role Role, lasted time.Duration) change {
	return listener(Listener{Role: role, Err: "timeout", Lasted: lasted})
}

func refused(role Role, lasted time.Duration) change {
	return listener(Listener{Role: role, Err: "wrong password", Refused: true, Lasted: lasted})
}

// cases has each rule with the levels and kinds of all its findings, and the near misses that must give none.
var cases = []struct {
	name   string
	in     []Operation
	want   string
	change change
}{
	{"healthy", []Operation{Add, Reverse, Return, Reconnect, Feed}, "", func(*Survey) {}},
	{"failed request", plans, "refusal unreadable", func(s *Survey) { s.Failures = []Failure{{Err: "x"}} }},
	{"unexplained denial", plans, "refusal unreadable", func(s *Survey) {
		s.Failures = []Failure{{ClusterDenied: true}}
	}},
	{"explained denial", plans, "refusal denied", func(s *Survey) {
		s.Failures = []Failure{{ClusterDenied: true}}
		s.Cluster.Denied = []string{"ALTER"}
	}},
	{"ZooKeeper", plans, "refusal unsupported", func(s *Survey) { s.Cluster = &Cluster{NotKRaft: true} }},
	{"Kafka 3.6", plans, "refusal unsupported", version(version37 - 1)},
	{"Kafka 3.7", plans, "risk no-cordon, risk untested-version", version(version37)},
	{"Kafka 3.9", plans, "risk no-cordon", version(version39)},
	{"Kafka 3.9", reconnect, "", version(version39)},
	{"Kafka 4.3", plans, "", version(version43)},
	{"newer Kafka", plans, "risk untested-version", version(version44 + 1)},
	{"newer Kafka", fed, "note untested-version", version(version44 + 1)},
	{"the source", add, "refusal wrong-cluster", func(s *Survey) { s.SourceID = "C" }},
	{"the source", returning, "", func(s *Survey) { s.SourceID = "C" }},
	{"another cluster", reconnect, "refusal wrong-cluster", func(s *Survey) { s.Fed.ClusterID = "D" }},
	{"other controllers", plans, "refusal wrong-cluster", func(s *Survey) { s.Cluster.ControllersID = "D" }},
	{"cluster denied", fed, "risk denied", func(s *Survey) { s.Cluster.Denied = []string{"ALTER"} }},
	{"topic denied", plans, "refusal denied", func(s *Survey) { s.Cluster.DeniedTopics = []Denial{{"READ", names}} }},
	{"new inter-broker protocol", fed, "risk listener-changed", func(s *Survey) {
		s.Cluster.InterBroker.Protocol = "SSL"
	}},
	{"hidden inter-broker protocol", fed, "", func(s *Survey) { s.Cluster.InterBroker = messages.Guest{} }},

	{"refused once", fed, "", refused(RunningBroker, 0)},
	{"broker refuses", fed, "risk login-fails", refused(RunningBroker, 10*time.Second)},
	{"controller refuses", fed, "risk login-fails", refused(StandbyController, time.Hour)},
	{"broker has just died", fed, "", silent(RunningBroker, 20*time.Second)},
	{"broker is cut off", fed, "risk unreachable", silent(RunningBroker, 30*time.Second)},
	{"active controller is cut off", fed, "risk unreachable", silent(ActiveController, time.Hour)},
	{"standby controller is down", fed, "note address-down", silent(StandbyController, time.Hour)},
	{"only bootstrap server restarts", fed, "note address-down", silent(DegradedBootstrap, time.Hour)},
	{"only bootstrap server is gone", fed, "risk bootstrap-dead", silent(Bootstrap, time.Hour)},
	{"one bootstrap server is gone", fed, "", both(silent(Bootstrap, time.Hour), listener(Listener{Role: Bootstrap}))},
	{"all brokers are silent", fed, "risk down", func(s *Survey) { s.Listeners[0].Lasted = time.Hour }},

	{"guest's ID is taken", plans, "refusal guest-id", func(s *Survey) { s.Guest.Registered = true }},
	{"guest is running", reconnect, "", func(s *Survey) { s.Guest.Registered = true }},
	{"guest's ID changes", reconnect, "refusal guest-id", func(s *Survey) { s.Guest.BrokerID++ }},
	{"target and return on one cluster", plans, "refusal wrong-cluster", func(s *Survey) {
		s.Guest.SharesCluster = true
	}},
	{"guest cannot listen", plans, "refusal guest-listener", func(s *Survey) { s.Guest.ListenErr = "x" }},
	{"guest on loopback", plans, "refusal guest-listener", func(s *Survey) { s.Guest.Host = "127.0.0.1" }},
	{"all on loopback", plans, "", func(s *Survey) {
		s.Guest.Host = "::1"
		s.Guest.BrokerHosts[0] = "localhost"
	}},
	{"other listener", plans, "risk missing-listeners", func(s *Survey) { s.Guest.BrokerListeners[0] = "OUTER" }},
	{"offered listener", plans, "", func(s *Survey) {
		s.Guest.BrokerListeners[0] = "OUTER"
		s.Guest.ClientListeners = []string{"OUTER"}
	}},
	{"one secured listener", plans, "risk shared-listener", func(s *Survey) { s.Guest.Protocol = "SSL" }},
	{"plaintext despite ACLs", plans, "risk plaintext-guest", func(s *Survey) { s.HasAuthorizer = true }},
	{"SCRAM without a login", plans, "note guest-login", func(s *Survey) { s.Guest.Mechanism = "SCRAM-SHA-512" }},

	{"all failed over", add, "refusal no-topics", selection(Selection{Empty: true, FailedOver: names})},
	{"some failed over", add, "note left-out", selection(Selection{FailedOver: names})},
	{"moved elsewhere", returning, "refusal not-ready", selection(Selection{Ineligible: names})},
	{"created since", returning, "note joining-topics", selection(Selection{Joining: names})},
	{"recreated and left out", returning, "note left-out", selection(Selection{Recreated: names})},
	{"deleted since", returning, "note left-out", selection(Selection{Absent: names})},
	{"left out on purpose", returning, "note left-out", selection(Selection{Unselected: names})},
	{"aborted and forgotten", returning, "risk left-locked", selection(Selection{Forgotten: names})},
	{"aborted and resumed", returning, "note copied-again", selection(Selection{Resumed: names})},
	{"not mirrored back", returning, "refusal not-ready", selection(Selection{Excluded: names})},
	{"mirrored from another cluster", returning, "note left-out", selection(Selection{MirrorsBack: true})},

	{"all retired", reverse, "refusal no-topics", func(s *Survey) { s.Reversal.Moved = nil }},
	{"promoted", reverse, "", func(s *Survey) { s.Reversal.Promoted = names }},
	{"not moved", reverse, "refusal not-ready", func(s *Survey) { s.Reversal.Remaining = names }},
	{"rehearsal", reverse, "", func(s *Survey) { s.Reversal = &Reversal{Rehearsal: true, Remaining: names} }},
	{"guest has not left", reverse, "refusal not-ready", func(s *Survey) { s.Reversal.GuestPresent = true }},
	{"stopping", reverse, "refusal not-ready", func(s *Survey) {
		s.Reversal.Stopping = []messages.TopicPartition{{}}
	}},
	{"promoted without quarantine", reverse, "refusal unsaved-copy", func(s *Survey) {
		s.NoQuarantine = true
		s.Reversal.HasPromoted = true
	}},
	{"another new source", reverse, "refusal wrong-cluster", func(s *Survey) { s.Reversal.FoundID = "D" }},
	{"deleted on the source", reverse, "refusal source-lacks-topic", func(s *Survey) { s.Reversal.Missing = names }},
	{"smaller on the source", reverse, "refusal source-lacks-topic", func(s *Survey) { s.Reversal.Shrunk = names }},
	{"name taken", reverse, "refusal unrelated", func(s *Survey) { s.Reversal.Taken = names }},
	{"deleted on the source", reverse, "note deleted-topics", func(s *Survey) { s.Reversal.Deleted = names }},
	{"deleted without quarantine", reverse, "note deleted-topics, refusal unsaved-copy", func(s *Survey) {
		s.NoQuarantine = true
		s.Reversal.Deleted = names
	}},

	{"new topic", plans, "", created},
	{"rejected", plans, "refusal topic-rejected", topic(func(t *Topic) { t.Err = "x" })},
	{"unconfirmed", feeds, "refusal unconfirmed", topic(func(t *Topic) { t.Unconfirmed = true })},
	{"more partitions", plans, "refusal more-partitions", topic(func(t *Topic) {
		t.There = slices.Repeat(t.There, 2)
	})},
	{"fewer partitions", plans, "note topic-changes", topic(func(t *Topic) { t.Partitions++ })},
	{"unknown config", plans, "note topic-changes", topic(func(t *Topic) { t.Unsupported = names })},
	{"other configs", plans, "note topic-changes", topic(func(t *Topic) { t.ConfigChanges = names })},
	{"kept configs", returning, "note topic-changes", topic(func(t *Topic) { t.KeptConfigs = names })},
	{"shorter retention", plans, "risk keeps-less", topic(func(t *Topic) {
		t.ConfigChanges = names
		t.DeletingConfig = "retention.ms"
	})},
	{"other minimum", plans, "note topic-changes", both(created, topic(func(t *Topic) { t.SourceMinISR = 1 }))},
	{"tiered", plans, "refusal tiered", topic(func(t *Topic) { t.Tiered = true })},
	{"fed by another", plans, "refusal other-guest", partition(func(p *Partition) { p.OtherGuests = []int32{7} })},
	{"leaderless", plans, "refusal no-leader", partition(func(p *Partition) { p.Leaderless = true })},
	{"reassigning", feeds, "note reassigning", partition(func(p *Partition) { p.Reassigning = true })},
	{"reassigning", returning, "refusal reassigning", partition(func(p *Partition) { p.Reassigning = true })},
	{"one replica behind", plans, "note replica-behind", partition(func(p *Partition) { p.InSync = p.InSync[:2] })},
	{"two replicas behind", plans, "risk under-min-isr", partition(func(p *Partition) { p.InSync = p.InSync[:1] })},
	{"new topic with two brokers down", plans, "risk under-min-isr", func(s *Survey) {
		s.Topics[0].There = nil
		s.Cluster.Hosts = 1
	}},
	{"no spare", plans, "note no-spare-replica", topic(func(t *Topic) {
		t.There = nil
		t.MinISR = 3
	})},

	{"unrelated topic", plans, "refusal unrelated", log(Log{Compared: true, Own: 1})},
	{"replaced topic", plans, "note replaced", topic(func(t *Topic) { t.Replace = true })},
	{"empty unrelated topic", add, "", log(Log{Compared: true})},
	{"empty unrelated topic", returning, "refusal unrelated", log(Log{Compared: true})},
	{"no batch left in common", reverse, "", topic(func(t *Topic) {
		t.Log = Log{Compared: true, Own: 1}
		t.Known = true
	})},
	{"written", plans, "refusal writers", log(Log{Written: true})},
	{"locked out", plans, "note locked-out", both(log(Log{Written: true}), lockOut)},
	{"slow writer", plans, "refusal writers", clients(Clients{Active: true, IdleFor: time.Minute, Pause: time.Minute})},
	{"stopped writer", plans, "", clients(Clients{Active: true, IdleFor: silenceMin, Pause: time.Second})},
	{"open transaction", feeds, "risk open-transactions", log(Log{Open: true})},
	{"open transaction", returning, "refusal open-transactions", log(Log{Open: true})},
	{"transaction without records", feeds, "risk open-transactions", func(s *Survey) { s.Transactions = names }},
	{"copy ends in a transaction", plans, "", topic(func(t *Topic) {
		t.Log.Open = true
		t.Locked = true
	})},
	{"rehearsal with applications", plans, "", both(inUse, log(Log{Written: true, Open: true, Own: 1}))},
	{"restored", plans, "risk target-behind", log(Log{Behind: true})},
	{"tail", add, "loss own-records", log(Log{Own: 1})},
	{"tail", []Operation{Reverse, Return}, "", log(Log{Own: 1})},
	{"tail of an earlier feed", add, "", topic(func(t *Topic) {
		t.Log.Own = 1
		t.WasFed = true
	})},
	{"nothing to save", plans, "", noQuarantine},
	{"unsaved tail", []Operation{Reverse, Return}, "loss unsaved-tail", both(noQuarantine, log(Log{Own: 1}))},
	{"unsaved older", plans, "loss older-records, loss unsaved-tail", both(noQuarantine, log(Log{ReplacedOlder: 1}))},
	{"unsaved future tail", plans, "loss unsaved-tail", both(noQuarantine, inUse)},
	{"older replaced", plans, "loss older-records", log(Log{ReplacedOlder: 1})},
	{"older kept", plans, "", log(Log{KeptOlder: 1})},
	{"older under a lower limit", plans, "loss older-records", topic(func(t *Topic) {
		t.Log.KeptOlder = 1
		t.ShorterLimit = "retention.ms"
	})},
	{"older under a new config", plans, "loss older-records", topic(func(t *Topic) {
		t.Log.KeptOlder = 1
		t.DeletingConfig = "retention.ms"
	})},
	{"total of older", plans, "loss older-records, loss older-records, loss older-records", func(s *Survey) {
		s.Topics[0].Log.ReplacedOlder = 1
		s.Topics = slices.Repeat(s.Topics, 2)
	}},
	{"given up and kept", plans, "", topic(func(t *Topic) { t.Lacked = messages.LossGivenUp })},
	{"given up and replaced", plans, "loss given-up-records", topic(func(t *Topic) {
		t.Lacked = messages.LossGivenUp
		t.Log.Replaced = "it is compacted"
	})},

	{"group denied", plans, "refusal denied", group(Group{Denied: true})},
	{"group of another type", plans, "refusal group-type", group(Group{OtherType: true})},
	{"members", []Operation{Add, Return}, "risk group-members", group(Group{HasMembers: true})},
	{"members", reverse, "note group-members", group(Group{HasMembers: true})},
	{"pending offsets", plans, "note pending-offsets", group(Group{Pending: true})},
	{"own offsets", returning, "note own-offsets", group(Group{OwnOffsets: true})},
	{"share group", plans, "note no-share-groups", group(Group{Unsupported: true, Denied: true})},
	{"share group", fed, "risk no-share-groups", group(Group{Unsupported: true})},

	{"ACL for a host", plans, "risk host-acls", access(Access{ACLs: []messages.ACL{{Host: "10.0.0.1"}}})},
	{"ACL for all hosts", plans, "", access(Access{ACLs: []messages.ACL{{Host: "*"}}})},
	{"other authorizer", plans, "note access-differs", access(Access{OtherAuthorizer: "com.example.Rules"})},
	{"own denials", feeds, "note access-differs", access(Access{OwnDenials: names})},
	{"own grants", feeds, "risk own-grants", access(Access{OwnGrants: names})},
	{"first ACL", feeds, "risk allow-everyone", access(Access{CreatesACLs: true, MayAllowEveryone: true})},
	{"no ACL to create", feeds, "", access(Access{MayAllowEveryone: true})},
	{"no authorizer here", feeds, "risk no-authorizer", access(Access{Enforced: true})},
	{"needed grant", feeds, "risk access-missing", access(Access{Findings: []protection.Finding{{Risk: true}}})},
	{"withheld", feeds, "note access-differs", access(Access{Withheld: []Withheld{{}}})},
	{"tenants", feeds, "risk not-dedicated", access(Access{Dedicated: true, HasCopies: true, OwnTopics: names})},
	{"dedicated", feeds, "", access(Access{Dedicated: true, HasCopies: true})},
	{"changed ACLs", returning, "note access-differs, note access-differs, note access-differs",
		access(Access{Created: names, Deleted: names, Changed: names})},
	{"open resources", returning, "risk allow-everyone", access(Access{LeavesOpen: true})},
	{"others are mirrored", returning, "note access-differs",
		access(Access{Dedicated: true, HasCopies: true, OwnTopics: names, Partial: true})},
	{"note of the feed", feeds, "note access-differs", access(Access{Findings: []protection.Finding{{}}})},
	{"shared", feeds, "note access-differs", access(Access{HasCopies: true, OwnTopics: names})},
	{"could be dedicated", feeds, "note access-differs", access(Access{HasCopies: true})},
	{"hidden users", plans, "note users-missing", func(s *Survey) { s.Users.Err = "x" }},
	{"missing users", plans, "note users-missing", func(s *Survey) { s.Users.Missing = names }},
}

func TestFindings(t *testing.T) {
	for _, tc := range cases {
		for _, o := range tc.in {
			t.Run(tc.name+" in "+o.String(), func(t *testing.T) {
				s := healthy(o)
				tc.change(s)
				var got []string
				for _, f := range Judge(s) {
					got = append(got, f.Level.String()+" "+string(f.Kind))
					require.NotContains(t, f.Text, "%!")
				}
				require.Equal(t, tc.want, strings.Join(got, ", "))

				verdict, _ := Report(s)
				has := func(l Level) bool { return strings.Contains(tc.want, l.String()+" ") }
				if o == Feed {
					require.Len(t, Judge(s).Status(), len(got))
					for _, f := range Judge(s).Status() {
						require.Equal(t, has(Risk), f.Risk)
						require.True(t, f.Kind.CanBeRisk())
					}
					return
				}
				require.Equal(t, !has(Refusal), verdict.Allows(RiskKinds(), true))
				require.Equal(t, !has(Refusal) && !has(Loss), verdict.Allows(RiskKinds(), false))
				require.Equal(t, !has(Refusal) && !has(Risk), verdict.Allows(nil, true))
			})
		}
	}
}

func TestEveryLevelOfEveryKindHasACase(t *testing.T) {
	var covered []string
	for _, tc := range cases {
		covered = append(covered, strings.Split(tc.want, ", ")...)
	}
	for _, row := range kindTable {
		require.Contains(t, covered, row.level.String()+" "+string(row.kind))
		if row.except.in != 0 {
			require.Contains(t, covered, row.except.level.String()+" "+string(row.kind))
			require.NotEmpty(t, row.except.reason, row.kind)
		}
	}
}

func TestAcceptingOneKindAcceptsNoOther(t *testing.T) {
	s := healthy(Add)
	both(version(version39), log(Log{Behind: true}))(s)
	verdict, _ := Report(s)
	require.False(t, verdict.Allows([]string{"no-cordon"}, true))
	require.True(t, verdict.Allows([]string{"no-cordon", "target-behind"}, false))
	require.Error(t, CheckRiskKinds([]string{"no-cordon", "own-records"}))
}

func TestLongPlanHidesNoKindAndNoLoss(t *testing.T) {
	s := healthy(Add)
	s.Topics[0].Tiered = true
	s.Topics[0].Log.Own = 1
	s.Topics = slices.Repeat(s.Topics, 2*shownMax)
	s.Groups[0].Denied = true
	verdict, _ := Report(s)
	require.Len(t, verdict.Losses, 2*shownMax)
	require.Len(t, verdict.Refusals, shownMax+2)
	require.Contains(t, verdict.Refusals[shownMax+1], "lacks READ")
	require.False(t, s.Admits(s.Topics[0]))
}

func TestRefusalNamesTheCommandThatRepairsIt(t *testing.T) {
	s := healthy(Add)
	s.Address = "c:9092"
	s.Cluster.DeniedTopics = []Denial{{"READ", names}, {"ALTER", names}}
	verdict, _ := Report(s)
	require.Len(t, verdict.Refusals, 2)
	require.Contains(t, verdict.Refusals[0], "kagami acl grant guest User:NAME -b c:9092")
	require.NotContains(t, verdict.Refusals[1], "kagami acl grant")
}

func TestOnlyWhatAHandoverNeedsStallsIt(t *testing.T) {
	all := []string{"other", "t"}
	for name, tc := range map[string]struct {
		change change
		want   []string
	}{
		"refused login":         {refused(ActiveController, time.Hour), all},
		"silent broker":         {silent(RunningBroker, time.Hour), all},
		"one topic denied":      {func(s *Survey) { s.Cluster.DeniedTopics = []Denial{{"READ", names}} }, names},
		"dead bootstrap server": {silent(Bootstrap, time.Hour), nil},
		"share group":           {group(Group{Unsupported: true}), nil},
	} {
		s := healthy(Feed)
		tc.change(s)
		stalled, problem := Judge(s).Stalled(all)
		require.Equal(t, tc.want, stalled, name)
		require.Equal(t, tc.want == nil, problem == "", name)
	}
}

func TestAcceptedRiskOfAnOldVersionIsNotInTheStatus(t *testing.T) {
	s := healthy(Feed)
	s.Cluster.Version = version39
	require.Empty(t, Judge(s).Status())
}

func TestFailureLastsWhileItStaysTheSame(t *testing.T) {
	earlier := []Listener{
		{Address: "a", Role: DegradedBootstrap, Err: "x", Lasted: time.Second},
		{Address: "b", Role: StandbyController, Err: "x", Refused: true},
		{Address: "c", Role: RunningBroker},
	}
	for latest, want := range map[Listener]time.Duration{
		{Address: "a", Role: DegradedBootstrap, Err: "y"}:                2 * time.Second,
		{Address: "a", Role: DegradedBootstrap}:                          0,
		{Address: "a", Role: Bootstrap, Err: "x"}:                        0,
		{Address: "a", Role: DegradedBootstrap, Err: "x", Refused: true}: 0,
		{Address: "b", Role: ActiveController, Err: "x", Refused: true}:  time.Second,
		{Address: "c", Role: RunningBroker, Err: "x"}:                    0,
	} {
		list := []Listener{latest}
		Continue(list, earlier, time.Second)
		require.Equal(t, want, list[0].Lasted, latest)
	}
}
