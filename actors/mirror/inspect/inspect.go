// Package inspect finds the topics, groups and transactions that the source denies to a mirror or hides from it.
// The mirror's coordinator does that in every sync, and "kagami check" also for a mirror that does not exist.
//
// [Source] reads, and [Result.Findings] compares the result with the current metadata. The package changes nothing.
package inspect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
)

// Result is what one inspection has found. It is immutable.
type Result struct {
	at       time.Time
	configs  map[string]string // of the mirror
	login    fetch.Config
	included []string // the include patterns at that time

	unreadable, withoutConfigs []string // among the topics to copy
	hidden                     []string // selected topics that exist, and that the source does not list
	doubtful                   []string // include patterns under which the source may hide topics
	others                     []protection.Finding
	failed                     map[string]bool // the optional requests that got no answer
}

type inspector struct {
	syncrun.Run
	local  source.Local
	topics []string
	// acls is empty if aclErr is set. Reading them needs DESCRIBE on the cluster, with which the source's lists of
	// groups and logs are complete too.
	acls   []fetch.SourceACL
	aclErr error

	previous, result *Result
}

// Source inspects the source for a mirror that copies, or would copy, the sorted topics. previous is the last result,
// which the caller keeps if this inspection fails. It may be nil.
func Source(
	ctx context.Context, run syncrun.Run, local source.Local, topics []string, previous *Result,
) (*Result, error) {
	r := &Result{
		login:    run.Login,
		configs:  local.Image.Mirror(run.Mirror).Configs,
		at:       run.Clock.Now(),
		included: local.Included().Items(),
		failed:   map[string]bool{},
	}
	in := &inspector{Run: run, local: local, topics: topics, previous: previous, result: r}
	in.acls, in.aclErr = run.Source.ACLs(ctx)
	if err := in.optional("DescribeAcls", in.aclErr); err != nil {
		return nil, err
	}
	var err error
	if in.hasAuthorizer() {
		r.unreadable, err = in.askAnyBroker(func(b fetch.Broker) ([]string, error) {
			return run.Source.UnreadableTopics(ctx, b, topics)
		})
		if err != nil {
			return nil, err
		}
		r.withoutConfigs, err = run.Source.TopicsWithHiddenConfigs(ctx, topics)
		if err := in.optional("DescribeConfigs", err); err != nil {
			return nil, err
		}
		if r.hidden, r.doubtful, err = in.findHiddenTopics(ctx); err != nil {
			return nil, err
		}
	}
	if r.others, err = in.inspectGroups(ctx); err != nil {
		return nil, err
	}
	r.others = append(r.others, in.inspectTransactions(ctx)...)
	return r, nil
}

// optional decides whether the failure of a request that mirroring does not need fails the inspection. It returns err
// only if that is transient and the same request succeeded in the previous inspection, because a managed service may
// drop the connection on such a request every time.
func (in *inspector) optional(request string, err error) error {
	if !fetch.IsTransient(err) {
		return nil
	}
	if in.previous != nil && !in.previous.failed[request] {
		return err
	}
	in.result.failed[request] = true
	return nil
}

// IsRecent reports whether the inspection began after a time, and the mirror's configs have not changed since. r may be
// nil.
func (r *Result) IsRecent(configs map[string]string, after time.Time) bool {
	return r != nil && r.at.After(after) && maps.Equal(r.configs, configs)
}

// askAnyBroker returns the first answer, because any broker checks permissions.
func (in *inspector) askAnyBroker(ask func(fetch.Broker) ([]string, error)) (names []string, err error) {
	for _, b := range in.Brokers {
		if names, err = ask(b); err == nil {
			break
		}
	}
	return names, err
}

func (in *inspector) hasAuthorizer() bool { return !errors.Is(in.aclErr, fetch.ErrSecurityDisabled) }

// madeUp is part of the names with which the source is asked about resources that do not exist.
const madeUp = "kagami-check"

// madeUpNames returns names that a pattern selects. If the source denies all of them, the mirror's user has no ACL
// that covers the pattern. There are several, because "orders.*" is often meant for an ACL with the prefix "orders.".
func madeUpNames(pattern string, selects func(string) bool) []string {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil
	}
	prefix, _ := re.LiteralPrefix()
	names := []string{prefix + madeUp, strings.NewReplacer(".*", madeUp, ".+", madeUp, `\.`, ".").Replace(pattern)}
	if prefix != "" {
		names = append(names, prefix+"."+madeUp, prefix+"-"+madeUp, prefix+"_"+madeUp)
	}
	own, _ := messages.CompilePatterns([]string{pattern}) // nil matches nothing
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return !strings.Contains(name, madeUp) || !own.Match(name) || !selects(name)
	})
}

// deniedPatterns returns the sorted patterns whose made-up names are all denied.
func deniedPatterns(namesByPattern map[string][]string, denied []string) (patterns []string) {
	for pattern, names := range namesByPattern {
		isAllowed := func(name string) bool { return !slices.Contains(denied, name) }
		if len(names) > 0 && !slices.ContainsFunc(names, isAllowed) {
			patterns = append(patterns, pattern)
		}
	}
	slices.Sort(patterns)
	return patterns
}

// findHiddenTopics looks for selected topics that the source's list omits, because the mirror's user may not describe
// them. It leaves out those that the include list names, about which every refresh asks.
func (in *inspector) findHiddenTopics(ctx context.Context) (hidden, doubtful []string, _ error) {
	known := map[string]bool{}
	for _, name := range slices.Concat(in.topics, in.local.Included().Names()) {
		known[name] = true
	}
	mayBeHidden := func(name string) bool {
		return !known[name] && in.local.Lacks(name) && messages.CheckTopicName(name) == nil
	}
	probes := map[string][]string{}
	suspects := []string{}
	for _, pattern := range in.local.Included().Items() {
		if !known[strings.ReplaceAll(pattern, `\.`, ".")] {
			probes[pattern] = madeUpNames(pattern, mayBeHidden)
			suspects = append(suspects, probes[pattern]...)
		}
	}
	// With allow.everyone.if.no.acl.found, a made-up name is allowed, but a topic with another user's ACL is not.
	for _, a := range in.acls {
		if acl := a.ACL(); acl.Type == messages.ACLTopic && mayBeHidden(acl.Name) {
			suspects = append(suspects, acl.Name)
		}
	}
	denied, err := in.deniedTopics(ctx, suspects)
	if err != nil || len(denied) == 0 {
		return nil, nil, err
	}
	logs, err := in.Source.LogSizes(ctx, in.Brokers)
	if err := in.optional("DescribeLogDirs", err); err != nil {
		return nil, nil, err
	}
	if err != nil {
		//nolint:nilerr // without the list of logs, the suspicion stands
		return nil, in.doubtfulPatterns(probes, denied), nil
	}
	var existing []string
	for tp := range logs {
		if tp.Partition == 0 && mayBeHidden(tp.Topic) {
			existing = append(existing, tp.Topic)
		}
	}
	hidden, err = in.deniedTopics(ctx, existing)
	return hidden, nil, err
}

// doubtfulPatterns returns the include patterns that have no ACL, or that select a denied name from another user's ACL.
func (in *inspector) doubtfulPatterns(probes map[string][]string, denied []string) []string {
	patterns := deniedPatterns(probes, denied)
	for _, name := range denied {
		if pattern, ok := in.local.Included().MatchedBy(name); ok && !strings.Contains(name, madeUp) {
			patterns = append(patterns, pattern)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(patterns)))
}

// deniedTopics returns the sorted names that the mirror's user may not describe. The topics need not exist.
func (in *inspector) deniedTopics(ctx context.Context, names []string) (denied []string, _ error) {
	if len(names) == 0 {
		return nil, nil
	}
	described, err := in.Source.Topics(ctx, slices.Compact(slices.Sorted(slices.Values(names))))
	for _, name := range slices.Sorted(maps.Keys(described.Topics)) {
		if fetch.IsDenied(described.Topics[name].Err) {
			denied = append(denied, name)
		}
	}
	return denied, err
}

// inspectTransactions returns a note if the source denies reading the internal topics that a consistent point needs.
// Mirroring works without one.
func (in *inspector) inspectTransactions(ctx context.Context) []protection.Finding {
	mi := in.local.Image.Mirror(in.Mirror)
	if !in.hasAuthorizer() || !config.MirrorValues(mi.Configs).Bool(config.MirrorConsistentPoint) {
		return nil
	}
	denied, ok := errors.AsType[*fetch.InternalDeniedError](in.Source.ProbeInternalTopics(ctx))
	if !ok {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindTransactionsUnreadable,
		Text: "exactly-once applications, if there are any, may repeat work after a failover, because " +
			denied.Error(),
		Fix: in.Grant(roles.Records, denied.Topics...),
	}}
}

// Covers reports whether the inspection has seen all of the mirror's include patterns. r may be nil.
func (r *Result) Covers(local source.Local) bool {
	if r == nil {
		return false
	}
	now := local.Included().Items()
	return slices.Equal(now, r.included) || !slices.ContainsFunc(now, func(pattern string) bool {
		return !slices.Contains(r.included, pattern)
	})
}

// Findings returns the known findings, plus those about the topics that the mirror still wants and whose description,
// records or configs the source denies. r may be nil.
func (r *Result) Findings(local source.Local, known []protection.Finding) []protection.Finding {
	if r == nil {
		return known
	}
	found := slices.Clone(known)
	add := func(f protection.Finding, topics []string, concerns func(string) bool, grant roles.Grant) {
		f.Topics = slices.DeleteFunc(slices.Sorted(slices.Values(topics)), func(name string) bool {
			return !concerns(name)
		})
		if len(f.Topics) > 0 {
			f.Fix = syncrun.Grant(r.login, grant, f.Topics...)
			found = append(found, f)
		}
	}
	denied, _ := protection.Find(found, protection.KindDenied)
	found = slices.DeleteFunc(found, func(f protection.Finding) bool { return f.Kind == protection.KindDenied })
	add(protection.Finding{Kind: protection.KindDenied, Risk: true, Text: source.DeniedText},
		slices.Concat(denied.Topics, r.hidden), local.Lacks, roles.Topics)
	add(protection.Finding{
		Kind: protection.KindUnreadable,
		Risk: true,
		Text: "records cannot be copied, " + missing(roles.Records),
	}, r.unreadable, local.Wants, roles.Records)
	add(protection.Finding{
		Kind: protection.KindConfigsDenied,
		Risk: true,
		Text: "topic configs cannot be copied, " + missing(roles.TopicConfigs),
	}, r.withoutConfigs, local.Wants, roles.TopicConfigs)
	return found
}

// OtherFindings returns the findings that name no topic. r may be nil.
func (r *Result) OtherFindings(local source.Local) []protection.Finding {
	if r == nil {
		return nil
	}
	doubtful := slices.DeleteFunc(slices.Clone(r.doubtful), func(pattern string) bool {
		return !slices.Contains(local.Included().Items(), pattern)
	})
	if len(doubtful) == 0 {
		return r.others
	}
	return append(slices.Clip(r.others), protection.Finding{
		Kind: protection.KindTopicsHidden, Risk: true,
		Text: fmt.Sprintf("the source may hide selected topics, because the mirror's user may not describe every "+
			"name that %.200q matches; grant more, or narrow the pattern",
			messages.FormatList(doubtful)),
		Fix: syncrun.Grant(r.login, roles.Topics) + ". With " + roles.Inventory.String() +
			" on the cluster instead, the mirror finds out which topics are hidden.",
	})
}

func missing(grant roles.Grant) string {
	return fmt.Sprintf("because %s is missing on the source", grant)
}
