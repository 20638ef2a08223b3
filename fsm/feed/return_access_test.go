package feed

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/roles"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/messages/targets"
)

// splitACLs is parseACLs for a list that is separated by commas.
func splitACLs(list string) []messages.ACL {
	return parseACLs(messages.ParseList(list)...)
}

// returnOfOrders returns the access of a return of orders to a shared cluster that also has payroll, which the group
// pay consumes.
func returnOfOrders() ReturnAccess {
	r := ReturnAccess{Access: accessTo(), OtherTopics: []string{"payroll"}, FailedOver: []string{"orders"}}
	r.Return = &messages.Return{}
	r.Local.Settings = sources.Settings{}
	r.Mirrors = []string{"mirror"}
	payroll := targets.GroupOffset{TopicPartition: messages.TopicPartition{Topic: "payroll"}}
	r.Groups = append(r.Groups, targets.Group{Name: "pay", Offsets: []targets.GroupOffset{payroll}})
	return r
}

func dedicated(r *ReturnAccess) { r.Dedicated = true }
func partial(r *ReturnAccess)   { r.Mirrored = []string{"payroll"} }
func mayBeOpen(r *ReturnAccess) { r.MayAllowEveryone = true }

const (
	etlReads   = "allow etl read topic orders"
	etlJoins   = "allow etl read group etl"
	etl        = etlReads + "," + etlJoins
	shopWrites = "allow shop write topic orders"
)

func TestACLsFollowTheWritesInAReturn(t *testing.T) {
	for name, row := range map[string]struct {
		// The ACLs in both are copies that the target still has, and those in revoked have been deleted here.
		both, copied, local, orphaned, revoked, there string
		with                                          []func(*ReturnAccess)
		create, delete, ownGrants                     string
		risk                                          bool
	}{
		"nothing has changed": {both: etl + ", allow hr all topic *, allow hr read group *, deny eve all topic *"},
		"rebuilt":             {copied: etl + ", allow hr read topic payroll", create: etl},
		"rebuilt and dedicated": {
			copied: "allow etl read topic o*, allow etl read group *, allow etl alter cluster kafka-cluster",
			with:   []func(*ReturnAccess){dedicated}, create: "allow etl read topic o*, allow etl read group *",
		},
		"rebuilt and shared": {
			copied: "allow etl read topic *, allow etl read group *", create: etlReads, risk: true,
		},
		"granted here": {
			both: etl, local: shopWrites + ", allow shop write id shop, allow shop alter topic orders",
			create: shopWrites + ", allow shop write id shop, allow shop alter topic orders",
		},
		"granted on other topics here": {
			both: etl, local: "allow etl read topic mine, allow hr read topic mine, allow hr read group hr",
			with: []func(*ReturnAccess){dedicated},
		},
		"denied here": {
			both: "allow * read topic orders", local: "deny eve read topic o*", create: "deny eve read topic orders",
		},
		"denial of brokers": {both: etl, local: "deny broker all topic *, deny * all cluster kafka-cluster"},
		"operator": {
			both: etl, with: []func(*ReturnAccess){dedicated},
			local: "allow ops alter cluster kafka-cluster, allow ops all topic *, allow ops all group *, " +
				"allow ops alter topic orders, deny ops alter topic *, allow tool alter topic *",
		},
		"operator who produces": {
			both: etl, create: "allow ops write topic orders",
			local: "allow ops alter cluster kafka-cluster, allow ops alter topic *, allow ops write topic orders",
		},
		"copied by a deleted mirror": {both: etl, orphaned: shopWrites, risk: true},

		"revoked here": {both: etl, revoked: shopWrites + ", allow shop write id shop",
			delete: shopWrites + ", allow shop write id shop"},
		"revoked and granted again": {both: etl, revoked: shopWrites, local: shopWrites},
		"revoked on other topics too": {
			both: etl, revoked: "allow hr read topic *, allow hr read group hr", ownGrants: "allow hr read topic *",
		},
		"revoked from another user": {both: etl, revoked: "allow hr read topic payroll, allow hr read group hr"},
		"revoked from the brokers": {
			both: etl, revoked: "allow broker all topic orders, allow mirror read topic orders, " +
				"allow etl alter cluster kafka-cluster", with: []func(*ReturnAccess){dedicated},
		},
		"last ACL revoked": {
			revoked: shopWrites, with: []func(*ReturnAccess){mayBeOpen}, ownGrants: shopWrites,
		},
		"granted there": {both: etl, there: shopWrites, ownGrants: shopWrites},
		"revoked there": {both: etl, copied: shopWrites, create: shopWrites},

		"partial and revoked there": {
			both: etl, copied: "allow shop write topic o*", with: []func(*ReturnAccess){partial}, risk: true,
		},
		"partial and granted here": {
			both:  "allow hr read topic payroll, allow hr read group pay",
			local: etl + ", allow hr read topic *, allow etl read group p*, allow hr read group new",
			with:  []func(*ReturnAccess){partial, dedicated}, create: etl + ", allow hr read topic orders",
		},
		"partial and revoked here": {
			both: "allow hr read topic payroll", revoked: "allow hr read topic orders, allow hr read group hr",
			with: []func(*ReturnAccess){partial, dedicated}, delete: "allow hr read topic orders",
		},

		"no authorizer here":    {there: etl, with: []func(*ReturnAccess){dedicated}},
		"no copy":               {there: etl, local: "allow etl read topic o*, deny etl read topic orders"},
		"no copy and a new app": {there: etl, local: shopWrites, risk: true},
		"no copy and rebuilt":   {there: "allow mirror read topic *", local: etl, create: etl},

		"open target":         {local: etl, with: []func(*ReturnAccess){mayBeOpen}},
		"perhaps open target": {both: shopWrites, local: etl, with: []func(*ReturnAccess){mayBeOpen}, create: etl},
	} {
		t.Run(name, func(t *testing.T) {
			r := returnOfOrders()
			r.Source.ACLs = slices.Concat(splitACLs(row.both), splitACLs(row.copied))
			r.There.ACLs = slices.Concat(splitACLs(row.both), splitACLs(row.revoked), splitACLs(row.there))
			r.Local.ACLs = splitACLs(row.local)
			r.Orphaned = splitACLs(row.orphaned)
			for _, acl := range splitACLs(row.revoked) {
				r.Revoked = append(r.Revoked, messages.TargetCopy{ACL: acl}.Hash())
			}
			for _, change := range row.with {
				change(&r)
			}

			plan := r.Plan()
			require.ElementsMatch(t, splitACLs(row.create), plan.Create)
			require.ElementsMatch(t, splitACLs(row.delete), plan.Delete)
			require.Len(t, plan.OwnGrants, len(splitACLs(row.ownGrants)))
			require.Equal(t, row.risk, hasRisk(plan.Findings), plan.Findings)
			require.Equal(t, name == "open target", plan.LeavesOpen)
			require.Empty(t, plan.OwnDenials)
			for _, acl := range slices.Concat(r.Local.ACLs, plan.Create) {
				isDelivered := slices.Contains(plan.Delivered, messages.TargetCopy{ACL: acl}.Hash())
				isWholeAndNew := slices.Contains(r.Local.ACLs, acl) && slices.Contains(plan.Create, acl)
				require.True(t, isDelivered == isWholeAndNew || slices.Contains(r.There.ACLs, acl), acl)
			}

			// A repetition, as after a lost response, must not undo anything.
			r.There.ACLs = slices.DeleteFunc(slices.Concat(r.There.ACLs, plan.Create), func(acl messages.ACL) bool {
				return slices.Contains(plan.Delete, acl)
			})
			again := r.Plan()
			require.Empty(t, slices.Concat(again.Create, again.Delete))
		})
	}
}

func TestRolesOnKagamiNeverReachTheTargetOfAReturn(t *testing.T) {
	r := returnOfOrders()
	r.Dedicated = true
	r.Source.ACLs = splitACLs("allow * read topic orders")
	r.There.ACLs = r.Source.ACLs
	r.Local.ACLs = slices.Concat(roles.OnCall().ACLs("User:oncall"), roles.Mirror().ACLs("User:next"),
		roles.Guest().ACLs("User:other"))
	require.Empty(t, r.Plan().Create)
}

func TestFenceOnTheTargetOfAReturnIsARisk(t *testing.T) {
	for name, row := range map[string]struct {
		copied, there, denial string
		isOpen, isFence       bool
	}{
		"producer":          {copied: shopWrites, denial: "deny shop write topic ord*", isFence: true},
		"everyone":          {copied: shopWrites, denial: "deny * all topic *", isFence: true},
		"group":             {copied: etl, denial: "deny etl read group *", isFence: true},
		"no copy":           {there: shopWrites, denial: "deny shop write topic orders", isFence: true},
		"open target":       {denial: "deny shop write topic orders", isOpen: true, isFence: true},
		"another user":      {copied: shopWrites, denial: "deny eve all topic orders", isOpen: true},
		"another topic":     {copied: "allow shop write topic *", denial: "deny shop write topic payroll"},
		"another operation": {copied: "allow shop all topic orders", denial: "deny shop alter topic orders"},
		"in force here too": {copied: shopWrites + ", deny * write topic *", denial: "deny * write topic *"},
		"no copy, other app": {
			there: "allow hr read topic payroll, allow hr read group hr", denial: "deny hr all group *",
		},
	} {
		r := returnOfOrders()
		r.MayAllowEveryone = row.isOpen
		r.Source.ACLs = splitACLs(row.copied)
		denial := splitACLs(row.denial)
		r.There.ACLs = slices.Concat(r.Source.ACLs, splitACLs(row.there), denial)
		r.Revoked = []int64{messages.TargetCopy{ACL: denial[0]}.Hash()} // as if the fence had been copied, and deleted
		if strings.HasPrefix(name, "no copy") {
			r.Revoked = nil
		}
		plan := r.Plan()
		require.Equal(t, row.isFence, hasRisk(plan.DescribeFences("a:9092")), name)
		require.Empty(t, plan.Delete, name)
	}

	fences := ReturnAccessPlan{
		OwnDenials: splitACLs("deny * write topic a, deny * write topic b"),
	}.DescribeFences(
		"a:1",
	)
	require.Len(t, fences, 1)
	require.Contains(t, fences[0].Text, "kafka-acls.sh --bootstrap-server 'a:1' --remove --deny-principal 'User:*' "+
		"--deny-host '*' --operation WRITE --resource-pattern-type literal --topic 'a' --topic 'b'")
}

func TestQuotasFollowTheWritesInAReturn(t *testing.T) {
	const none, deleted = 0, -1
	for name, row := range map[string]struct {
		user                 string
		copied, local, there float64
		isRevoked, isPartial bool
		want                 float64
	}{
		"unchanged":              {user: "etl", copied: 1, there: 1},
		"rebuilt":                {user: "etl", copied: 1, want: 1},
		"set here":               {user: "etl", local: 2, want: 2},
		"changed here":           {user: "etl", local: 2, there: 1, want: 2},
		"deleted here":           {user: "etl", there: 1, isRevoked: true, want: deleted},
		"set there":              {user: "etl", there: 1},
		"user of other topics":   {user: "hr", local: 2, there: 1},
		"operator":               {user: "ops", local: 2},
		"broker":                 {user: "broker", copied: 2},
		"partial":                {user: "etl", local: 2, there: 1, isPartial: true, want: 2},
		"partial, changed there": {user: "etl", copied: 2, there: 1, isPartial: true},
		"partial, deleted there": {user: "etl", copied: 2, isPartial: true},
		"partial, user of both":  {user: "hr", local: 2, isPartial: true},
	} {
		r := returnOfOrders()
		r.Source.ACLs = splitACLs(etl + ", allow hr read topic *, allow broker all topic orders")
		r.There.ACLs = r.Source.ACLs
		quota := quotaOf(row.user)
		set := func(g Grants, limit float64) {
			if limit != none {
				g.Settings[quota] = messages.SettingValue{Limit: limit}
			}
		}
		set(r.Source, row.copied)
		set(r.Local, row.local)
		set(r.There, row.there)
		if row.isRevoked {
			r.Revoked = []int64{messages.TargetCopy{Setting: quota}.Hash()}
		}
		if row.isPartial {
			partial(&r)
		}

		want := map[messages.Setting]*messages.SettingValue{}
		if row.want == deleted {
			want[quota] = nil
		} else if row.want != none {
			want[quota] = &messages.SettingValue{Limit: row.want}
		}
		require.Equal(t, want, r.Plan().Settings, name)
	}
}
