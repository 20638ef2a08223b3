//go:build integration

package e2e

// The rules of TestOperatorSeeds for "kagami audit --json":
//
//   - Each command that took effect is one incident, in order, with its name and its user. A killed one may be missing.
//     No mere repetition is one, and no refused command but a start, which must say so.
//   - Each move is an incident that names its destination, or a promotion by an unknown user.
//   - A move costs the acknowledged records that its destination lacked. That is exact once the topics have come home,
//     unless the former source could not be compared.
//   - All incidents together count each missing record of the quarantine, and no record twice.
//   - A long outage of the target appears, and so does its end.

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// auditedIncident has the fields of the audit's output that the operator reads.
type auditedIncident struct {
	Time              time.Time
	Incident, Command string
	Outcome           string
	By                struct{ Principal, ClientID string }
	Topics            []string
	Destination       struct{ Address string }
	Cost              *struct {
		Records, Repeated int
		Exact             bool
	}
}

func (in auditedIncident) String() string {
	return fmt.Sprintf("the %s of %s", in.Incident, in.Time.Format(time.TimeOnly))
}

func (in auditedIncident) isMove() bool {
	return in.Cost != nil && slices.Contains([]string{"failover", "switchover", "rewind", "promotion"}, in.Incident)
}

// arrival is what an application has found when it was about to start on another cluster.
type arrival struct {
	at   time.Time
	on   *site
	lost int // the acknowledged records that have gone missing with this move
	// isUncomparable means that an incident has deleted or promoted a log before the two could be compared.
	isUncomparable bool
}

// noteArrival reads the topic where its writes now belong.
func (o *operator) noteArrival(s *service) {
	a := &arrival{at: time.Now(), on: s.writer, isUncomparable: s.deletion != ""}
	found := map[placedRecord]bool{}
	for _, r := range (&fixture{t: o.t, ctx: o.ctx, b: s.writer.Side}).readAll(s.topic, kgo.ReadCommitted()) {
		found[place(s.topic, r)] = true
	}
	s.mark(time.Time{}, func(r *serviceRecord) {
		if !found[r.record] && !r.missing {
			a.lost++
			s.losses++
		}
		r.missing = !found[r.record]
	})
	o.logf("%s has lost %d in its move to %s", s.topic, a.lost, a.on.Name)
	s.arrivals = append(s.arrivals, a)
}

func (s *service) lastArrival() *arrival { return s.arrivals[len(s.arrivals)-1] }

func (o *operator) readAudit() (all []auditedIncident) {
	result := o.execute(o.command("audit"), commandLimit)
	require.Zero(o.t, result.code, result.stderr)
	for line := range strings.Lines(result.stdout) {
		var in auditedIncident
		require.NoError(o.t, json.Unmarshal([]byte(line), &in))
		all = append(all, in)
	}
	return all
}

// awaitAudited waits for an incident that begins after a time.
func (o *operator) awaitAudited(name string, after time.Time) {
	o.watchUntil(name+" in the audit", func() bool {
		return slices.ContainsFunc(o.readAudit(), func(in auditedIncident) bool {
			return in.Incident == name && in.Time.After(after)
		})
	})
}

// checkAudit compares the audit with what the operator has done. saved counts the acknowledged records that are only in
// the quarantine.
func (o *operator) checkAudit(saved int) {
	audit := o.readAudit()
	o.checkAuditedCommands(audit)
	o.checkAuditedMoves(audit)
	o.checkAuditedTotal(audit, saved)
	if o.t.Failed() {
		o.logf("the audit:\n%s", o.execute(o.command("audit"), commandLimit).stdout)
	}
}

func (o *operator) checkAuditedCommands(audit []auditedIncident) {
	shown := map[int]bool{}
	latest := 0
	for _, in := range audit {
		if in.Command == "" || in.By.Principal == "User:ANONYMOUS" { // an application's deletion of its topic
			continue
		}
		i := slices.IndexFunc(o.effects, func(e commandEffect) bool { return e.login.clientID == in.By.ClientID })
		if i < 0 {
			o.t.Errorf("%s is audited, but %s has changed nothing", in, in.By.ClientID)
			continue
		}
		switch e := o.effects[i]; {
		case shown[i]:
			o.t.Errorf("%s repeats %s", in, e.login.clientID)
		case e.refused != (in.Outcome == "partly refused"):
			o.t.Errorf("%s has the wrong outcome %q", in, in.Outcome)
		case i < latest && e.certain: // the request of a killed command can be overtaken
			o.t.Errorf("%s is out of order", in)
		case in.Incident != e.line.auditName(), in.By.Principal != "User:"+e.login.user:
			o.t.Errorf("%s by %s was this command by %s: %s", in, in.By.Principal, e.login.user, e.line)
		}
		shown[i] = true
		latest = max(latest, i)
	}
	begun := map[string]bool{} // by a killed command, which may have left nothing to do for the next
	for i, e := range o.effects {
		name := e.line.auditName()
		if !e.certain {
			begun[name] = begun[name] || shown[i]
			continue
		}
		if !shown[i] && !begun[name] {
			o.t.Errorf("the audit lacks %s: %s", e.login.clientID, e.line)
		}
		clear(begun)
	}
}

// expectedCost is what the operator knows about the cost of a move.
type expectedCost struct {
	least, most int
	mayBeBound  bool
}

func (o *operator) checkAuditedMoves(audit []auditedIncident) {
	moves := slices.DeleteFunc(slices.Clone(audit), func(in auditedIncident) bool { return !in.isMove() })
	require.NotEmpty(o.t, moves)
	expected := make([]expectedCost, len(moves)) // an undone failover has no arrival, and costs nothing
	for _, s := range o.services {
		for n, a := range s.arrivals[1:] {
			i := findMove(moves, s.topic, s.arrivals[n].at, a.at)
			if i < 0 {
				o.t.Errorf("the audit lacks move %d of %s, to %s", n+1, s.topic, a.on.Name)
				continue
			}
			o.checkDestination(moves[i], a.on)
			expected[i].most += a.lost + s.unanswered
			if a.isUncomparable || s.retired {
				expected[i].mayBeBound = true
			} else {
				expected[i].least += a.lost
			}
		}
	}
	for i, in := range moves {
		want := expected[i]
		got := in.Cost
		isLast := i == len(moves)-1
		countsOffsets := !got.Exact && o.withTransactions // a lag includes markers and aborted records
		o.logf("%s costs %+v, and the operator expects %+v", in, *got, want)
		switch {
		case isLast && got.Exact:
			o.t.Errorf("%s has an exact cost, although A has not been compared", in)
		case !isLast && !got.Exact && !want.mayBeBound:
			o.t.Errorf("%s still has only a bound", in)
		case got.Records < want.least, got.Records > want.most && !countsOffsets:
			o.t.Errorf("%s has the wrong cost", in)
		}
	}
}

// findMove returns the index of a topic's last move within a period, or -1.
func findMove(moves []auditedIncident, topic string, from, to time.Time) int {
	for i, in := range slices.Backward(moves) {
		if slices.Contains(in.Topics, topic) && in.Time.After(from) && in.Time.Before(to) {
			return i
		}
	}
	return -1
}

func (o *operator) checkDestination(in auditedIncident, to *site) {
	switch address := in.Destination.Address; {
	case in.Incident == "promotion":
		require.Empty(o.t, in.By.Principal, "nobody knows the user of %s", in)
	case address == "" && to == o.kagami:
	case address != to.address:
		o.t.Errorf("%s has the destination %q instead of %s", in, address, to.Name)
	}
}

func (o *operator) checkAuditedTotal(audit []auditedIncident, saved int) {
	var most, distinct, exact, removed int
	// A transaction that only loses its marker leaves its records in the log, and a deleted topic has none to remove.
	isTruncated := !o.withTransactions
	for _, s := range o.services {
		isTruncated = isTruncated && !slices.ContainsFunc(s.arrivals, func(a *arrival) bool { return a.isUncomparable })
		most += s.losses + s.unanswered
	}
	for _, in := range audit {
		if in.Cost == nil {
			continue
		}
		distinct += in.Cost.Records - in.Cost.Repeated
		if in.Cost.Exact {
			exact += in.Cost.Records - in.Cost.Repeated
		}
		if !in.isMove() {
			removed += in.Cost.Records
		}
	}
	o.logf("the audit counts %d (%d exactly), and the operator %d to %d", distinct, exact, saved, most)
	if distinct < saved || exact > most {
		o.t.Error("the audit has the wrong total")
	}
	if isTruncated && removed < saved {
		o.t.Errorf("the reversals and retirements have removed at least %d, but the audit counts %d", saved, removed)
	}
}
