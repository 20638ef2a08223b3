package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Kinds of findings about the access of applications.
const (
	findingUsersMissing = "users-missing"
	findingUsersShared  = "users-shared"
	findingUnreadable   = "settings-unreadable"
	findingNotCopied    = "settings-not-copied"
	findingACLReview    = "acl-review"
	findingACLWithheld  = "acl-withheld"
)

// detailsHidden stands in for the users and ACLs in the generic text of a finding.
const detailsHidden = " (the details require DESCRIBE on the cluster)"

// findingsShown limits the findings of one kind, and the user names in one finding.
const findingsShown = 50

// Findings returns the findings that depend on the current metadata: missing and shared users,
// withheld grants, and ACLs that were kept or copied after a stop. Call it on the mirror's coordinator.
func (s *Sync) Findings(image *metadata.Image, mirror string) (out []protection.Finding) {
	if users := s.users.Load(); users != nil {
		needed, doubtful := users.Missing(image, s.static)
		out = slices.Concat(
			userFinding(protection.Finding{Kind: findingUsersMissing, Risk: true}, needed,
				"SCRAM users with ACLs on the topics do not exist here, so they could not log in after a failover", MissingUsersAdvice),
			userFinding(protection.Finding{Kind: findingUsersMissing}, doubtful,
				"SCRAM users that may use the topics have no credential for their mechanism here", MissingUsersAdvice))
	}
	out = slices.Concat(out, sharedUsers(image, mirror, s.static), withheldGrants(image, mirror))
	reviews := map[messages.ACLReview][]messages.ACL{}
	for _, a := range image.ACLs() {
		if a.Review != 0 && slices.Contains(a.Mirrors, mirror) {
			reviews[a.Review] = append(reviews[a.Review], a.ACL)
		}
	}
	if len(reviews) == 0 {
		return out
	}
	stopped, _ := image.FailedOver()
	return slices.Concat(out,
		aclNotes(reviews[messages.ACLKept], stopped, "is kept for the moved applications, although the source has revoked it; to end this note, create or delete the ACL here"),
		aclNotes(reviews[messages.ACLGrantedAfterStop], stopped, "was copied from the source after the stop; to end this note, create the ACL here, or delete it on both clusters"))
}

// withheldGrants returns the notes about the principals to which a mirror's ACLs grant less than on the
// source. See [messages.AdministrativeOperations].
func withheldGrants(image *metadata.Image, mirror string) []protection.Finding {
	var mirrored []string
	for _, t := range image.TopicsOfMirror(mirror) {
		if t.IsMirrored() {
			mirrored = append(mirrored, t.Name)
		}
	}
	onCluster, onTopics := map[string]bool{}, map[string]bool{}
	for _, a := range image.ACLs() {
		switch {
		case a.Permission != messages.ACLAllow, !slices.Contains(a.Mirrors, mirror):
		case a.Type == messages.ACLCluster && slices.ContainsFunc(messages.AdministrativeOperations(a.Type), a.Includes):
			onCluster[a.Principal] = true
		case a.Type == messages.ACLTopic && slices.ContainsFunc(messages.AdministrativeOperations(a.Type), a.Includes) && len(a.CoveredIn(mirrored)) > 0:
			onTopics[a.Principal] = true
		}
	}
	return slices.Concat(
		userFinding(protection.Finding{Kind: findingACLWithheld, AfterFailover: true}, slices.Sorted(maps.Keys(onCluster)),
			"copied ACLs do not grant ALTER, ALTER_CONFIGS or CLUSTER_ACTION on this cluster", "to grant them, create the ACLs here"),
		userFinding(protection.Finding{Kind: findingACLWithheld}, slices.Sorted(maps.Keys(onTopics)),
			"copied ACLs do not grant DELETE or ALTER_CONFIGS on mirrored topics", "they apply in full after a failover"))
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
	local, superUsers := image.LocalUsers(mirror, static), config.ParseSuperUsers(static[config.SuperUsers])
	for _, name := range slices.Compact(imported) {
		if slices.Contains(superUsers, messages.ACLUserPrefix+name) {
			super = append(super, name)
		} else if local[name] != "" {
			other = append(other, name)
		}
	}
	return slices.Concat(
		userFinding(protection.Finding{Kind: findingUsersShared, Risk: true, AfterFailover: true}, super,
			"super users of this cluster can log in with credentials imported from the source",
			"set their passwords here, delete their credentials here, or remove them from "+config.SuperUsers),
		userFinding(protection.Finding{Kind: findingUsersShared, AfterFailover: true}, other,
			"users with local ACLs or a local login can log in with credentials imported from the source", "to end this note, set their passwords here"))
}

// userFinding completes f with texts about the users, or returns no finding if there are no users.
func userFinding(f protection.Finding, users []string, problem, advice string) []protection.Finding {
	if len(users) == 0 {
		return nil
	}
	f.Text = fmt.Sprintf("%s (%s); %s", problem, joinSome(users), advice)
	f.GenericText = problem + detailsHidden + "; " + advice
	return []protection.Finding{f}
}

func joinSome(names []string) string {
	text := strings.Join(names[:min(len(names), findingsShown)], ", ")
	if len(names) > findingsShown {
		text += fmt.Sprintf(" and %d more", len(names)-findingsShown)
	}
	return text
}

// aclNotes returns one note for all ACLs that differ only in the literal name of a topic or group. It
// omits ACLs on topics that reach no stopped topic.
func aclNotes(acls []messages.ACL, stopped []string, text string) (out []protection.Finding) {
	notes := map[messages.ACL]*protection.Finding{}
	for _, a := range acls {
		if a.Type == messages.ACLTopic && len(a.CoveredIn(stopped)) == 0 {
			continue
		}
		key, subject := a, a.String()
		literal := a.Pattern == messages.ACLLiteral && a.Name != messages.ACLWildcard && a.Type != messages.ACLTransactionalID
		if literal {
			key.Name, subject = "", fmt.Sprintf("%s %s %s from %s", a.Permission, a.Principal, a.Operation, a.Host)
		}
		if notes[key] == nil {
			notes[key] = &protection.Finding{
				Kind: findingACLReview, Text: "the ACL " + subject + " " + text, GenericText: "an ACL" + detailsHidden + " " + text, AfterFailover: true,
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
	more := protection.Finding{Kind: notes[0].Kind, AfterFailover: notes[0].AfterFailover}
	more.Text = fmt.Sprintf("%d more notes of this kind are not shown", len(notes)-findingsShown)
	return append(notes[:findingsShown], more)
}

func (s *Pass) reportHeldACLs(held []messages.ACL, stopped []string) {
	for _, a := range held {
		if s.IsFirstOccurrence("held " + a.String()) {
			s.Log.Warn("not copying a source ACL that would take access from applications that have moved here", zap.Stringer("acl", a))
		}
	}
	notes := aclNotes(held, stopped, "is not copied from the source, because it would take access from the moved applications; if it applies here too, create it here")
	for i := range notes {
		notes[i].AfterFailover = false // no later sync would update the note
	}
	s.Findings.Set(syncrun.ACLs.String(), notes...)
}

// settingNotes returns a note for each of the source's settings that this cluster does not follow.
func settingNotes(skipped map[messages.Setting]error) (out []protection.Finding) {
	for _, k := range slices.SortedFunc(maps.Keys(skipped), messages.Setting.Compare) {
		note, subject := protection.Finding{Kind: findingNotCopied}, k.String()
		if k.Kind == messages.SettingGroupConfig {
			note.Groups, subject = []string{k.Name}, "config "+k.Key
		} else {
			note.GenericText = "a quota or credential does not follow the source" + detailsHidden
		}
		note.Text = fmt.Sprintf("the %.300s does not follow the source: %.500s", subject, skipped[k])
		out = append(out, note)
	}
	return limitNotes(out)
}

// unreadable returns the note about something that the source does not let the mirror read.
func unreadable(consequence string, err error, advice string) []protection.Finding {
	return []protection.Finding{{Kind: findingUnreadable, Text: fmt.Sprintf("%s (%.1000s); %s", consequence, err, advice)}}
}
