package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// limit is a broker setting that makes clients fail if it is stricter here than on the source.
type limit struct {
	key       string
	isMinimum bool
	refused   string // the clients that it would refuse
}

// limits leaves out the settings whose defaults differ from Kafka's on purpose, and those that topics and groups
// override.
var limits = []limit{
	{key: config.TransactionMaxTimeout, refused: "producers with a longer transaction.timeout.ms, such as Flink's,"},
	{key: config.GroupMaxSessionTimeout, refused: "consumers with a longer session.timeout.ms"},
	{key: config.GroupMinSessionTimeout, isMinimum: true, refused: "consumers with a shorter session.timeout.ms"},
	{key: config.GroupMaxSize, refused: "further members of a classic group"},
	{key: config.ConsumerMaxSize, refused: "further members of a consumer group"},
	{key: config.ShareMaxSize, refused: "further members of a share group"},
	{key: config.OffsetMetadataMaxBytes, refused: "offset commits with more metadata"},
	{key: "socket.request.max.bytes", refused: "larger requests"},
}

// openness says whether the source's authorizer allows everyone to use a resource without ACLs.
type openness int8

const (
	closed openness = iota + 1
	open
	setButHidden // Apache Kafka reveals that allow.everyone.if.no.acl.found is set, but not its value
	unknown      // the settings are unreadable, or the authorizer is not one of Kafka's
)

// inspectedMax is the number of groups, and of transactional IDs, that one pass asks the source about. If there are
// more, each pass asks about the next part.
const inspectedMax = 1_000

// sourceSettings is what the source has said about its brokers' settings, and the evidence that clients rely on them.
type sourceSettings struct {
	readable bool
	limits   map[string]int64
	openness openness
	// superUser means that the mirror's user is a super user on the source. It is determined only if it is unclear
	// whether the source allows everyone to use resources without ACLs.
	superUser bool
	// The following are collected only if they can lead to a risk.
	groups   map[string]bool  // whether each selected group consumes a mirrored topic
	ids      []string         // the sorted transactional IDs
	timeouts map[string]int64 // of transactional IDs, in milliseconds
	turn     int              // counts the passes
}

// mayBeOpen reports whether resources without ACLs may be in use on the source. s may be nil.
func (s *sourceSettings) mayBeOpen() bool { return s != nil && s.openness != closed }

// consumingGroups returns the inspected groups that consume a mirrored topic, in order.
func (s *sourceSettings) consumingGroups() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.groups)), func(name string) bool { return !s.groups[name] })
}

// CheckSettings reads the settings of the source's brokers that decide which clients they accept. Where this cluster is
// stricter, it looks for clients that depend on the difference. It must follow [Pass.SyncACLs].
func (s *Pass) CheckSettings(ctx context.Context) error {
	image := s.Host.Image()
	seen := s.state.seen.Load()
	if image.Mirror(s.Mirror) == nil {
		return nil
	}
	if seen.acls == nil {
		return errors.New("the source's ACLs have not been read yet")
	}
	var next sourceSettings
	if seen.settings != nil {
		next = *seen.settings
	}
	keys := []string{config.AuthorizerClass, config.AllowEveryoneIfNoACL, config.AutoCreateTopics}
	for _, l := range limits {
		keys = append(keys, l.key)
	}
	values, err := s.Source.BrokerSettings(ctx, s.Brokers, keys)
	if isInconclusive(err, next.readable) {
		return err
	}
	var notes []protection.Finding
	if err != nil {
		notes = s.unreadable(protection.KindSettingsUnreadable,
			"the source's broker settings cannot be compared with this cluster's", err, roles.Settings,
			"Compare "+config.TransactionMaxTimeout+", "+config.AutoCreateTopics+" and "+
				config.AllowEveryoneIfNoACL+" by hand.")
	}
	next.readable = err == nil
	next.limits = parseLimits(values)
	next.turn++
	if next.openness, err = s.findOpenness(ctx, values, seen.acls); err != nil {
		return err
	}
	if next.superUser, err = s.isSuperUser(ctx, next.openness, seen.acls); err != nil {
		return err
	}
	j := s.state.newJudgement(image, s.Mirror, &observation{
		own:        s.Login.Auth.User,
		authorizes: s.authorizes,
		acls:       seen.acls,
		settings:   &next,
	})
	err = errors.Join(s.inspectGroups(ctx, j, &next), s.inspectTransactions(ctx, j, &next),
		s.storeAutoCreation(ctx, image.Mirror(s.Mirror), values[config.AutoCreateTopics]))
	s.observe(func(o *observation) { o.settings = &next })
	s.Findings.Set(syncrun.BrokerSettings.String(), notes...)
	return err
}

func parseLimits(values map[string]*string) map[string]int64 {
	out := map[string]int64{}
	for key, text := range values {
		if text == nil {
			continue
		}
		if n, err := strconv.ParseInt(*text, 10, 64); err == nil {
			out[key] = n
		}
	}
	return out
}

// probeTopic is a topic that does not exist, and so has no ACL of its own. A source that denies its description does
// not allow everyone to use resources without ACLs.
const probeTopic = "kagami-check-of-access-without-acls"

func (s *Pass) findOpenness(ctx context.Context, values map[string]*string, access *sourceAccess) (openness, error) {
	value, isSet := values[config.AllowEveryoneIfNoACL]
	class := values[config.AuthorizerClass]
	isKafkas := class != nil &&
		(strings.HasPrefix(*class, "org.apache.kafka.") || strings.HasPrefix(*class, "kafka.security."))
	switch {
	case access.noAuthorizer, value != nil && strings.EqualFold(*value, "true"):
		return open, nil
	case isKafkas && (value != nil || !isSet):
		return closed, nil
	}
	if s.authorizes && access.isListed() && len(uncovered([]string{probeTopic}, messages.ACLTopic, access.acls)) > 0 {
		described, err := s.Source.Topics(ctx, []string{probeTopic})
		if err != nil || fetch.IsDenied(described.Topics[probeTopic].Err) {
			return closed, err
		}
	}
	if isSet && value == nil {
		return setButHidden, nil
	}
	return unknown, nil
}

// isSuperUser reports whether the source lets the mirror describe topics that its ACLs reserve for others.
func (s *Pass) isSuperUser(ctx context.Context, o openness, access *sourceAccess) (bool, error) {
	if o == open || o == closed || !s.authorizes {
		return false, nil
	}
	names := topicsOfOthers(access.acls, s.Login.Auth.User)
	if len(names) == 0 {
		return false, nil
	}
	described, err := s.Source.Topics(ctx, names)
	return !slices.ContainsFunc(names, func(name string) bool {
		return fetch.IsDenied(described.Topics[name].Err)
	}), err
}

// guardedTopicsMax limits the names that topicsOfOthers compares with all ACLs.
const guardedTopicsMax = 50

// topicsOfOthers returns topics that have ACLs, and that the user own cannot all describe unless it is a super user. If
// own is empty, the same holds for every user. The result is empty if there is no such set of topics.
func topicsOfOthers(acls []messages.ACL, own string) (names []string) {
	var candidates []string // the principals that are granted all names so far
	if own != "" {
		candidates = []string{messages.ACLUserPrefix + own}
	}
	tried := map[string]bool{}
	for _, a := range acls {
		name := a.Name
		if name == messages.ACLWildcard {
			name = probeTopic
		}
		isUntriedTopic := a.Type == messages.ACLTopic && !tried[name]
		if !isUntriedTopic || len(tried) == guardedTopicsMax || messages.CheckTopicName(name) != nil {
			continue
		}
		tried[name] = true
		granted := grantees(acls, name)
		if granted[anyUser] {
			continue
		}
		if candidates == nil {
			candidates = slices.Collect(maps.Keys(granted))
		}
		names = append(names, name)
		candidates = slices.DeleteFunc(candidates, func(principal string) bool { return !granted[principal] })
		if len(candidates) == 0 {
			return names
		}
	}
	return nil
}

// grantees returns the principals that are allowed anything on a topic.
func grantees(acls []messages.ACL, topic string) map[string]bool {
	found := map[string]bool{}
	for _, a := range acls {
		if a.Type == messages.ACLTopic && a.Permission == messages.ACLAllow && a.Covers(topic) {
			found[a.Principal] = true
		}
	}
	return found
}

// storeAutoCreation stores the source's auto.create.topics.enable, unless that is unknown.
func (s *Pass) storeAutoCreation(ctx context.Context, mi *metadata.Mirror, value *string) error {
	if value == nil {
		return nil
	}
	enabled := strings.EqualFold(*value, "true")
	if enabled == mi.State.SourceAutoCreates {
		return nil
	}
	return s.Host.Submit(ctx, s.Who, messages.UpdateMirrorState{
		Mirror:            s.Mirror,
		SourceAutoCreates: &enabled,
	}).Failure()
}

// autoCreation returns a note if the source creates missing topics and the standby does not.
func (j *judgement) autoCreation() []protection.Finding {
	isOff := func(n messages.Node) bool {
		return !config.BrokerValues(j.image.BrokerConfig(n.ID), j.static).Bool(config.AutoCreateTopics)
	}
	off := slices.ContainsFunc(j.image.Nodes(), isOff)
	fix := "Create such topics in advance, or run: kagami kafka-configs " + protection.ThisCluster +
		" --alter --entity-type brokers --entity-default --add-config " + config.AutoCreateTopics + "=true. " +
		"That needs no restart, and creates no name that a mirror still selects."
	if j.standby.target != nil {
		off = !j.node.Bool(config.AutoCreateTopics)
		fix = "Create such topics on the source in advance, or enable it on the target's brokers."
	}
	if !j.image.Mirror(j.mirror).State.SourceAutoCreates || !j.standby.known || !off {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindAutoCreate, AfterFailover: true,
		Text: config.AutoCreateTopics + " is true on the source, but false " + j.standby.where +
			", so an application's first write to a missing topic, such as a dead-letter topic, would fail",
		Fix: fix,
	}}
}

// inTurn returns the part of names that a pass asks about.
func inTurn(names []string, turn int) []string {
	parts := slices.Collect(slices.Chunk(names, inspectedMax))
	if len(parts) == 0 {
		return nil
	}
	return parts[turn%len(parts)]
}

// transientOnly returns err if a retry may overcome it, and otherwise nil. If the source refuses a request for good,
// the check continues without that information.
func transientOnly(err error) error {
	if fetch.IsTransient(err) {
		return err
	}
	return nil
}

// inspectGroups finds the groups that consume a mirrored topic and would be refused here.
func (s *Pass) inspectGroups(ctx context.Context, j *judgement, into *sourceSettings) error {
	denials := j.ownDenials(messages.ACLGroup)
	if !j.mayRefuse(messages.ACLGroup) && len(denials) == 0 {
		into.groups = nil
		return nil
	}
	include, exclude, err := j.image.Mirror(s.Mirror).GroupPatterns()
	if err != nil {
		return err
	}
	listed, err := s.Source.Groups(ctx)
	if err != nil {
		return transientOnly(err)
	}
	var names []string
	shared := map[string]bool{}
	for _, g := range listed {
		if include.Match(g.Name) && !exclude.Match(g.Name) {
			names = append(names, g.Name)
			shared[g.Name] = g.Type == groups.TypeShare
		}
	}
	slices.Sort(names)
	suspects := covered(names, messages.ACLGroup, denials)
	for _, name := range j.refused(messages.ACLGroup, names) {
		suspects[name] = true
	}
	names = slices.Sorted(maps.Keys(suspects))
	consumes := map[string]bool{}
	for _, name := range names {
		consumes[name] = into.groups[name]
	}
	var consumerGroups, shareGroups []string
	for _, name := range inTurn(names, into.turn) {
		if shared[name] {
			shareGroups = append(shareGroups, name)
		} else {
			consumerGroups = append(consumerGroups, name)
		}
	}
	var failure error
	record := func(name string, partitions []messages.TopicPartition, err error) {
		if err == nil {
			consumes[name] = slices.ContainsFunc(partitions, func(tp messages.TopicPartition) bool {
				return isMirroredBy(j.image.Topic(tp.Topic), s.Mirror)
			})
		} else if failure == nil {
			failure = transientOnly(err)
		}
	}
	for name, g := range s.Source.GroupsOffsets(ctx, consumerGroups) {
		record(name, slices.Collect(maps.Keys(g.Offsets)), g.Err)
	}
	for name, g := range s.Source.ShareGroupsOffsets(ctx, shareGroups) {
		record(name, slices.Collect(maps.Keys(g.Starts)), g.Err)
	}
	into.groups = consumes
	return failure
}

func isMirroredBy(t *metadata.Topic, mirror string) bool { return t.IsMirrored() && t.Mirror == mirror }

// inspectTransactions lists the source's transactional IDs if one could be refused here, and reads their timeouts if
// those could be too long.
func (s *Pass) inspectTransactions(ctx context.Context, j *judgement, into *sourceSettings) error {
	theirs, known := into.limits[config.TransactionMaxTimeout]
	mayBeLonger := !known || theirs > j.node.Int64(config.TransactionMaxTimeout)
	if !mayBeLonger && !j.mayRefuse(messages.ACLTransactionalID) &&
		len(j.ownDenials(messages.ACLTransactionalID)) == 0 {
		into.ids = nil
		into.timeouts = nil
		return nil
	}
	ids, err := s.Source.TransactionalIDs(ctx)
	if isInconclusive(err, len(into.ids) > 0) {
		return err
	}
	timeouts := map[string]int64{}
	if mayBeLonger {
		read, err := s.Source.TransactionTimeouts(ctx, inTurn(ids, into.turn))
		if fetch.IsTransient(err) {
			return err
		}
		for _, id := range ids {
			millis, ok := read[id]
			if !ok {
				millis = into.timeouts[id]
			}
			timeouts[id] = millis
		}
	}
	into.ids = ids
	into.timeouts = timeouts
	return nil
}

// settingFindings returns the notes about the settings that are stricter on the standby, and the risk of transactions
// that are too long.
func (j *judgement) settingFindings() (out []protection.Finding) {
	seen := j.seen.settings
	if seen == nil || !j.standby.known {
		return nil
	}
	var tooLong []string
	var longest int64
	allowed := j.node.Int64(config.TransactionMaxTimeout)
	for id, millis := range seen.timeouts {
		if millis > allowed {
			tooLong = append(tooLong, id)
			longest = max(longest, millis)
		}
	}
	out = j.transactionalIDRisk(protection.Finding{Kind: protection.KindTransactionTimeout, Risk: true}, tooLong,
		"producers use a longer transaction.timeout.ms on the source than "+j.standby.name+
			" allows, so they could not start after a failover",
		fmt.Sprintf("set %s=%d on every %s, and restart them one at a time",
			config.TransactionMaxTimeout, longest, j.standby.nodes))
	for _, l := range limits {
		theirs, known := seen.limits[l.key]
		ours := j.node.Int64(l.key)
		isStricter := known && theirs != ours && (theirs < ours) == l.isMinimum
		isReportedAsRisk := l.key == config.TransactionMaxTimeout && len(tooLong) > 0
		if !isStricter || isReportedAsRisk {
			continue
		}
		note := protection.Finding{
			Kind: protection.KindSettingsStricter,
			Text: fmt.Sprintf("%s is %d %s but %d on the source, so %s would be refused after a failover",
				l.key, ours, j.standby.where, theirs, l.refused),
			Fix: fmt.Sprintf("Set %s=%d on every %s, and restart them one at a time.", l.key, theirs, j.standby.nodes),
		}
		if l.key == config.TransactionMaxTimeout && len(seen.ids) == 0 {
			note.Text += "; the source shows no transactional ID, and hides those on which the mirror's user lacks " +
				roles.Transactions.String()
		}
		out = append(out, note)
	}
	return out
}
