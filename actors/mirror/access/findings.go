package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// detailsHidden stands in for the users and ACLs in the generic text of a finding.
const detailsHidden = " (the details require DESCRIBE on the cluster)"

// findingsShown limits the findings of one kind, and the user names in one finding.
const findingsShown = 50

// judgement compares an observation of the source with one image of this cluster's metadata.
type judgement struct {
	image   *metadata.Image
	seen    *observation
	mirror  string
	source  string        // see [metadata.Image.SourceOf]
	configs config.Values // of the mirror
	topics  []string      // the mirror's sorted topics that are not stopped
	static  map[string]string
	standby standby
	node    config.Values // the settings of the standby, with defaults

	findings []protection.Finding
}

// newJudgement leaves the findings empty. The mirror must exist.
func (s *Sync) newJudgement(image *metadata.Image, mirror string, seen *observation) *judgement {
	standby := s.findStandby(image, mirror)
	return &judgement{
		image: image, seen: seen, mirror: mirror, source: image.SourceOf(mirror),
		configs: config.MirrorValues(image.Mirror(mirror).Configs),
		topics:  mirroredTopics(image, mirror), static: s.static, standby: standby, node: standby.settings(s.static),
	}
}

// Findings returns the findings that depend on the current metadata, so that a change here takes effect without a
// pass. Call it on the mirror's coordinator. The names in the findings must not be modified.
func (s *Sync) Findings(image *metadata.Image, mirror string) []protection.Finding {
	mi := image.Mirror(mirror)
	if mi == nil {
		return nil
	}
	j := s.judged.Load()
	seen := s.seen.Load()
	// Every report asks, and the work grows with the number of ACLs.
	sameInputs := j != nil && j.image == image && j.seen == seen
	if !sameInputs || j.standby != s.findStandby(image, mirror) {
		j = s.newJudgement(image, mirror, seen)
		denied, ownDenials := j.denialFindings()
		j.findings = slices.Concat(massDeletion(mi), j.blocked(), j.userFindings(), denied, j.refusalFindings(),
			j.lockouts(ownDenials), j.settingFindings(), j.autoCreation(), j.lockedOutUsers(),
			sharedUsers(image, mirror, s.static), j.withheldGrants(), j.otherSources(), reviewNotes(image, mirror))
		s.judged.Store(j)
	}
	return slices.Clone(j.findings)
}

// blocked returns the risk that something is not copied for lack of approval.
func (j *judgement) blocked() []protection.Finding {
	user := j.configs.String(config.MirrorACLBlockedBy)
	if user == "" || !j.seen.blocked {
		return nil
	}
	return userFinding(protection.Finding{Kind: protection.KindACLBlocked, Risk: true}, []string{user},
		"the source's ACLs, users, quotas and group configs are not copied, because a user without ALTER on the "+
			"cluster configured the mirror",
		"review its configs, and approve them by setting "+config.MirrorACLInclude+" as a user with that permission")
}

// reviewNotes returns the notes about ACLs that were kept or copied after a stop.
func reviewNotes(image *metadata.Image, mirror string) []protection.Finding {
	reviews := map[messages.ACLReview][]messages.ACL{}
	for _, a := range image.ACLs() {
		if a.Review != 0 && slices.Contains(a.Mirrors, mirror) {
			reviews[a.Review] = append(reviews[a.Review], a.ACL)
		}
	}
	if len(reviews) == 0 {
		return nil
	}
	stopped, _ := image.FailedOver()
	return slices.Concat(
		aclNotes(reviews[messages.ACLKept], stopped,
			"is kept, although the present source lacks it, because applications that have moved here may need it; "+
				"delete it here if they do not, or create it here to keep it for good"),
		aclNotes(reviews[messages.ACLGrantedAfterStop], stopped,
			"was granted on the source after the failover, and applies here too; "+
				"delete it on both clusters if that is not intended, or create it here to confirm it"))
}

// withheldGrants returns the notes about the principals to which a mirror's ACLs grant less than on the
// source. See [messages.AdministrativeOperations]. It leaves out the users that are not needed here.
func (j *judgement) withheldGrants() []protection.Finding {
	onCluster := map[string]bool{}
	onTopics := map[string]bool{}
	isNeeded := j.neededUsers()
	for _, a := range j.image.ACLs() {
		switch {
		case a.Permission != messages.ACLAllow, !slices.Contains(a.Mirrors, j.mirror),
			!isNeeded(strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)):
		case a.Type == messages.ACLCluster &&
			slices.ContainsFunc(messages.AdministrativeOperations(a.Type), a.Includes):
			onCluster[a.Principal] = true
		case a.Type == messages.ACLTopic && slices.ContainsFunc(messages.AdministrativeOperations(a.Type),
			a.Includes) && len(a.CoveredIn(j.topics)) > 0:
			onTopics[a.Principal] = true
		}
	}
	onTopicsText := "copied ACLs do not grant DELETE or ALTER_CONFIGS on mirrored topics"
	onTopicsAdvice := "they apply in full after a failover"
	if j.standby.target != nil { // it must have them for a promotion
		onTopicsText = "copied ACLs allow deleting or unlocking mirrored topics on the target"
		onTopicsAdvice = "keep the tools of these users away from it until a failover"
	}
	return slices.Concat(
		userFinding(protection.Finding{Kind: protection.KindACLWithheld, AfterFailover: true, Fix: notNeededFix},
			slices.Sorted(maps.Keys(onCluster)),
			"copied ACLs do not grant ALTER, ALTER_CONFIGS or CLUSTER_ACTION on "+j.standby.name,
			"only if they must administer it, create the ACLs "+j.standby.where),
		userFinding(protection.Finding{Kind: protection.KindACLWithheld, Fix: notNeededFix},
			slices.Sorted(maps.Keys(onTopics)), onTopicsText, onTopicsAdvice))
}

// otherSources returns the notes about the mirror's grants that also cover resources of another source. Such grants are
// withheld on topics. They do apply to groups and transactional IDs, because Kagami does not record which source those
// came from.
func (j *judgement) otherSources() []protection.Finding {
	hasOtherSource := func(m *metadata.Mirror) bool { return j.image.SourceOf(m.Name) != j.source }
	if !slices.ContainsFunc(j.image.Mirrors(), hasOtherSource) {
		return nil
	}
	theirs := map[messages.ACLResourceType][]string{}
	for _, t := range j.image.Topics() {
		if t.Mirror != "" && j.image.SourceOf(t.Mirror) != j.source {
			theirs[messages.ACLTopic] = append(theirs[messages.ACLTopic], t.Name)
		}
	}
	for _, a := range j.image.ACLs() { // in the order of their names
		isOthers := slices.ContainsFunc(a.Mirrors, func(m string) bool { return j.image.SourceOf(m) != j.source })
		isOnGroupOrTransaction := a.Type == messages.ACLGroup || a.Type == messages.ACLTransactionalID
		if isOthers && a.ACL.AllowsUse() && isOnGroupOrTransaction {
			theirs[a.Type] = append(theirs[a.Type], a.Name)
		}
	}
	onTopics := map[string]bool{}
	onOthers := map[string]bool{}
	for _, a := range j.image.ACLs() {
		switch {
		case !a.ACL.AllowsUse(), !slices.Contains(a.Mirrors, j.mirror), len(a.CoveredIn(theirs[a.Type])) == 0:
		case a.Type == messages.ACLTopic:
			onTopics[a.Principal] = true
		case !j.image.IsForeignUser(a.Principal, j.source):
			onOthers[a.Principal] = true
		}
	}
	note := protection.Finding{Kind: protection.KindACLOtherSource, AfterFailover: true}
	return slices.Concat(
		userFinding(note, slices.Collect(maps.Keys(onTopics)),
			"copied ACLs also match the topics of another source, where they do not apply",
			"to grant that access, create the ACLs here"),
		userFinding(note, slices.Collect(maps.Keys(onOthers)),
			"copied ACLs allow groups or transactional IDs that another source's ACLs allow too, "+
				"so applications could disturb each other",
			"give the applications of each source names of their own, and narrow the ACLs to those"))
}

// sharedUsers returns the findings about imported credentials whose users have since been given
// permissions that the source did not grant. They are not removed, because applications log in with them.
func sharedUsers(image *metadata.Image, mirror string, static map[string]string) []protection.Finding {
	var imported []string
	for _, k := range image.SettingsOf(mirror) {
		if k.Kind == messages.SettingCredential {
			imported = append(imported, k.Name)
		}
	}
	if len(imported) == 0 {
		return nil
	}
	var super, other []string
	local := image.LocalUsers(mirror, static)
	superUsers := config.ParseSuperUsers(static[config.SuperUsers])
	for _, name := range slices.Compact(imported) {
		if slices.Contains(superUsers, messages.ACLUserPrefix+name) {
			super = append(super, name)
		} else if local[name] != "" {
			other = append(other, name)
		}
	}
	return slices.Concat(
		userFinding(protection.Finding{Kind: protection.KindUsersSuper, Risk: true, AfterFailover: true}, super,
			"whoever knows their password on the source can log in as super users of this cluster",
			"set their passwords here, delete their credentials here, or remove them from "+config.SuperUsers),
		userFinding(protection.Finding{Kind: protection.KindUsersShared, AfterFailover: true}, other,
			"imported users also have ACLs or a login of this cluster, so changes of their passwords on the source "+
				"are no longer copied, and the imported ones stay valid", "set their passwords here"))
}

// userFinding completes f with texts about users or transactional IDs, or returns no finding if there are none.
func userFinding(f protection.Finding, users []string, problem, advice string) []protection.Finding {
	if len(users) == 0 {
		return nil
	}
	f.Text = fmt.Sprintf("%s (%s); %s", problem, joinSome(slices.Sorted(slices.Values(users))), advice)
	f.GenericText = problem + detailsHidden + "; " + advice
	return []protection.Finding{f}
}

// transactionalIDRisk is like userFinding for the risk f. The IDs that are waived get a note of their own.
func (j *judgement) transactionalIDRisk(
	f protection.Finding, ids []string, problem, advice string,
) []protection.Finding {
	risk := f
	note := f
	note.Risk = false
	note.Waived = true
	waivers := protection.Waivers(j.configs.List(config.MirrorChecksWaived))
	var waived []string
	for _, id := range slices.Sorted(slices.Values(ids)) {
		if waivers.Covers(f.Kind, id) {
			waived = append(waived, id)
		} else {
			risk.TransactionalIDs = append(risk.TransactionalIDs, id)
		}
	}
	risk.Fix = strings.TrimSpace(f.Fix + " A waiver can name one transactional ID, or a prefix as in " +
		string(f.Kind) + ":PREFIX*.")
	return slices.Concat(userFinding(risk, risk.TransactionalIDs, problem, advice),
		userFinding(note, waived, problem, advice))
}

func joinSome(names []string) string {
	var shown []string
	for _, name := range names {
		shown = append(shown, fmt.Sprintf("%.200s", name))
	}
	return messages.ListAtMost(shown, findingsShown)
}

// aclNotes returns one note for all ACLs that differ only in the literal name of a topic or group. It
// omits ACLs on topics that reach no stopped topic.
func aclNotes(acls []messages.ACL, stopped []string, text string) (out []protection.Finding) {
	notes := map[messages.ACL]*protection.Finding{}
	for _, a := range acls {
		if a.Type == messages.ACLTopic && len(a.CoveredIn(stopped)) == 0 {
			continue
		}
		key := a
		subject := a.String()
		literal := a.Pattern == messages.ACLLiteral && a.Name != messages.ACLWildcard &&
			a.Type != messages.ACLTransactionalID
		if literal {
			key.Name = ""
			subject = fmt.Sprintf("%s %s %s from %s", a.Permission, a.Principal, a.Operation, a.Host)
		}
		if notes[key] == nil {
			notes[key] = &protection.Finding{
				Kind: protection.KindACLReview, Text: "the ACL " + subject + " " + text,
				GenericText: "an ACL" + detailsHidden + " " + text, AfterFailover: true,
			}
		}
		note := notes[key]
		if a.Type == messages.ACLTopic {
			note.Topics = append(note.Topics, a.CoveredIn(stopped)...)
		} else if literal {
			note.Groups = append(note.Groups, a.Name)
		}
	}
	for _, key := range slices.SortedFunc(maps.Keys(notes), messages.ACL.Compare) {
		out = append(out, *notes[key])
	}
	return limitNotes(out)
}

func limitNotes(notes []protection.Finding) []protection.Finding {
	if len(notes) <= findingsShown {
		return notes
	}
	more := protection.Finding{Kind: notes[0].Kind, Risk: notes[0].Risk, AfterFailover: notes[0].AfterFailover}
	more.Text = fmt.Sprintf("%d more findings of this kind are not shown", len(notes)-findingsShown)
	return append(notes[:findingsShown], more)
}

func (s *Pass) reportHeldACLs(held []messages.ACL, stopped []string) {
	for _, a := range held {
		if s.IsFirstOccurrence("held " + a.String()) {
			s.Log.Warn("not copying a source ACL that would take access from applications that have moved here",
				zap.Stringer("acl", a))
		}
	}
	notes := aclNotes(held, stopped, "is not copied from the source, because it would lock out applications that "+
		"have moved here; if you want it, create it here")
	for i := range notes {
		notes[i].AfterFailover = false // no later sync would update the note
	}
	s.Findings.Set(syncrun.ACLs.String(), notes...)
}

// settingNotes returns a note for each of the source's settings that this cluster does not follow.
func settingNotes(skipped map[messages.Setting]error) (out []protection.Finding) {
	for _, k := range slices.SortedFunc(maps.Keys(skipped), messages.Setting.Compare) {
		note := protection.Finding{Kind: protection.KindSettingsNotCopied}
		subject := k.String()
		if k.Kind == messages.SettingGroupConfig {
			note.Groups = []string{k.Name}
			subject = "config " + k.Key
		} else {
			note.GenericText = "a quota or credential does not follow the source" + detailsHidden
		}
		if k.Kind == messages.SettingCredential {
			note.Kind = protection.KindUsersNotCopied
		}
		note.Text = fmt.Sprintf("the %.300s does not follow the source: %.500s", subject, skipped[k])
		out = append(out, note)
	}
	return limitNotes(out)
}

// unreadable returns the note about something that the source does not let the mirror read. grant is the permission on
// the source cluster that the request needs, and otherwise is the advice for doing without.
func (s *Pass) unreadable(
	kind protection.Kind, consequence string, err error, grant roles.Grant, otherwise string,
) []protection.Finding {
	if !fetch.IsDenied(err) {
		return []protection.Finding{{
			Kind: kind, Risk: kind.CanBeRisk(), Text: fmt.Sprintf("%s: %.1000s", consequence, err), Fix: otherwise,
		}}
	}
	return []protection.Finding{{
		Kind: kind, Risk: kind.CanBeRisk(),
		Text: fmt.Sprintf("%s: %s is missing on the source cluster", consequence, grant), Fix: s.Grant(grant),
	}}
}
