package world

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client/failover"
)

// operators are super users on all sites. In a generated scenario, they take turns at the commands that are audited.
var operators = []string{"ann", "bob", "cy"}

// deed is a command that the operator has run, and what the audit must say about it.
type deed struct {
	name, user, topics string
	began, ended       time.Time
	effect             effect

	// The audit must count at least lost records, and at most lostMax.
	lost, lostMax int64
	atStake       map[string]bool // the values of the records that only this site had, and that it may remove
	lossless      bool            // it is a switchover that has verified that
}

// effect is what the operator knows about whether a command has changed its mirror.
type effect int

const (
	unchanged effect = iota + 1
	unknownEffect
	changed
	changedByNow // by this command, or by the earlier attempts that it repeats
)

// incident is a line of kagami audit --json.
type incident struct {
	Time    time.Time
	Name    string `json:"incident"`
	By      struct{ Principal string }
	Outcome string // only a command has one
	Cost    struct {
		Records int64
		Exact   bool
	}
}

var (
	auditedCommand = regexp.MustCompile(`^(?:mirror |kafka-cluster-mirrors --)?` +
		`(apply|start|stop|pause|resume|recover|failover|switchover|retire|waive|mirror create|topic delete) `)
	selectedTopics = regexp.MustCompile(`(?:--topics|^topic delete --yes) (\S+)`)
)

// auditName returns the name that a command has in the audit, or "" if it must not appear there.
func auditName(command string) string {
	found := auditedCommand.FindStringSubmatch(command)
	switch {
	case strings.Contains(command, "--dry-run"):
		return ""
	case strings.Contains(command, "--alter --entity-type cluster-mirrors"):
		return "mirror alter"
	case found == nil:
		return ""
	case strings.Contains(command, " --at "):
		return "rewind"
	}
	return found[1]
}

// runAudited runs a command as the next operator, and notes it as a deed.
func (s *site) runAudited(input, command string) result {
	user := operators[len(s.deeds)%len(operators)]
	d := &deed{name: auditName(command), user: "User:" + user, atStake: map[string]bool{}}
	if found := selectedTopics.FindStringSubmatch(command); found != nil {
		d.topics = found[1]
	}
	d.effect = s.effectOfSuccess(d)
	mayRemove := slices.Contains([]string{"start", "recover", "topic delete"}, d.name)
	if mayRemove || strings.Contains(command, "--quarantine") {
		s.noteStakes(d)
	}
	login := s.writeFile("security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", jaasOf(user))
	d.began = time.Now()
	r := s.runOn(s.login, input, command+" --command-config "+login)
	d.ended = time.Now()
	if pendingStop.MatchString(r.err) { // the cluster may still be working on the request
		d.ended = d.ended.Add(5 * time.Second)
	}
	switch {
	case !r.ok():
		d.effect = min(d.effect, unknownEffect)
	case d.name == "apply" && strings.Contains(r.out, ": unchanged"):
		d.effect = unchanged
	}
	s.deeds = append(s.deeds, d)
	if strings.Contains(command, " --reverse ") { // it also starts the source's mirror, over the plain listener
		there := *d
		there.user = "User:ANONYMOUS"
		s.source.deeds = append(s.source.deeds, &there)
	}
	return r
}

// effectOfSuccess returns the effect that a command will have if it exits with 0.
func (s *site) effectOfSuccess(d *deed) effect {
	changes := true
	switch d.name {
	case "pause":
		changes = s.mirrorOf(d.topics) == mirrorName
	case "resume":
		changes = s.mirrorOf(d.topics) == mirrorName+".paused"
	case "topic delete":
		changes = s.mirrorOf(d.topics) != ""
	}
	switch last := len(s.deeds) - 1; {
	case !changes:
		return unchanged
	case last >= 0 && s.deeds[last].name == d.name && s.deeds[last].effect == unknownEffect:
		return changedByNow
	}
	return changed
}

// mirrorOf returns a topic's config mirror.name.
func (s *site) mirrorOf(topic string) string {
	described, err := s.adm.DescribeTopicConfigs(s.t.Context(), topic)
	require.NoError(s.t, err)
	for _, c := range described[0].Configs {
		if c.Key == "mirror.name" {
			return c.MaybeValue()
		}
	}
	return ""
}

// noteStakes finds the records that a command can cost, which are those of its topics that the source does not have.
// The removal of a whole copy costs all of its records.
func (s *site) noteStakes(d *deed) {
	removesCopy := d.name == "topic delete" || d.name == "retire"
	for _, topic := range namesOf(s.topics("")) {
		if !d.selects(topic) {
			continue
		}
		var theirs contents
		if s.source.isUp() && !removesCopy {
			theirs = s.source.read(topic)
		}
		ours := s.read(topic)
		d.lostMax += int64(len(ours.pending) + ours.doomed)
		if len(ours.unavailable) > 0 { // it cannot be read, so only the number of all values limits its records
			d.lostMax += s.serial.Load()
		}
		for value, r := range ours.readable {
			if same, shared := theirs.readable[value]; !shared || same.offset != r.offset || same.epoch != r.epoch {
				// A record that a rollback has appended again is a copy, even if its owner has purged the original.
				mayBeCopy := !removesCopy && !r.transactional && s.source.hasPurged(topic, value)
				d.atStake[value] = !mayBeCopy
				d.lostMax++
			}
		}
	}
}

func (d *deed) selects(topic string) bool {
	return regexp.MustCompile("^(" + strings.ReplaceAll(d.topics, ",", "|") + ")$").MatchString(topic)
}

// noteRemoved charges records that have left a topic to its last command, if that has put them at stake.
func (s *site) noteRemoved(topic string, records []record) {
	for _, d := range slices.Backward(s.deeds) {
		if !d.selects(topic) {
			continue
		}
		for _, r := range records {
			if d.atStake[r.value] {
				d.lost++
			}
		}
		return
	}
}

// noteCost gives the commands of a move that has just ended the cost in its report, which other rules check.
func (m *move) noteCost() {
	var reported, unreported int64
	for _, topic := range m.report.Topics {
		reported += max(0, topic.RolledBack) + max(0, topic.Missing)
	}
	if m.plain {
		reported = 0
	}
	// A stop has no report, and that of a rewind omits the lag. The audit then adds a lag that no client was told, so
	// the oracle can bound it only by all records and offset jumps of the source. The tests of admin/history/cost have
	// exact figures.
	hasUnknownLag := slices.ContainsFunc(m.report.Topics, func(t failover.TopicReport) bool { return t.Missing < 0 })
	if m.plain || m.rewind != nil || hasUnknownLag {
		for _, topic := range m.to.source.knownTopics("") {
			unreported += int64(len(m.to.source.recordsOf(topic))) + m.to.jumped[topic]
		}
	}
	for _, topic := range m.report.Topics {
		for _, jump := range topic.Jumps {
			m.to.jumped[topic.Name] += jump.Size()
		}
	}
	for _, d := range m.to.deeds {
		if !d.began.Before(m.began) && slices.Contains([]string{"failover", "rewind", "stop", "switchover"}, d.name) {
			d.lossless = m.planned
			d.lost = reported
			d.lostMax = reported + unreported
		}
	}
}

// checkAudit compares the site's audit with its deeds.
func (s *site) checkAudit() {
	if !s.audited || !s.hasMirror {
		return
	}
	r := s.runQuietly("", "audit --json --mirror "+mirrorName)
	require.True(s.t, r.ok(), "audit of %s: %s", s, r)
	var commands []incident
	for line := range strings.Lines(r.out) {
		var in incident
		require.NoError(s.t, json.Unmarshal([]byte(line), &in))
		if in.Outcome != "" {
			commands = append(commands, in)
		}
	}
	s.checked(ruleAudit)
	if err := compareAudit(s.deeds, commands); err != nil {
		s.logf("%s$ kagami audit\n%s", s, s.runQuietly("", "audit --mirror "+mirrorName))
		s.violate(violation{rule: ruleAudit, site: s}, "%v", err)
	}
}

func (d *deed) String() string {
	return fmt.Sprintf("%s %s by %s at %s", d.name, d.topics, d.user, d.began.UTC().Format("15:04:05.000"))
}

func (d *deed) matches(in incident) bool {
	meanwhile := in.Time.UnixMilli() >= d.began.UnixMilli() && !in.Time.After(d.ended)
	return meanwhile && in.Name == d.name && in.By.Principal == d.user
}

// compareAudit returns the first difference between what was done and the commands in the audit.
func compareAudit(deeds []*deed, audit []incident) error {
	var attempts []incident // of one command and those that it repeats
	var lostMax int64       // an attempt that is partly refused leaves less at stake for the next
	for _, d := range deeds {
		if d.effect != changedByNow {
			attempts = nil
			lostMax = 0
		}
		lostMax = max(lostMax, d.lostMax)
		if len(audit) > 0 && d.effect != unchanged && d.matches(audit[0]) {
			attempts = append(attempts, audit[0])
			audit = audit[1:]
		}
		if d.effect < changed {
			continue
		}
		if len(attempts) == 0 {
			return fmt.Errorf("the audit has %v in the place of %s", audit[:min(1, len(audit))], d)
		}
		var cost int64
		for _, in := range attempts {
			cost += in.Cost.Records
		}
		if cost < d.lost || cost > lostMax {
			return fmt.Errorf("the audit counts %d records for %s, which has cost %d to %d", cost, d, d.lost, lostMax)
		}
		if d.lossless && !attempts[0].Cost.Exact {
			return fmt.Errorf("the audit does not know that %s has lost nothing", d)
		}
	}
	if len(audit) > 0 {
		return fmt.Errorf("no command explains %v", audit[0])
	}
	return nil
}

func TestOracleNoticesEachFaultOfAnAudit(t *testing.T) {
	deeds := []*deed{
		{name: "pause", user: "ann", effect: changed},
		{name: "apply", user: "bob", effect: unchanged},
		{name: "failover", user: "cy", effect: unknownEffect},
		{name: "failover", user: "ann", effect: changedByNow, lost: 7, lostMax: 7},
	}
	by := func(user, name string, records int64) (in incident) {
		in.Name = name
		in.By.Principal = user
		in.Cost.Records = records
		return in
	}
	pause := by("ann", "pause", 0)
	moved := by("cy", "failover", 7)
	require.NoError(t, compareAudit(deeds, []incident{pause, moved}))
	for fault, audit := range map[string][]incident{
		"dropped":              {moved},
		"all attempts dropped": {pause},
		"doubled":              {pause, moved, moved},
		"reordered":            {moved, pause},
		"without an effect":    {pause, by("bob", "apply", 0), moved},
		"another user":         {by("bob", "pause", 0), moved},
		"another name":         {pause, by("cy", "stop", 7)},
		"too cheap":            {pause, by("cy", "failover", 6)},
		"counted twice":        {pause, moved, by("ann", "failover", 7)},
	} {
		require.Error(t, compareAudit(deeds, audit), fault)
	}
}
